//! What every part of a member works with: Raft, the log, the state, the other members, and who
//! leads.
//!
//! State that belongs to one feature does not go here, but into that feature's part.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::links::Links;
use super::{Leadership, MemberConfig, MemberStatus};
use crate::cluster::Address;
use crate::consensus::raft::Raft;
use crate::consensus::state_machine::Progress;
use crate::consensus::types::LeaderId;
use crate::error::StoreError;
use crate::ids::{LogIndex, MemberId, Term};
use crate::io::task::Tasks;
use crate::io::time::{Instant, sleep};
use crate::limits::LEADER_RETRY_PAUSE;
use crate::metrics::Metrics;
use crate::state::{Reader, Storage};
use crate::transport::client::{Client, Clients};
use crate::transport::{LANES, Lane};
use crate::wal::WalReader;

pub(super) struct Replica {
    pub(super) config: MemberConfig,
    /// The quota in `config`, if that is a [lowered default](super::default_quota).
    pub(super) lowered_quota_bytes: Option<u64>,
    pub(super) metrics: Arc<Metrics>,

    pub(super) raft: Raft,
    pub(super) log: WalReader,
    pub(super) reader: Arc<Reader>,
    pub(super) storage: Storage,
    /// How far the log is applied.
    pub(super) progress: watch::Receiver<Progress>,

    pub(super) clients: Arc<Clients>,
    pub(super) links: Links,
    pub(super) leadership: watch::Receiver<Leadership>,

    pub(super) started: Instant,
    /// Set when a shutdown begins; failures are expected from then on.
    pub(super) stopping: AtomicBool,
    /// Ends the `tasks`, once the leadership is handed over.
    pub(super) stop: CancellationToken,
    pub(super) tasks: Tasks,
}

/// The leader, with Raft's id of this leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) member: MemberId,
    pub(super) id: LeaderId,
    pub(super) is_self: bool,
}

impl Replica {
    pub(super) fn leader(&self) -> Option<Leader> {
        leader_of(&self.leadership.borrow())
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
            changed = leadership.wait_for(|now| leader_of(now) != tried) => match changed {
                Ok(_) => Ok(()),
                Err(_) => Err(StoreError::Stopped),
            },
            () = sleep(LEADER_RETRY_PAUSE) => Ok(()),
            () = self.stop.cancelled() => Err(StoreError::Stopped),
        }
    }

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

    /// All members, including learners.
    pub(super) fn member_ids(&self) -> Vec<MemberId> {
        self.raft
            .state()
            .membership
            .membership()
            .nodes()
            .map(|(id, _)| *id)
            .collect()
    }

    /// Opens all connections between members in advance, because after a change of leader, writes
    /// would wait for them.
    pub(super) fn connect_to_all(self: &Arc<Self>) {
        for member in self
            .raft
            .state()
            .membership
            .voter_ids()
            .filter(|member| *member != self.config.id)
        {
            let replica = self.clone();
            self.tasks
                .spawn(async move { replica.connect_to(member).await });
        }
    }

    pub(super) async fn connect_to(&self, member: MemberId) {
        let clients: Vec<_> = LANES
            .into_iter()
            .filter_map(|lane| self.client(member, lane))
            .collect();
        // On failure, a connection is opened when the member comes back or is called.
        let opened = futures::future::join_all(clients.iter().map(|client| client.open_ahead()));
        self.stop.run_until_cancelled(opened).await;
    }

    pub(super) fn status(&self) -> MemberStatus {
        let index = |id: Option<u64>| LogIndex(id.unwrap_or(0));
        MemberStatus {
            id: self.config.id,
            cluster_id: self.config.cluster_id,
            leader: self.leadership.borrow().leader,
            term: Term(self.raft.vote().leader_id.term),
            committed: index(self.raft.committed()),
            applied: index(self.progress.borrow().next.checked_sub(1)),
            is_learner: self.is_learner(),
        }
    }

    /// The newest data format that this member may write or propose.
    pub(super) fn format(&self) -> u16 {
        self.clients.dialer().versions().format
    }
}

fn leader_of(leadership: &Leadership) -> Option<Leader> {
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
