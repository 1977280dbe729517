//! `kontiki kubeconfig list` and `revoke`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::local;
use kontiki_admin::text::titled_table;
use kontiki_auth::authentication::certificate::{Certificate, Mark};
use kontiki_auth::authentication::user::{ADMINISTRATOR, BOOTSTRAP_PREFIX, NODE_PREFIX};
use kontiki_control::apiserver::revocation::records;
use kontiki_control::server::outdated_servers;
use kontiki_control::storage::Storage;
use kontiki_rules::text::escaped;
use kube::config::{AuthInfo, Kubeconfig};

use super::store::{Cluster, in_time};

/// How long a server gets to register after its start, or to replace its `admin.kubeconfig`.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("which").required(true).args(["id", "holder", "file"]))]
pub struct Arguments {
    /// IDs, as shown by `kontiki kubeconfig list`.
    id: Vec<String>,
    /// Revoke all that was issued to this user or requested by it so far, listed or not.
    #[arg(id = "holder", long = "user", value_name = "NAME", value_parser = revocable_user)]
    user: Option<String>,
    /// Revoke this kubeconfig or certificate, whether it is listed or not.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Revoke the --file even if it is a server's admin.kubeconfig.
    #[arg(long, requires = "file")]
    force: bool,
}

fn revocable_user(name: &str) -> Result<String, &'static str> {
    if name.starts_with(BOOTSTRAP_PREFIX) {
        return Err("this is a join token: use `kontiki token delete`");
    }
    if kontiki_tls::user::is_api_server(name) {
        return Err("this is the name of the API servers: use `kontiki rotate ca`");
    }
    Ok(name.to_owned())
}

pub async fn list(cluster: &Cluster) -> Result<()> {
    let store = cluster.store().await?;
    let mut issued = in_time(records::issued(&store)).await?;
    let (revoked, _) = in_time(records::revoked(&store)).await?;
    issued.sort_by(|a, b| (&a.user, a.expires_s).cmp(&(&b.user, b.expires_s)));

    let now_s = Timestamp::now().as_second().unsigned_abs();
    let state = |certificate: &Certificate| match revoked.check(certificate) {
        Err(_) => "revoked",
        Ok(()) if certificate.expires_s < now_s => "expired",
        Ok(()) => "valid",
    };
    print!("{}", table(&issued, state));
    Ok(())
}

fn table(issued: &[Certificate], state: impl Fn(&Certificate) -> &'static str) -> String {
    let row = |certificate: &Certificate| {
        let expires = Timestamp::from_second(certificate.expires_s.cast_signed())
            .unwrap_or(Timestamp::MAX)
            .to_string();
        let groups = if certificate.groups.is_empty() {
            "<none>".to_owned()
        } else {
            certificate.groups.join(",")
        };
        [
            certificate.id.clone(),
            state(certificate).to_owned(),
            expires,
            certificate.user.clone(),
            groups,
        ]
    };
    titled_table(
        ["ID", "STATE", "EXPIRES", "USER", "GROUPS"],
        issued.iter().map(row),
    )
}

pub async fn run(arguments: &Arguments, cluster: &Cluster) -> Result<()> {
    cluster.check_intent()?;
    let from_file = arguments.file.as_deref().map(certificate_in).transpose()?;
    let store = cluster.store().await?;
    let own = cluster.server.data_dir.join(local::KUBECONFIG);

    // A node's name gets its next epoch only from the deletion of its Node.
    let user = arguments.user.as_deref();
    let locked_out = user.filter(|user| !user.starts_with(NODE_PREFIX));
    let chosen = match from_file {
        Some(certificate) => {
            let own = certificate_in(&own).ok();
            if !arguments.force && is_of_a_server(&certificate, own.as_ref()) {
                bail!(
                    "this is a server's admin.kubeconfig: pass --force to revoke it and its copies, or \
                     --user {ADMINISTRATOR} for those of all servers and starts; servers then write new ones"
                );
            }
            vec![certificate]
        }
        None => choose(in_time(records::issued(&store)).await?, &arguments.id, user)?,
    };

    if let Some(user) = locked_out {
        in_time(records::revoke_user(&store, user)).await?;
    }
    // Those of a user too, for servers that know only single certificates.
    for certificate in &chosen {
        revoke(&store, certificate).await?;
    }

    let outdated = await_current_servers(&store).await?.join(", ");
    if outdated.is_empty() {
        if let Some(user) = locked_out {
            report_lock_out(user, !chosen.is_empty());
        }
        return await_replacement(&store, &own).await;
    }

    let problem = format!(
        "these servers have not started this release: {}",
        escaped(&outdated)
    );
    if let Some(user) = locked_out {
        bail!(
            "{} is not locked out yet, because {problem}. They accept the user's unlisted certificates and \
             requested tokens: upgrade them, and run this command again",
            escaped(user)
        );
    }
    eprintln!("kontiki: warning: requested tokens and certificates still work, because {problem}");
    Ok(())
}

async fn revoke(store: &Storage, certificate: &Certificate) -> Result<()> {
    in_time(records::revoke(store, certificate)).await?;

    println!(
        "revoked {} of {}",
        escaped(&certificate.id),
        escaped(&certificate.user)
    );
    if let Some(node) = certificate.node_name() {
        eprintln!(
            "kontiki: `kubectl delete node {}` also revokes the node's other certificates",
            escaped(node)
        );
    }
    Ok(())
}

