//! Issues a kubeconfig, and registers it in the store.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::revoked::Target;
use kontiki_auth::authentication::user::ADMINISTRATOR;
use kontiki_auth::limits::CA_LIFETIME;
use kontiki_auth::pki;
use kontiki_auth::pki::write_private;
use kontiki_control::apiserver::revocation::records;
use kontiki_control::storage::Storage;
use kontiki_encodings::duration;
use kontiki_rules::text::is_plain;

use super::grant::{Grant, Level, advertised_servers};
use super::store::{Cluster, in_time};

const LOCAL_URL: &str = "https://127.0.0.1:6443";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Create credentials for this user instead of an administrator. They allow what RBAC grants
    /// the user or its groups.
    #[arg(id = "holder", long = "user", value_name = "NAME", value_parser = user)]
    user: Option<String>,
    /// A group of --user. Repeatable.
    #[arg(long, value_name = "NAME", value_parser = name, requires = "holder")]
    group: Vec<String>,
    /// Give --user a role in this namespace, and make it the kubeconfig's default.
    #[arg(short, long, value_name = "NAME", value_parser = name, requires = "holder")]
    namespace: Option<String>,
    /// The ClusterRole for --namespace, such as view, edit or admin. It replaces the role of an
    /// earlier run.
    #[arg(long, value_name = "NAME", default_value = "edit", value_parser = name, requires = "namespace")]
    role: String,
    /// Set the Pod Security level of --namespace. Otherwise, a namespace without a level gets
    /// baseline, unless the role only reads. With privileged, the user can become root on the
    /// machines.
    #[arg(long, value_name = "LEVEL", requires = "namespace")]
    pod_security: Option<Level>,
    /// Lifetime of the credentials, such as 90m or 720h.
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = lifetime)]
    ttl: Duration,
    /// Comma-separated URLs of the API servers; each gets its own cluster and context [default:
    /// that of --api-address; else with --namespace the servers' addresses, and without it
    /// https://127.0.0.1:6443].
    #[arg(long, value_delimiter = ',')]
    servers: Vec<String>,
    /// Create credentials for the node agent of this name instead of an administrator.
    #[arg(long)]
    node: Option<String>,
    /// Comma-separated addresses of the node, for clients that verify its certificate by address,
    /// such as Prometheus.
    #[arg(long, requires = "node", value_delimiter = ',')]
    node_addresses: Vec<IpAddr>,
    /// Write to this file, readable only by this user, instead of standard output.
    #[arg(long)]
    out: Option<PathBuf>,
}

fn name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || !is_plain(text) {
        return Err("a name must not be empty or have control characters");
    }
    Ok(text.to_owned())
}

fn user(text: &str) -> Result<String, &'static str> {
    if text.starts_with("system:node:") {
        return Err("use --node for a node agent");
    }
    // Nodes let these in without asking, so they could not be revoked.
    if kontiki_tls::user::is_api_server(text) {
        return Err("this is the name of the API servers");
    }
    name(text)
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = duration::parse(text)?;
    if lifetime < Duration::from_secs(1) || lifetime > CA_LIFETIME {
        return Err(format!(
            "must be between 1s and {}h, the lifetime of the CA",
            CA_LIFETIME.as_secs() / 3600
        ));
    }
    Ok(lifetime)
}

pub async fn run(arguments: &Arguments, cluster: &Cluster) -> Result<()> {
    // `--user` used to name the user of the store.
    let logged_in = match &arguments.user {
        Some(user) if arguments.group.is_empty() && arguments.namespace.is_none() => {
            cluster.with_login(user)
        }
        _ => None,
    };
    let Some(cluster) = logged_in else {
        return issue(arguments, cluster).await;
    };

    eprintln!(
        "kontiki: warning: --user has a password, so it is taken for --etcd-user; if it is the name of a kubeconfig's \
         user, add --group system:authenticated"
    );
    issue(
        &Arguments {
            user: None,
            ..arguments.clone()
        },
        &cluster,
    )
    .await
}

