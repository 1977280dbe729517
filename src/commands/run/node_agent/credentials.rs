//! Credentials that a node agent gets by joining with a token, and renews.
//!
//! They are stored in the data directory as a kubeconfig, so the next start needs no token.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use kontiki_admin::layout::CREDENTIALS;
use kontiki_auth::pki::{
    Identity, agent_kubeconfig, expiry, fingerprints, is_valid_at, names_address, renewal_time,
    write_private,
};
use kontiki_control::join::client::{Agent, JoinError, Joined, join_agent};
use kontiki_data_dir::identity::{self, ClusterIdentity};
use kontiki_node_agent::agent::ClusterAccess;
use kontiki_rules::backoff::Backoff;
use tokio::sync::watch;

use super::front::Front;
use crate::commands::run::joining::{Join, Target, retry};

/// Interval at which the list of API servers is refreshed and a failed renewal is retried.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL_FIRST: Duration = Duration::from_secs(2);
/// The lower bound, for short-lived certificates in tests.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// An agent whose servers are all silent starts this much later.
const REVOCATION_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A restored Node is Ready, and its name taken, until the node controller's grace period has
/// passed.
const NAME_RELEASE_TIMEOUT: Duration = Duration::from_secs(120);
const NAME_RELEASE_INTERVAL: Duration = Duration::from_secs(2);
const FRONT_TIMEOUT: Duration = Duration::from_secs(3);
const USER_PREFIX: &str = "system:node:";

pub struct Credentials {
    file: PathBuf,
    pub node_name: String,
    joined: Joined,
    front: Option<Front>,
    access: watch::Sender<ClusterAccess>,
}

/// The node to which a file of credentials belongs.
pub fn node_name_in(file: &Path) -> Result<String> {
    let users = kontiki_kubeconfig::read(file)?.auth_infos;
    let name = users
        .first()
        .and_then(|user| user.name.strip_prefix(USER_PREFIX));
    let name = name.with_context(|| format!("{} has no node's credentials", file.display()))?;
    Ok(name.to_owned())
}

impl Credentials {
    /// Reads the credentials in `data_dir`, or joins the cluster that `join` names.
    pub async fn open(
        data_dir: &Path,
        join: &Join,
        node_name: Option<&str>,
        host_name: &str,
    ) -> Result<Self> {
        let is_new = !data_dir.join(CREDENTIALS).exists();
        let mut opened = Self::read_or_fetch(data_dir, join, node_name, host_name).await?;
        opened.front = Front::open(data_dir, join.url());

        // A unit may name a server that is long gone, so an address that has not answered yet comes
        // last.
        let servers = opened
            .front
            .as_ref()
            .map(|front| front.arrange(opened.joined.servers.clone(), is_new));
        if let Some(servers) = servers.filter(|servers| *servers != opened.joined.servers) {
            opened
                .replace(Joined {
                    servers,
                    ..opened.joined.clone()
                })
                .await?;
        }
        Ok(opened)
    }

    async fn read_or_fetch(
        data_dir: &Path,
        join: &Join,
        node_name: Option<&str>,
        host_name: &str,
    ) -> Result<Self> {
        let file = data_dir.join(CREDENTIALS);
        let is_new = !file
            .try_exists()
            .with_context(|| format!("cannot read {}", file.display()))?;
        let kept = if is_new {
            None
        } else {
            Some(Self::read(&file).await?)
        };

        // An expired certificate still names the Node, even if the host has been renamed since.
        let kept_name = kept.as_ref().map(|kept| kept.node_name.clone());
        let name = node_name.or(kept_name.as_deref()).unwrap_or(host_name);

        match kept {
            Some(kept) if kept.is_valid()? => {
                kept.check_name(node_name)?;

                // The token is no longer needed; its file may be gone.
                return match join.target() {
                    Ok(Some(target)) if kept.knows(&target.token.authority) => {
                        Ok(kept.replace_if_revoked(&target).await)
                    }
                    Ok(Some(target)) => kept.follow_rotation(&target).await,
                    _ => Ok(kept),
                };
            }
            Some(_) => tracing::warn!(
                "the certificate in {} has expired: joining again",
                file.display()
            ),
            None => {}
        }

        let target = join.target()?.context(
            "this node agent has not joined a cluster: pass --join and --token, as printed by `kontiki token create` on a \
server, or --kubeconfig",
        )?;
        if is_new {
            // Deleting the credentials is how an operator moves a node to another cluster.
            let known = data_dir.join(identity::FILE);
            if known.exists() {
                std::fs::remove_file(&known)
                    .with_context(|| format!("cannot remove {}", known.display()))?;
            }
        }

        // After a step of the clock, a certificate expires while its Node is still Ready.
        let timeout = if is_new {
            Duration::ZERO
        } else {
            NAME_RELEASE_TIMEOUT
        };
        Self::fetch_when_free(&file, &target, name, timeout).await
    }

