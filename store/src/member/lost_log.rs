//! Keeps a member that has lost its log from taking part under its old id.
//!
//! It could vote twice in a term, and would count for entries that it no longer has. etcd's ids
//! follow from the flags, so a first start and a start after the loss look the same, and only the
//! other members can tell them apart:
//!
//! - A member with a new log is *unconfirmed*. It asks whoever wants its vote or sends it entries
//!   whether it has published its name before, and exits if so. A leader's "no" confirms it. It
//!   publishes only once it is confirmed.
//! - A member that founds a cluster alone has nobody to ask. The members that it once added give it
//!   away: they call it with its own cluster's id.
//!
//! Both findings are files in `member/`, so that a restart does not undo them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::member_list::load_peers;
use super::peer_service::Standing;
use super::refusal::Refusal;
use super::replica::Replica;
use super::serving::Serving;
use super::{MemberConfig, StartError};
use crate::cluster::Address;
use crate::ids::MemberId;
use crate::io::disk::disk;
use crate::io::exit;
use crate::io::offload::blocking;
use crate::limits::{DUPLICATE_CHECK_TIME, IS_KNOWN_TIMEOUT, REMOVAL_CHECK_INTERVAL};
use crate::transport::client::Clients;
use crate::transport::{Kind, Lane};
use crate::{codec, wal};

const UNCONFIRMED: &str = "unconfirmed";
const DUPLICATE: &str = "duplicate-cluster";

/// What a member knows about the origin of its log.
pub(super) struct Origin {
    /// This process has created it.
    is_new: bool,
    is_unconfirmed: AtomicBool,
}

impl Origin {
    /// Must precede the creation of the log.
    pub(super) async fn examine(config: &MemberConfig) -> Result<Self, StartError> {
        let saved = load_peers(config).await.unwrap_or_default();
        let has_run = saved
            .get(&config.id)
            .is_some_and(|own| !own.name.is_empty());

        let config = config.clone();
        let dir = config.data_dir.clone();
        let examined = blocking(move || Self::on_disk(&config, has_run)).await;
        examined.map_err(|error| StartError::Data {
            dir,
            reason: error.to_string(),
        })
    }

    fn on_disk(config: &MemberConfig, has_run: bool) -> io::Result<Self> {
        if present(disk().stat(&file(config, DUPLICATE)))?.is_some() {
            return Err(io::Error::other(duplicate(config)));
        }

        let names = present(disk().list(&config.log_dir()))?.unwrap_or_default();
        let is_new = !names.iter().any(|name| wal::is_log_file(name));
        if is_new && has_run {
            return Err(io::Error::other(format!(
                "member {} has run here, but its log is missing from {}: mount that disk, or remove the member from \
                 the cluster and add it again with an empty data directory",
                config.id,
                config.log_dir().display(),
            )));
        }

        let marker = file(config, UNCONFIRMED);
        if is_new && config.peers.len() > 1 && !planted!(LostLogTrusted) {
            disk().replace(&marker, b"")?;
        }

        Ok(Self {
            is_new,
            is_unconfirmed: AtomicBool::new(present(disk().stat(&marker))?.is_some()),
        })
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }
}

/// This runs at the start, so that the usual case ends with an error instead of an exit.
pub(super) async fn refuse_if_known(
    config: &MemberConfig,
    clients: &Clients,
) -> Result<(), StartError> {
    match ask(config, clients, None, IS_KNOWN_TIMEOUT).await {
        Some(Standing::Removed) => Err(StartError::Removed(config.id)),
        Some(Standing::Joined) => Err(StartError::Config(bootstrapped(config.id))),
        Some(Standing::Unknown) | None => Ok(()),
    }
}

/// The worst standing in the answers of the other members, or of `only` one; `None` if none answers.
async fn ask(
    config: &MemberConfig,
    clients: &Clients,
    only: Option<MemberId>,
    timeout: Duration,
) -> Option<Standing> {
    let is_asked = |id: &MemberId| *id != config.id && only.is_none_or(|only| only == *id);
    let calls = config
        .peers
        .iter()
        .filter(|(id, _)| is_asked(id))
        .map(|(id, peer)| {
            let client = clients.get(
                *id,
                &Address {
                    peer_urls: peer.peer_urls.clone(),
                },
                Lane::Control,
            );
            async move {
                codec::decode(
                    &client
                        .call(Kind::IsKnown, Bytes::new(), timeout)
                        .await
                        .ok()?,
                )
                .ok()
            }
        });
    let answers: Vec<Option<Standing>> = futures::future::join_all(calls).await;

    // A refused connection is an answer too.
    let removed = clients
        .removed()
        .is_cancelled()
        .then_some(Standing::Removed);
    let has_other_key = clients.has_other_key().then_some(Standing::Joined);
    answers
        .into_iter()
        .chain([removed, has_other_key])
        .max()
        .flatten()
}

