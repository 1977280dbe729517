//! State shared by a member's handle and its background tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::authenticator::Authenticator;
use super::leadership::Contact;
use super::leases::Leases;
use super::links::Links;
use super::lost_log::Origin;
use super::raft_config::Reconfiguration;
use super::read_index::Outcome;
use super::serving::Serving;
use super::single_flight::SingleFlight;
use super::{Leadership, MemberConfig};
use crate::cluster::Address;
use crate::consensus::fetch::Outgoing;
use crate::consensus::raft::Raft;
use crate::consensus::rebuild::Rebuilder;
use crate::consensus::requests::Requests;
use crate::consensus::state_machine::Progress;
use crate::consensus::transfer::Receiver;
use crate::consensus::types::{LeaderId, LogId};
use crate::error::StoreError;
use crate::ids::{MemberId, Revision};
use crate::io::checkpoint::Checkpoints;
use crate::io::task::Tasks;
use crate::io::time::{Instant, sleep};
use crate::limits::LEADER_RETRY_PAUSE;
use crate::maintenance::quota::Quota;
use crate::metrics::Metrics;
use crate::state::{Reader, State, Storage};
use crate::transport::Lane;
use crate::transport::client::{Client, Clients};
use crate::wal::WalReader;

pub(super) struct Shared {
    pub(super) config: MemberConfig,
    pub(super) origin: Origin,
    pub(super) raft: Raft,
    pub(super) reader: Arc<Reader>,
    pub(super) storage: Storage,
    pub(super) log: WalReader,
    pub(super) clients: Arc<Clients>,
    pub(super) requests: Arc<Requests>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) progress: watch::Receiver<Progress>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) contact: Contact,
    pub(super) links: Links,
    pub(super) barrier: Arc<SingleFlight<Outcome>>,
    pub(super) leadership_proof: Arc<SingleFlight<Option<LogId>>>,
    pub(super) leases: Leases,
    pub(super) authenticator: Authenticator,
    pub(super) snapshots: Arc<Receiver>,
    pub(super) started: Instant,
    pub(super) reconfiguration: Mutex<Reconfiguration>,
    pub(super) note: Mutex<serde_json::Value>,
    /// Cancelled once this member has been removed from the cluster and can be shut down.
    pub(super) removed: CancellationToken,
    pub(super) checkpoints: Checkpoints,
    /// Queue of members that have disconnected.
    pub(super) disconnects: mpsc::Sender<MemberId>,
    pub(super) serving: Serving,
    /// Set when a shutdown begins; failures are expected from then on.
    pub(super) stopping: AtomicBool,
    pub(super) stop: CancellationToken,
    pub(super) tasks: Tasks,
    pub(super) quota: Quota,
    /// A NOSPACE alarm is being proposed.
    pub(super) raising_alarm: AtomicBool,
    /// Set when this member's hash differs from the majority's; it rejects requests until it is
    /// rebuilt.
    pub(super) quarantined: watch::Sender<bool>,
    /// Answers to HashKV at the revisions of recent compactions.
    pub(super) compaction_hashes: Mutex<BTreeMap<Revision, pb::HashKvResponse>>,
    pub(super) defragmenting: AtomicBool,
    pub(super) requested_format: watch::Sender<u16>,
    pub(super) state_copies: Outgoing,
    pub(super) rebuilder: Rebuilder<State>,
}

/// The leader, with Raft's id of this leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) member: MemberId,
    pub(super) id: LeaderId,
    pub(super) is_self: bool,
}

impl Shared {
    pub(super) fn leader(&self) -> Option<Leader> {
        named(&self.leadership.borrow())
    }

    /// Deadline of a request that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.config.timing.request
    }

    pub(super) fn is_learner(&self) -> bool {
        self.reader.members().is_learner(self.config.id)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Sleeps; returns false as soon as the member stops.
    pub(super) async fn pause(&self, length: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            () = sleep(length) => true,
        }
    }

    /// The client for `member`; `None` if it is not in the cluster.
    pub(super) fn client(&self, member: MemberId, lane: Lane) -> Option<Arc<Client>> {
        Some(self.clients.get(member, &self.address(member)?, lane))
    }

    pub(super) fn address(&self, member: MemberId) -> Option<Address> {
        let known = self
            .raft
            .state()
            .membership
            .membership()
            .get_node(&member)
            .cloned();
        known.or_else(|| {
            Some(Address {
                peer_urls: self.config.peers.get(&member)?.peer_urls.clone(),
            })
        })
    }

    /// Waits for another leader than `tried`, but only for a short time, because a retry with the
    /// same one may succeed.
    ///
    /// # Errors
    /// `Timeout` after `deadline`, `Stopped` when this member stops.
    pub(super) async fn wait_for_leader(
        &self,
        tried: Option<Leader>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        if Instant::now() >= deadline {
            return Err(StoreError::Timeout);
        }
        let mut leadership = self.leadership.clone();
        tokio::select! {
            biased;
            // Checks the current leader first, which may have changed since the attempt.
            changed = leadership.wait_for(|now| named(now) != tried) => match changed {
                Ok(_) => Ok(()),
                Err(_) => Err(StoreError::Stopped),
            },
            () = sleep(LEADER_RETRY_PAUSE) => Ok(()),
            () = self.stop.cancelled() => Err(StoreError::Stopped),
        }
    }
}

impl Shared {
    /// Waits for a leader with a later term.
    pub(super) async fn await_successor(&self, leader: Leader) {
        let mut leadership = self.leadership.clone();
        let later = |now: &Leadership| now.leader.is_some() && now.term.0 > leader.id.term;
        if leadership.wait_for(later).await.is_err() {
            // The member is stopping, which callers detect themselves.
            std::future::pending::<()>().await;
        }
    }

    /// Runs `call`, but returns `None` as soon as `leader` no longer leads.
    pub(super) async fn while_leading<T>(
        &self,
        leader: Leader,
        call: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        let mut leadership = self.leadership.clone();
        tokio::select! {
            biased;
            response = call => response,
            _ = leadership.wait_for(|now| now.leader != Some(leader.member)) => None,
        }
    }
}

fn named(leadership: &Leadership) -> Option<Leader> {
    let Leadership {
        leader,
        term,
        is_self,
    } = *leadership;
    leader.map(|member| Leader {
        member,
        id: LeaderId {
            term: term.0,
            node_id: member,
        },
        is_self,
    })
}

/// Time left until `deadline`.
pub(super) fn until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