    async fn fetch(file: PathBuf, target: &Target, node_name: &str) -> Result<Self> {
        let joined =
            retry(async || join_agent(&target.url, &target.token, node_name).await).await?;

        file.parent()
            .map(kontiki_admin::local::open_agent_dir)
            .transpose()?;
        write(&file, node_name, &joined)?;
        tracing::info!(node = node_name, "joined the cluster");
        Self::read(&file).await
    }

    /// Joins again if the cluster has revoked the certificate, or has been restored to a time
    /// before its CA. Without an answer or a valid token, the agent starts with the certificate
    /// that it has: only then can it stop its pods, should it be locked out.
    async fn replace_if_revoked(self, target: &Target) -> Self {
        let is_premature = !is_valid_at(&self.joined.identity.cert_pem, SystemTime::now());

        // All at once: a dead server must not delay the start, or the node would be taken for dead
        // too.
        let asking = self.joined.servers.iter().chain([&target.url]).map(|url| {
            let joined = Joined {
                servers: vec![url.clone()],
                ..self.joined.clone()
            };
            let is_target = *url == target.url;
            Box::pin(async move {
                match Agent(&joined).servers().await {
                    Err(error @ JoinError::Untrusted { .. }) if is_target => {
                        Ok(Some((error.to_string(), NAME_RELEASE_TIMEOUT)))
                    }
                    // A certificate from a clock that ran ahead fails in the handshake.
                    Err(error @ JoinError::Unreachable { .. }) if is_premature && is_target => {
                        Ok(Some((error.to_string(), NAME_RELEASE_TIMEOUT)))
                    }
                    // A revoked agent does not wait: it has pods to stop.
                    Err(JoinError::Refused { code: 401, message }) => {
                        Ok(Some((message, Duration::ZERO)))
                    }
                    answer => answer.map(|_| None),
                }
            })
        });

        let answer =
            tokio::time::timeout(REVOCATION_CHECK_TIMEOUT, futures::future::select_ok(asking))
                .await;
        let Ok(Ok((Some((message, timeout)), _))) = answer else {
            return self;
        };

        tracing::warn!("{message}: joining again");
        let joined = Self::fetch_when_free(&self.file, target, &self.node_name, timeout).await;
        joined
            .inspect_err(|error| tracing::warn!("{error:#}"))
            .unwrap_or(self)
    }

    /// Joins with a token of an unknown CA, provided that it is this node's cluster that has
    /// rotated to it. In any other, the agent would stop its pods.
    async fn follow_rotation(self, target: &Target) -> Result<Self> {
        let refusal = format!(
            "this node agent seems to belong to a different cluster than the token: delete {} to join the new one",
            self.file.display()
        );
        let Some(cluster) = self.joined.cluster else {
            bail!(refusal);
        };
        let joined =
            retry(async || join_agent(&target.url, &target.token, &self.node_name).await).await?;

        // A server refuses a request that names another cluster.
        let probe = Joined {
            servers: vec![target.url.clone()],
            cluster: Some(cluster),
            ..joined.clone()
        };
        Agent(&probe).servers().await.context(refusal)?;

        write(&self.file, &self.node_name, &joined)?;
        tracing::info!("joined the cluster again, after a rotation of its CA");
        Self::read(&self.file).await
    }