pub(super) struct LostLog {
    replica: Arc<Replica>,
    serving: Arc<Serving>,
    origin: Origin,
}

impl LostLog {
    pub(super) fn new(replica: &Arc<Replica>, serving: &Arc<Serving>, origin: Origin) -> Self {
        Self {
            replica: replica.clone(),
            serving: serving.clone(),
            origin,
        }
    }

    /// Without certificates, members that know another key never call this one. So it asks them.
    pub(super) async fn ask_while_unconfirmed(&self) {
        while self.origin.is_unconfirmed() && self.replica.pause(REMOVAL_CHECK_INTERVAL).await {
            self.exit_if_known(None).await;
        }
    }

    /// Decides whether an unconfirmed member may handle a message of Raft.
    pub(super) async fn screen(&self, from: MemberId, kind: Kind) -> Result<(), Refusal> {
        // One that has joined after these flags were written has no known address.
        let only = self
            .replica
            .config
            .peers
            .contains_key(&from)
            .then_some(from);
        if self.exit_if_known(only).await.is_none() {
            return Err(Refusal::UnconfirmedLog);
        }

        // A candidate's word confirms nothing, since it may have lost its log too.
        if !matches!(kind, Kind::Vote | Kind::PreVote) {
            self.confirm_log().await?;
        }
        Ok(())
    }

    async fn exit_if_known(&self, only: Option<MemberId>) -> Option<Standing> {
        let standing = ask(
            &self.replica.config,
            &self.replica.clients,
            only,
            self.replica.links.stretch(IS_KNOWN_TIMEOUT),
        )
        .await;

        match standing {
            // The name may be the one that this very process has published since it asked.
            _ if !self.origin.is_unconfirmed() => {}
            Some(Standing::Joined) => exit(&bootstrapped(self.replica.config.id)),
            // The table has forgotten its name, but Raft may still count it as a voter.
            Some(Standing::Removed) => {
                exit(&StartError::Removed(self.replica.config.id).to_string())
            }
            Some(Standing::Unknown) | None => {}
        }
        standing
    }

    /// Must be durable before this member publishes its name.
    pub(super) async fn confirm_log(&self) -> io::Result<()> {
        if !self.origin.is_unconfirmed() {
            return Ok(());
        }

        remove_marker(&self.replica.config, UNCONFIRMED).await?;
        self.origin.is_unconfirmed.store(false, Ordering::Release);
        Ok(())
    }

    /// Whether `caller`, which has this cluster's id, belongs to a second cluster with that id.
    /// This member then exits.
    pub(super) fn detect_duplicate(&self, caller: MemberId, is_certified: bool) -> bool {
        let me = self.replica.config.id;
        let table = self.replica.reader.members();
        let has_only_me = table.iter().all(|(id, _)| id == me) && table.removed().next().is_none();
        if caller == me
            || !has_only_me
            || !self
                .replica
                .raft
                .state()
                .membership
                .nodes()
                .map(|(id, _)| *id)
                .eq([me])
        {
            return false;
        }

        // Anybody can claim an id without a certificate, so that counts only right after a
        // founding.
        let is_credible = is_certified
            || (self.origin.is_new && self.replica.started.elapsed() < DUPLICATE_CHECK_TIME);
        // Until then, the table may lack a member that was added just before a restart.
        if is_credible && self.serving.has_begun() {
            let marker = file(&self.replica.config, DUPLICATE);
            let reason = duplicate(&self.replica.config);
            self.replica.tasks.spawn(async move {
                // If this fails, the next start is found out again.
                let _ = blocking(move || disk().replace(&marker, b"")).await;
                exit(&reason);
            });
        }
        true
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.origin.is_unconfirmed()
    }
}

/// Starts with etcd's words.
fn bootstrapped(member: MemberId) -> String {
    format!(
        "member {member} has already been bootstrapped, but its data directory is empty: remove it from the cluster and \
         add it again as a new member"
    )
}

fn duplicate(config: &MemberConfig) -> String {
    format!(
        "member {} has already been bootstrapped: it has founded a cluster alone, but other members have the same \
         cluster id. It must have lost its data directory. Remove it from their cluster, and add it again with an empty \
         one. To keep this cluster instead, stop the others and delete {}",
        config.id,
        file(config, DUPLICATE).display(),
    )
}

pub(super) fn file(config: &MemberConfig, name: &str) -> PathBuf {
    config.data_dir.join("member").join(name)
}

/// Durably.
pub(super) async fn remove_marker(config: &MemberConfig, name: &str) -> io::Result<()> {
    let marker = file(config, name);
    let dir = config.data_dir.join("member");
    blocking(move || present(disk().remove(&marker)).and_then(|_| disk().sync_dir(&dir))).await
}

/// `None` only for what does not exist, and never for what cannot be read.
pub(super) fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