async fn issue(arguments: &Arguments, cluster: &Cluster) -> Result<()> {
    if arguments.user.is_some() && arguments.node.is_some() {
        bail!("--user and --node exclude each other");
    }

    let keys = cluster.keys().await?;
    cluster.announce();
    let authority = keys.ca_pem();
    let servers = servers(arguments, cluster).await?;
    if let Some((user, namespace)) = arguments.user.as_ref().zip(arguments.namespace.as_ref()) {
        let grant = Grant {
            user,
            groups: &arguments.group,
            namespace,
            role: &arguments.role,
            level: arguments.pod_security,
        };
        grant.carry_out(&cluster.api().await?).await?;
    }

    // A failure is only a warning below: kubeconfigs are needed while the store is down too.
    let store = reach(cluster, &holder(arguments)).await;
    let epoch = store.as_ref().ok().map(|(_, epoch)| *epoch);
    let (identity, text) = if let Some(node) = &arguments.node {
        let epoch = epoch.unwrap_or(0);
        let identity =
            keys.issue_node(node, &arguments.node_addresses, epoch, Some(arguments.ttl))?;
        let text = pki::agent_kubeconfig(authority, node, &identity, &servers);
        (identity, text)
    } else {
        let (user, groups) = match &arguments.user {
            Some(user) => (
                user.as_str(),
                arguments.group.iter().map(String::as_str).collect(),
            ),
            None => (ADMINISTRATOR, vec!["system:masters"]),
        };
        let identity = keys.issue_user(user, &groups, epoch, Some(arguments.ttl))?;
        let namespace = arguments.namespace.as_deref();
        let text = pki::kubeconfig_in(namespace, authority, user, &identity, &servers);
        (identity, text)
    };
    let Some(certificate) = Certificate::from_pem(identity.cert_pem.as_bytes()) else {
        bail!("cannot read the new certificate");
    };

    // First, so that an interruption leaves no working kubeconfig that is not listed.
    let registered = match store {
        Ok((store, _)) => in_time(records::register(&store, &certificate)).await,
        Err(error) => Err(error),
    };
    if let Err(error) = registered {
        eprintln!(
            "kontiki: warning: this kubeconfig is not listed, so `revoke` needs its --user or --file: {error:#}"
        );
        if let Some(node) = &arguments.node {
            eprintln!(
                "kontiki: warning: it will not work if a Node named {node} has ever been deleted"
            );
        }
    }

    match &arguments.out {
        // A rename would replace a pipe, or a link such as /dev/stdout.
        Some(path)
            if path.metadata().is_ok_and(|found| !found.is_file()) || is_open_descriptor(path) =>
        {
            std::fs::write(path, &text).with_context(|| format!("cannot write {}", path.display()))
        }
        Some(path) => {
            write_private(path, &text).with_context(|| format!("cannot write {}", path.display()))
        }
        None => {
            kontiki_output::reveal(text);
            Ok(())
        }
    }
}

async fn servers(arguments: &Arguments, cluster: &Cluster) -> Result<Vec<String>> {
    if !arguments.servers.is_empty() {
        return Ok(arguments.servers.clone());
    }

    match cluster.server.shared_url() {
        Some(url) => Ok(vec![url]),
        // Such a kubeconfig is for somebody else's machine.
        None if arguments.namespace.is_some() => advertised_servers(&cluster.api().await?).await,
        None => Ok(vec![LOCAL_URL.to_owned()]),
    }
}

/// Whether the path is a link to one of this process's descriptors, which may lead to a regular
/// file.
fn is_open_descriptor(path: &Path) -> bool {
    path.starts_with("/dev/fd")
        || std::fs::read_link(path).is_ok_and(|target| target.starts_with("/proc/self/fd"))
}

fn holder(arguments: &Arguments) -> Target {
    match (&arguments.node, &arguments.user) {
        (Some(node), _) => Target::Node(node.clone()),
        (None, Some(user)) => Target::User(user.clone()),
        (None, None) => Target::User(ADMINISTRATOR.to_owned()),
    }
}

/// The store, and the epoch of the holder's name.
async fn reach(cluster: &Cluster, holder: &Target) -> Result<(Storage, u64)> {
    let store = cluster.store().await?;
    let epoch = in_time(records::epoch(&store, holder)).await?;
    Ok((store, epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_with_a_password_still_logs_in_to_a_remote_store() {
        for (words, is_login) in [
            ("--etcd-servers a --user root:secret", true),
            ("--etcd-servers a --user root --password secret", true),
            ("--etcd-servers a --user ann", false),
            (
                "--etcd-servers a --user oidc:ann --etcd-user root:secret",
                false,
            ),
            ("--data-dir d --user oidc:ann", false),
        ] {
            let command = <super::super::Arguments as clap::Args>::augment_args(
                clap::Command::new("kubeconfig"),
            );
            let matches =
                command.get_matches_from(["kubeconfig"].into_iter().chain(words.split(' ')));
            let parsed: super::super::Arguments =
                clap::FromArgMatches::from_arg_matches(&matches).unwrap();
            assert_eq!(
                parsed
                    .cluster
                    .with_login(&parsed.issue.user.unwrap())
                    .is_some(),
                is_login,
                "{words}"
            );
        }
    }

    #[test]
    fn names_that_could_not_be_revoked_or_printed_are_refused() {
        for (wrong, reason) in [
            ("", "empty"),
            ("a\nb", "control characters"),
            ("system:node:n", "use --node"),
            ("kube-apiserver-kubelet-client", "the API servers"),
            ("system:kube-apiserver", "the API servers"),
        ] {
            assert!(user(wrong).unwrap_err().contains(reason), "{wrong:?}");
        }
        assert!(user("zoë@example.com").is_ok());
        assert_eq!(
            ["0", "1s", "87600h", "87601h"].map(|text| lifetime(text).is_ok()),
            [false, true, true, false]
        );
    }
}