fn report_lock_out(user: &str, is_listed: bool) {
    let name = escaped(user);
    println!("revoked all certificates and tokens that {name} has got or requested so far");

    if !is_listed && user != ADMINISTRATOR {
        eprintln!(
            "kontiki: warning: no kubeconfig of {name} is listed, so check the spelling; an identity provider or \
             a webhook may still log the user in"
        );
    }
    eprintln!(
        "kontiki: objects stay, so replace the Secrets and pods whose tokens {name} could read"
    );
}

/// Returns the servers that still seem outdated after a wait.
async fn await_current_servers(store: &Storage) -> Result<Vec<String>> {
    let deadline = Instant::now() + SERVER_TIMEOUT;
    loop {
        let outdated = in_time(outdated_servers(store)).await;
        let outdated =
            outdated.context("cannot tell whether all servers enforce the revocation")?;
        if outdated.is_empty() || Instant::now() >= deadline {
            return Ok(outdated);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// If the `admin.kubeconfig` of this machine is revoked, waits for its server to replace it, so that
/// the next command works.
async fn await_replacement(store: &Storage, kubeconfig: &Path) -> Result<()> {
    let (revoked, _) = in_time(records::revoked(store)).await?;
    let is_revoked = || {
        let own = certificate_in(kubeconfig);
        own.is_ok_and(|own| revoked.check_lineage(&own.lineage).is_err())
    };

    let deadline = Instant::now() + SERVER_TIMEOUT;
    while is_revoked() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The certificates of an older release, and of `kontiki control`, have no mark.
fn is_of_a_server(certificate: &Certificate, own: Option<&Certificate>) -> bool {
    matches!(certificate.mark, Some(Mark::Member(_)))
        || own.is_some_and(|own| own.id == certificate.id)
}

fn choose(
    mut issued: Vec<Certificate>,
    ids: &[String],
    user: Option<&str>,
) -> Result<Vec<Certificate>> {
    const HINT: &str = "see `kontiki kubeconfig list`, or pass the kubeconfig with --file";
    if let Some(unknown) = ids
        .iter()
        .find(|id| issued.iter().all(|certificate| certificate.id != **id))
    {
        bail!(
            "no kubeconfig has the ID {}, so nothing was revoked: {HINT}",
            escaped(unknown)
        );
    }

    issued.retain(|certificate| ids.contains(&certificate.id) || user == Some(&certificate.user));
    if issued.is_empty() && user.is_some_and(|user| user.starts_with(NODE_PREFIX)) {
        bail!(
            "no kubeconfig of {} is listed: `kubectl delete node` locks a node out",
            escaped(user.unwrap_or_default())
        );
    }
    Ok(issued)
}

/// The certificate in a PEM file, or that of a kubeconfig's only user. Of several, the wrong one
/// might be meant.
fn certificate_in(path: &Path) -> Result<Certificate> {
    let text = std::fs::read(path).and_then(kontiki_encodings::text::decode);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    if let Some(certificate) = Certificate::from_pem(text.as_bytes()) {
        return Ok(certificate);
    }

    let file = Kubeconfig::from_yaml(&text).ok();
    let file = file.with_context(|| {
        format!(
            "{} is neither a kubeconfig nor a certificate",
            path.display()
        )
    })?;

    let of_user = |user: AuthInfo| match user.client_certificate_data {
        Some(data) => Certificate::from_pem(&STANDARD.decode(data.trim()).ok()?),
        // As in kubectl, a relative path starts at the kubeconfig's directory.
        None => Certificate::from_pem(
            &std::fs::read(path.parent()?.join(user.client_certificate?)).ok()?,
        ),
    };
    let mut found: Vec<_> = file
        .auth_infos
        .into_iter()
        .filter_map(|user| of_user(user.auth_info?))
        .collect();
    found.dedup();
    if found.len() > 1 {
        bail!(
            "{} has several users: extract one with `kubectl config view --raw --minify`",
            path.display()
        );
    }
    found
        .pop()
        .with_context(|| format!("{} has no client certificate", path.display()))
}

#[cfg(test)]
mod tests {
    use kontiki_auth::authentication::lineage::Lineage;

    use super::*;

    fn certificate(id: &str, user: &str) -> Certificate {
        Certificate {
            id: id.into(),
            user: user.into(),
            groups: Vec::new(),
            expires_s: 86_400,
            mark: None,
            lineage: Lineage::NONE,
        }
    }

    #[test]
    fn one_unknown_id_or_node_revokes_nothing() {
        let issued = || {
            vec![
                certificate("a", "ann"),
                certificate("b", "bob"),
                certificate("c", "ann"),
            ]
        };
        let ids = |ids: &[&str], user| {
            let chosen = choose(
                issued(),
                &Vec::from_iter(ids.iter().map(|id| (*id).to_owned())),
                user,
            );
            chosen.ok().map(|chosen| {
                String::from_iter(chosen.into_iter().map(|certificate| certificate.id))
            })
        };

        assert_eq!(
            [ids(&["b"], None), ids(&[], Some("ann"))],
            [Some("b".to_owned()), Some("ac".to_owned())]
        );
        assert_eq!(
            [ids(&["b", "x"], None), ids(&[], Some("system:node:n"))],
            [None, None]
        );
    }

    #[test]
    fn the_list_has_a_line_for_each_kubeconfig() {
        let ann = Certificate {
            groups: vec!["dev".into(), "ops".into()],
            ..certificate("0123456789abcdef", "ann")
        };
        expect_test::expect![[r"
            ID                STATE  EXPIRES               USER    GROUPS
            0123456789abcdef  valid  1970-01-02T00:00:00Z  ann     dev,ops
            b                 valid  1970-01-02T00:00:00Z  robert  <none>
        "]]
        .assert_eq(&table(&[ann, certificate("b", "robert")], |_| "valid"));
    }
}
