//! `kontiki token`: manages the tokens with which machines join. They are Kubernetes bootstrap
//! tokens, stored through the API.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{Endpoints, Secret};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_admin::text::titled_table;
use kontiki_admin::{kubeconfig, net, retries};
use kontiki_auth::join_token::{NAMESPACE, SECRET_TYPE, StoredToken, object_name};
use kontiki_auth::pki::pem::{Fingerprint, fingerprint};
use kontiki_control::join::{JoinToken, Role};
use kontiki_store::config::duration;
use kube::api::{Api, DeleteParams, ListParams, PostParams};

/// Time to retry while a new cluster starts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    cluster: kubeconfig::Source,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Create a token and print the command that joins a machine with it.
    Create {
        /// What may join with the token: `agent` for node agents; `server` for servers as well,
        /// which receive the cluster's keys.
        #[arg(long, default_value = "agent", value_parser = ["agent", "server"])]
        role: String,
        /// Lifetime of the token, such as 90m or 24h; 0 means that it never expires.
        #[arg(long, default_value = "24h", value_parser = duration::parse)]
        ttl: Duration,
        /// Free text, shown by `kontiki token list`.
        #[arg(long, default_value = "")]
        description: String,
    },
    /// List all tokens, without their secrets.
    List,
    /// Delete tokens. Machines that have already joined are not affected.
    Delete {
        /// IDs, as shown by `kontiki token list`.
        #[arg(required = true)]
        id: Vec<String>,
    },
}

pub fn run(arguments: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        let cluster = arguments.cluster.choose()?;
        if !matches!(arguments.command, Command::List) {
            cluster.announce();
        }

        let config = cluster.config().await?;
        let client = retries::client(config.clone())?;
        match &arguments.command {
            Command::Create {
                role,
                ttl,
                description,
            } => {
                let role = if role == "server" {
                    Role::Server
                } else {
                    Role::Agent
                };
                let ttl = Some(*ttl).filter(|ttl| !ttl.is_zero());
                let token = issue(&client, authority(&config)?, role, ttl, description).await?;
                let url = match named_url(&config.cluster_url) {
                    Some(url) => url,
                    None => server(&client, is_here(&config.cluster_url)).await?,
                };
                let command = command(&url, &token, role, kontiki_admin::layout::up_runs_here());
                kontiki_output::reveal(command + "\n");
            }
            Command::List => print!("{}", table(&kept(&client).await?, Timestamp::now())),
            Command::Delete { id } => {
                for id in id {
                    revoke(&client, id).await?;
                }
            }
        }
        Ok(())
    })
}

/// The fingerprint of the CA that a kubeconfig trusts.
pub fn authority(config: &kube::Config) -> Result<Fingerprint> {
    let authority = config.root_cert.as_ref().and_then(|chain| chain.first());
    Ok(fingerprint(
        authority.context("the kubeconfig has no CA certificate")?,
    ))
}

/// Creates a token and its Secret. Retries while a new cluster starts.
pub async fn issue(
    client: &kube::Client,
    authority: Fingerprint,
    role: Role,
    ttl: Option<Duration>,
    description: &str,
) -> Result<JoinToken> {
    let token = JoinToken::create(authority, &mut rand::rng());
    let expires = ttl
        .map(SignedDuration::try_from)
        .transpose()
        .context("--ttl")?;
    let expires = expires
        .map(|ttl| Timestamp::now().checked_add(ttl))
        .transpose()
        .context("--ttl")?;
    let secret: Secret = serde_json::from_value(token.object(role, expires, description))?;

    let secrets = Api::<Secret>::namespaced(client.clone(), NAMESPACE);
    let begun = std::time::Instant::now();
    loop {
        match secrets.create(&PostParams::default(), &secret).await {
            Ok(_) => return Ok(token),
            // 404: the namespace of tokens may not exist yet.
            Err(kube::Error::Api(status))
                if matches!(status.code, 404 | 503) && begun.elapsed() < RETRY_TIMEOUT =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error).context("cannot store the token"),
        }
    }
}

/// The command to run on the machine that joins. With `servers_run_pods`, a new server does so too.
pub fn command(url: &str, token: &JoinToken, role: Role, servers_run_pods: bool) -> String {
    let program = match role {
        Role::Agent => "node-agent",
        Role::Server if servers_run_pods => "up",
        Role::Server => "server",
    };
    format!("kontiki {program} --join {url} --token {}", token.reveal())
}