    /// Retries for at most `timeout` while a Ready Node has this node's name.
    async fn fetch_when_free(
        file: &Path,
        target: &Target,
        node_name: &str,
        timeout: Duration,
    ) -> Result<Self> {
        let is_conflict = |error: &anyhow::Error| {
            matches!(
                error.downcast_ref(),
                Some(JoinError::Refused { code: 409, .. })
            )
        };
        let deadline = Instant::now() + timeout;

        loop {
            match Self::fetch(file.to_owned(), target, node_name).await {
                Err(error) if is_conflict(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(NAME_RELEASE_INTERVAL).await;
                }
                joined => return joined,
            }
        }
    }

    async fn read(file: &Path) -> Result<Self> {
        let access = ClusterAccess::from_kubeconfig(file).await?;
        let node_name = node_name_in(file)?;

        let joined = Joined {
            cluster: known_cluster(file),
            ..joined_of(&access)
        };
        Ok(Self {
            file: file.to_owned(),
            node_name,
            joined,
            front: None,
            access: watch::Sender::new(access),
        })
    }

    fn is_valid(&self) -> Result<bool> {
        Ok(expiry(&self.joined.identity.cert_pem)? > SystemTime::now())
    }

    /// Rejects a flag that names another node, rather than ignoring it.
    fn check_name(&self, node_name: Option<&str>) -> Result<()> {
        let file = self.file.display();
        if node_name.is_some_and(|name| name != self.node_name) {
            bail!(
                "this node agent has joined as {}: delete {file} to change its name",
                self.node_name
            );
        }
        Ok(())
    }

    /// The chain also has the CAs that a rotation has replaced.
    fn knows(&self, authority: &[u8]) -> bool {
        let known = [
            fingerprints(&self.joined.authority),
            fingerprints(&self.joined.identity.cert_pem),
        ]
        .concat();
        known.iter().any(|fingerprint| fingerprint == authority)
    }

    pub fn access(&self) -> watch::Receiver<ClusterAccess> {
        self.access.subscribe()
    }

    /// Renews the certificate in time, and keeps the list of API servers up to date. `address` is
    /// the node's.
    pub async fn keep(mut self, address: IpAddr) {
        // Asked for once, since a server that does not see us at this address never grants it.
        let mut lacks_address =
            !address.is_loopback() && !names_address(&self.joined.identity.cert_pem, address);

        // Starts short and backs off: more servers are likely to join while a cluster is being set
        // up.
        let intervals = Backoff::new(REFRESH_INTERVAL_FIRST, REFRESH_INTERVAL);
        let mut unchanged = 0;
        let mut pause = Duration::ZERO;
        loop {
            tokio::time::sleep(pause).await;
            self.joined.cluster = known_cluster(&self.file);
            let due =
                renewal_time(&self.joined.identity.cert_pem).unwrap_or(SystemTime::UNIX_EPOCH);
            match self
                .refresh(lacks_address || due <= SystemTime::now(), address)
                .await
            {
                Ok(Some(joined)) => {
                    unchanged = 0;
                    if std::mem::take(&mut lacks_address)
                        && !names_address(&joined.identity.cert_pem, address)
                    {
                        tracing::info!(%address, "the node's certificate is not valid for its address");
                    }
                    if let Err(error) = self.replace(joined).await {
                        tracing::error!("cannot store new credentials: {error:#}");
                    }
                }
                Ok(None) => unchanged += 1,
                Err(error) if due <= SystemTime::now() => {
                    kontiki_node_agent::metrics::RENEWAL_ERRORS.add([], 1.0);
                    tracing::warn!(%error, "cannot renew the certificate yet, retrying")
                }
                Err(error) => tracing::debug!(%error, "cannot refresh the list of API servers"),
            }

            pause = self
                .pause(SystemTime::now())
                .min(intervals.delay(unchanged));
        }
    }

    /// Time until the next renewal attempt.
    fn pause(&self, now: SystemTime) -> Duration {
        let certificate = &self.joined.identity.cert_pem;
        let until = |time: Option<SystemTime>| {
            time.and_then(|time| time.duration_since(now).ok())
                .unwrap_or_default()
        };
        let due = until(renewal_time(certificate).ok());
        let end = until(expiry(certificate).ok());
        // Overdue means that the last attempt failed: each retry waits a tenth of the time left.
        let pause = if due.is_zero() { end / 10 } else { due };
        pause.max(REFRESH_INTERVAL_MIN)
    }

