//! Credentials that a node agent gets by joining with a token, and renews.
//!
//! They are stored in the data directory as a kubeconfig, so the next start needs no token.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use kontiki_control::join::client::{Agent, JoinError, Joined, join_agent};
use kontiki_control::join::token::fingerprint_of_pem;
use kontiki_control::pki::{Identity, agent_kubeconfig, expiry, names_address, renewal_time, write_private};
use kontiki_node_agent::agent::ClusterAccess;
use kontiki_rules::backoff::Backoff;
use kube::config::Kubeconfig;
use tokio::sync::watch;

use crate::joining::{Join, Target, retry};

/// Interval at which the list of API servers is refreshed and a failed renewal is retried.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL_FIRST: Duration = Duration::from_secs(2);
/// The lower bound, for short-lived certificates in tests.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
const USER_PREFIX: &str = "system:node:";

pub struct Credentials {
    file: PathBuf,
    pub node_name: String,
    joined: Joined,
    access: watch::Sender<ClusterAccess>,
}

impl Credentials {
    /// Reads the credentials in `data_dir`, or joins the cluster that `join` names.
    pub async fn open(data_dir: &Path, join: &Join, node_name: Option<&str>, host_name: &str) -> Result<Self> {
        let file = data_dir.join("agent.kubeconfig");
        let kept = if file.exists() { Some(Self::read(&file).await?) } else { None };
        match kept {
            Some(kept) if kept.is_valid()? => {
                // The token is no longer needed; its file may be gone.
                kept.check(join.target().ok().flatten().as_ref(), node_name)?;
                return Ok(kept);
            }
            Some(_) => tracing::warn!("the certificate in {} has expired: joining again", file.display()),
            None => {}
        }
        let target = join.target()?.context(
            "this node agent has not joined a cluster: pass --join and --token, as printed by `kontiki token create` on a \
server, or --kubeconfig",
        )?;
        Self::fetch(file, &target, node_name.unwrap_or(host_name)).await
    }

    async fn fetch(file: PathBuf, target: &Target, node_name: &str) -> Result<Self> {
        let joined = retry(async || join_agent(&target.url, &target.token, node_name).await).await?;
        file.parent().map(super::open_data_dir).transpose()?;
        write(&file, node_name, &joined)?;
        tracing::info!(node = node_name, "joined the cluster");
        Self::read(&file).await
    }

    async fn read(file: &Path) -> Result<Self> {
        let access = ClusterAccess::from_kubeconfig(file).await?;
        let user = Kubeconfig::read_from(file)?.auth_infos.into_iter().next().map(|user| user.name);
        let node_name = user.as_deref().and_then(|name| name.strip_prefix(USER_PREFIX));
        let node_name = node_name.with_context(|| format!("{} has no node's credentials", file.display()))?.to_owned();
        let text = |pem: &[u8]| String::from_utf8_lossy(pem).into_owned();
        let joined = Joined {
            identity: Identity { cert_pem: text(&access.certificate), key_pem: text(&access.key) },
            authority: text(&access.client_authority),
            servers: access.servers.iter().map(|server| server.cluster_url.to_string()).collect(),
        };
        Ok(Self { file: file.to_owned(), node_name, joined, access: watch::Sender::new(access) })
    }

    fn is_valid(&self) -> Result<bool> {
        Ok(expiry(&self.joined.identity.cert_pem)? > SystemTime::now())
    }

    /// Rejects flags that name another cluster or node, rather than ignoring them.
    fn check(&self, target: Option<&Target>, node_name: Option<&str>) -> Result<()> {
        let file = self.file.display();
        if target.is_some_and(|target| fingerprint_of_pem(&self.joined.authority) != Some(target.token.authority)) {
            bail!("this node agent belongs to a different cluster than the token: delete {file} to join the new one");
        }
        if node_name.is_some_and(|name| name != self.node_name) {
            bail!("this node agent has joined as {}: delete {file} to change its name", self.node_name);
        }
        Ok(())
    }

    pub fn access(&self) -> watch::Receiver<ClusterAccess> {
        self.access.subscribe()
    }

    /// Renews the certificate in time, and keeps the list of API servers up to date. `address` is the node's.
    pub async fn keep(mut self, address: IpAddr) {
        // Asked for once, since a server that does not see us at this address never grants it.
        let mut lacks_address = !address.is_loopback() && !names_address(&self.joined.identity.cert_pem, address);
        // Starts short and backs off: more servers are likely to join while a cluster is being set up.
        let intervals = Backoff::new(REFRESH_INTERVAL_FIRST, REFRESH_INTERVAL);
        let mut unchanged = 0;
        let mut pause = Duration::ZERO;
        loop {
            tokio::time::sleep(pause).await;
            let due = renewal_time(&self.joined.identity.cert_pem).unwrap_or(SystemTime::UNIX_EPOCH);
            match self.refresh(lacks_address || due <= SystemTime::now(), address).await {
                Ok(Some(joined)) => {
                    unchanged = 0;
                    if std::mem::take(&mut lacks_address) && !names_address(&joined.identity.cert_pem, address) {
                        tracing::info!(%address, "the node's certificate is not valid for its address");
                    }
                    if let Err(error) = self.replace(joined).await {
                        tracing::error!("cannot store new credentials: {error:#}");
                    }
                }
                Ok(None) => unchanged += 1,
                Err(error) if due <= SystemTime::now() => {
                    tracing::warn!(%error, "cannot renew the certificate yet, retrying")
                }
                Err(error) => tracing::debug!(%error, "cannot refresh the list of API servers"),
            }
            pause = self.pause(SystemTime::now()).min(intervals.delay(unchanged));
        }
    }

    /// Time until the next renewal attempt.
    fn pause(&self, now: SystemTime) -> Duration {
        let certificate = &self.joined.identity.cert_pem;
        let until = |time: Option<SystemTime>| time.and_then(|time| time.duration_since(now).ok()).unwrap_or_default();
        let (due, end) = (until(renewal_time(certificate).ok()), until(expiry(certificate).ok()));
        // Overdue means that the last attempt failed: each retry waits a tenth of the time left.
        let pause = if due.is_zero() { end / 10 } else { due };
        pause.max(REFRESH_INTERVAL_MIN)
    }

    /// Returns new credentials, or `None` when nothing has changed.
    async fn refresh(&self, is_due: bool, address: IpAddr) -> Result<Option<Joined>, JoinError> {
        let agent = Agent(&self.joined);
        if is_due {
            return agent.renew_at(Some(address)).await.map(Some);
        }
        let servers = agent.servers().await?;
        let known: Vec<&str> = self.joined.servers.iter().map(|url| url.trim_end_matches('/')).collect();
        let is_new = !servers.is_empty() && servers != known;
        Ok(is_new.then(|| Joined { servers, ..self.joined.clone() }))
    }

    async fn replace(&mut self, joined: Joined) -> Result<()> {
        write(&self.file, &self.node_name, &joined)?;
        self.access.send_replace(ClusterAccess::from_kubeconfig(&self.file).await?);
        self.joined = joined;
        Ok(())
    }
}

fn write(file: &Path, node_name: &str, joined: &Joined) -> Result<()> {
    let Joined { identity, authority, servers } = joined;
    write_private(file, &agent_kubeconfig(authority, node_name, identity, servers))?;
    Ok(())
}