/// The URL, if it has a DNS name that other machines can use. That outlasts addresses.
fn named_url(url: &http::Uri) -> Option<String> {
    let host = url.host()?.trim_matches(['[', ']']);
    let is_named = host != "localhost" && host.parse::<std::net::IpAddr>().is_err();
    is_named.then(|| format!("https://{host}:{}", url.port_u16().unwrap_or(443)))
}

/// The URL of an API server for other machines. Retries while a new cluster starts.
///
/// Lost servers stay listed for a while, as after a restore. So one on this machine is preferred,
/// and gets time to register.
async fn server(client: &kube::Client, runs_here: bool) -> Result<String> {
    const REGISTRATION_TIME: Duration = Duration::from_secs(3);
    let begun = std::time::Instant::now();
    let all = Api::<Endpoints>::namespaced(client.clone(), "default");
    loop {
        let takes_any = !runs_here || begun.elapsed() > REGISTRATION_TIME;
        let url = all
            .get_opt("kubernetes")
            .await?
            .as_ref()
            .and_then(first_url);
        if let Some(url) = url.filter(|url| takes_any || url.parse().is_ok_and(|url| is_here(&url)))
        {
            return Ok(url);
        }

        if begun.elapsed() > RETRY_TIMEOUT {
            bail!("no API server has registered its address yet");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn is_here(url: &http::Uri) -> bool {
    let address = url.host().and_then(|host| {
        host.trim_matches(['[', ']'])
            .parse::<std::net::IpAddr>()
            .ok()
    });
    address.is_some_and(|address| address.is_loopback() || kontiki_admin::machine::is_own(address))
}

fn first_url(endpoints: &Endpoints) -> Option<String> {
    endpoints.subsets.iter().flatten().find_map(|subset| {
        let is_foreign = |ip: &&String| !ip.parse().is_ok_and(kontiki_admin::machine::is_own);
        let ip = subset
            .addresses
            .iter()
            .flatten()
            .map(|address| &address.ip)
            .min_by_key(is_foreign)?;
        let port = subset.ports.as_ref()?.first()?.port;
        let host = if ip.contains(':') {
            format!("[{ip}]")
        } else {
            ip.clone()
        };
        Some(format!("https://{host}:{port}"))
    })
}

async fn kept(client: &kube::Client) -> Result<Vec<StoredToken>> {
    let tokens = ListParams::default().fields(&format!("type={SECRET_TYPE}"));
    let secrets = Api::<Secret>::namespaced(client.clone(), NAMESPACE)
        .list(&tokens)
        .await?;
    let objects = secrets
        .items
        .iter()
        .filter_map(|secret| serde_json::to_value(secret).ok());
    Ok(objects
        .filter_map(|object| StoredToken::read(&object))
        .collect())
}

async fn revoke(client: &kube::Client, id: &str) -> Result<()> {
    // Accepts a whole token as well as its ID.
    let id = id
        .parse::<JoinToken>()
        .map_or_else(|_| id.to_owned(), |token| token.id);
    let secrets = Api::<Secret>::namespaced(client.clone(), NAMESPACE);
    match secrets
        .delete(&object_name(&id), &DeleteParams::default())
        .await
    {
        Ok(_) => println!("deleted {id}"),
        Err(kube::Error::Api(status)) if status.code == 404 => bail!("no token {id}"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

fn table(tokens: &[StoredToken], now: Timestamp) -> String {
    let row = |token: &StoredToken| {
        let expires = match token.expires {
            None => "never".to_owned(),
            Some(_) if token.has_expired(now) => "expired".to_owned(),
            Some(at) => at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        };
        [
            token.id.clone(),
            token.role.to_string(),
            expires,
            token.description.clone(),
        ]
    };
    titled_table(
        ["ID", "ROLE", "EXPIRES", "DESCRIPTION"],
        tokens.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_listed_with_role_expiry_and_description() {
        let at = |text: &str| Some(text.parse().unwrap());
        let token = |id: &str, role, expires| StoredToken {
            id: id.into(),
            role,
            expires,
            description: "rack 7".into(),
        };
        let tokens = [
            token("aaaaaa", Role::Agent, None),
            token("bbbbbb", Role::Server, at("2026-01-02T00:00:00Z")),
            token("cccccc", Role::Agent, at("2025-01-02T00:00:00Z")),
        ];
        expect_test::expect![[r"
            ID      ROLE    EXPIRES               DESCRIPTION
            aaaaaa  agent   never                 rack 7
            bbbbbb  server  2026-01-02T00:00:00Z  rack 7
            cccccc  agent   expired               rack 7
        "]]
        .assert_eq(&table(&tokens, "2026-01-01T00:00:00Z".parse().unwrap()));
    }
}