    /// Returns new credentials, or `None` when nothing has changed.
    async fn refresh(&self, is_due: bool, address: IpAddr) -> Result<Option<Joined>, JoinError> {
        let (registered, answering_front) = self.registered().await?;
        let known: Vec<_> = self
            .joined
            .servers
            .iter()
            .map(|url| url.trim_end_matches('/').to_owned())
            .collect();

        if answering_front.is_some_and(|front| front.is_balancer(&registered)) {
            // Brings a client back that has failed over to a server behind it.
            self.access.send_modify(|_| ());
        }

        // None is registered while a cluster starts.
        let mut direct = if registered.is_empty() {
            known.clone()
        } else {
            registered
        };
        if let Some(front) = &self.front {
            front.put_alias_last(&mut direct, address);
        }

        let arrange = |is_first| {
            self.front
                .as_ref()
                .map_or(direct.clone(), |it| it.arrange(direct.clone(), is_first))
        };
        let current = Joined {
            servers: arrange(answering_front.is_some()),
            ..self.joined.clone()
        };

        if is_due || Agent(&current).has_old_authority().await {
            // Only a direct connection proves the node's address.
            let renewed = Agent(&Joined {
                servers: arrange(false),
                ..current.clone()
            })
            .renew_at(Some(address))
            .await?;
            return Ok(Some(Joined {
                servers: current.servers,
                ..renewed
            }));
        }
        Ok((current.servers != known).then_some(current))
    }

    /// The servers that the cluster knows, and the front if it has named them.
    async fn registered(&self) -> Result<(Vec<String>, Option<&Front>), JoinError> {
        if let Some(front) = &self.front {
            let through = Joined {
                servers: vec![front.0.clone()],
                ..self.joined.clone()
            };
            if let Ok(Ok(servers)) =
                tokio::time::timeout(FRONT_TIMEOUT, Agent(&through).servers()).await
            {
                return Ok((servers, Some(front)));
            }
        }
        Ok((Agent(&self.joined).servers().await?, None))
    }

    async fn replace(&mut self, joined: Joined) -> Result<()> {
        write(&self.file, &self.node_name, &joined)?;
        self.access
            .send_replace(ClusterAccess::from_kubeconfig(&self.file).await?);
        self.joined = joined;
        Ok(())
    }
}

/// The same credentials, for the client that renews them.
pub fn joined_of(access: &ClusterAccess) -> Joined {
    let text = |pem: &[u8]| String::from_utf8_lossy(pem).into_owned();

    Joined {
        identity: Identity {
            cert_pem: text(&access.certificate),
            key_pem: text(&access.key),
        },
        authority: text(&access.client_authority),
        servers: access
            .servers
            .iter()
            .map(|server| server.cluster_url.to_string())
            .collect(),
        cluster: None,
    }
}

/// The agent writes it beside the credentials, and reports it if it is unreadable.
fn known_cluster(file: &Path) -> Option<ClusterIdentity> {
    ClusterIdentity::read(file.parent()?).ok().flatten()
}

/// Whether the credentials in `data_dir` come from another cluster than the one with this CA
/// certificate.
pub async fn are_foreign(data_dir: &Path, ca_pem: &str) -> bool {
    let Ok(kept) = Credentials::read(&data_dir.join(CREDENTIALS)).await else {
        return false;
    };
    !fingerprints(ca_pem)
        .iter()
        .any(|authority| kept.knows(authority))
}

/// Whether the certificate in this file has expired, or is not valid yet.
pub async fn are_out_of_date(file: &Path) -> bool {
    let access = ClusterAccess::from_kubeconfig(file).await;
    access
        .is_ok_and(|access| !is_valid_at(&joined_of(&access).identity.cert_pem, SystemTime::now()))
}

fn write(file: &Path, node_name: &str, joined: &Joined) -> Result<()> {
    let Joined {
        identity,
        authority,
        servers,
        cluster: _,
    } = joined;
    write_private(
        file,
        &agent_kubeconfig(authority, node_name, identity, servers),
    )?;
    Ok(())
}
