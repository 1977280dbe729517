//! Runs the member of a stopped server inside a command, without listeners.
//!
//! The state database lags behind the log, so the data is complete only once a member has replayed
//! the log.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_api::etcdserverpb as pb;
use kontiki_data_dir::format;
use kontiki_store::cluster::join::ListedMember;
use kontiki_store::ids::{ClusterId, MemberId};
use kontiki_store::io::disk::LocalDisk;
use kontiki_store::member::{Member, MemberConfig, Peer, member_file};
use kontiki_store::url::Url;
use kontiki_store::{engine, wal};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::local;

/// Keeps the server from starting.
pub struct Stopped {
    config: MemberConfig,
    _lock: File,
}

impl Stopped {
    pub fn lock(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self> {
        let lock = local::lock(data_dir)?;
        format::check(data_dir)?;
        crate::ballast::release_if_full(data_dir);

        let inside = data_dir.join("member/log");
        let log = match wal_dir {
            Some(wal_dir) => wal_dir.to_owned(),
            // A restore leaves the link, but puts the log inside.
            None if inside.exists() => inside,
            None => std::fs::read_link(data_dir.join(crate::layout::WAL_LINK)).unwrap_or(inside),
        };

        let owner = wal::owner(&LocalDisk, &log)
            .with_context(|| format!("cannot read {}", log.display()))?;
        let owner = owner.with_context(|| {
            format!(
                "no member has its log in {}: pass the server's --data-dir, or its --wal-dir",
                log.display()
            )
        })?;

        // The member would wait for another one to repair it.
        if let Some(reason) = engine::damage(&data_dir.join("member/state")) {
            bail!(
                "this server's data is corrupt ({reason}): use another server, or `kontiki backup restore`"
            );
        }

        let id = MemberId(owner.member);
        // The member's data replaces this entry.
        let peers = BTreeMap::from([(
            id,
            Peer {
                name: String::new(),
                peer_urls: vec!["unix://stopped:0".into()],
            },
        )]);
        let mut config =
            MemberConfig::new(id, ClusterId(owner.cluster), data_dir.to_owned(), peers);
        config.tuning.log_dir = Some(log);
        // The server's quota is unknown here, and a lower one would raise an alarm.
        config.maintenance.quota_backend_bytes = -1;
        Ok(Self {
            config,
            _lock: lock,
        })
    }

    pub async fn start(&self) -> Result<Member> {
        let member = Member::start(self.config.clone()).await?;
        member.ready().await;
        Ok(member)
    }

    /// Starts the member as a cluster of its own. `own` is its entry in the member table.
    pub async fn start_alone(&self, own: &pb::Member) -> Result<Member> {
        let peers = [(
            self.config.id,
            Peer {
                name: own.name.clone(),
                peer_urls: own.peer_ur_ls.clone(),
            },
        )]
        .into();
        Ok(Member::start(MemberConfig {
            force_new_cluster: true,
            peers,
            ..self.config.clone()
        })
        .await?)
    }

    /// Empty if there is no readable list.
    pub fn saved_members(&self) -> Vec<ListedMember> {
        let saved = member_file::load(&self.config.data_dir.join("member"));
        saved
            .ok()
            .flatten()
            .map(|list| list.members)
            .unwrap_or_default()
    }
}

/// How long another member's peer port gets to accept a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The warning about a server that [`listens`].
pub const STILL_RUNNING: &str = "STILL RUNNING: stop it first, or there may be two clusters";

/// Whether something accepts connections at one of a member's peer URLs.
pub async fn listens(peer_urls: &[String]) -> bool {
    for url in peer_urls
        .iter()
        .filter(|url| Url::parse(url).is_ok_and(|url| !url.scheme().is_unix()))
    {
        let address = url.split_once("://").map_or("", |(_, address)| address);
        if matches!(
            timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await,
            Ok(Ok(_))
        ) {
            return true;
        }
    }
    false
}
