//! Fast failover: replaces a leader whose process has died without waiting for the election
//! timeout.
//!
//! Raft waits for the leader lease and a random timeout, because a silent leader may just be slow.
//! But a closed connection and a refused reconnect prove that the process is dead. This member then
//! campaigns as if the leader had transferred leadership to it, which overrides the lease. It still
//! needs a quorum and an up-to-date log, so no committed entry is lost. Only lease-based reads
//! would be unsafe, and there are none: `read_index` always asks a quorum.
//!
//! Members campaign one after another, ordered by id, to avoid split votes. After the first attempt
//! they use a pre-vote, which does not disrupt a new leader, until the ordinary election timer
//! takes over.

use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};

use super::replica::Replica;
use crate::cluster::Address;
use crate::consensus::types::TransferLeaderRequest;
use crate::ids::MemberId;
use crate::io::time::{Instant, sleep, sleep_until};
use crate::limits::{CAMPAIGN_PAUSE, CAMPAIGNS_MAX, GONE_CHECK_PAUSES, LOST_CONNECTIONS_WAITING};

pub(super) struct Failover {
    replica: Arc<Replica>,
    disconnects: mpsc::Sender<MemberId>,
    /// Held by the one task that runs.
    unhandled: Mutex<mpsc::Receiver<MemberId>>,
}

impl Failover {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        let (disconnects, unhandled) = mpsc::channel(LOST_CONNECTIONS_WAITING);
        Self {
            replica: replica.clone(),
            disconnects,
            unhandled: Mutex::new(unhandled),
        }
    }

    pub(super) fn disconnected(&self, member: MemberId) {
        // If the queue is full, disconnects are being handled already.
        let _ = self.disconnects.try_send(member);
    }

    pub(super) async fn run(&self) {
        let mut disconnects = self.unhandled.lock().await;
        loop {
            let member = tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                member = disconnects.recv() => member,
            };
            let Some(member) = member else { return };

            if self
                .replica
                .leader()
                .is_some_and(|leader| leader.member == member && !leader.is_self)
                && let Some(address) = self.replica.address(member)
                && self.has_died(member, &address).await
            {
                tracing::info!(%member, "the leader's process has died");
                self.replace(member).await;
                // Each of the dead leader's lanes has reported a disconnect.
                while disconnects.try_recv().is_ok() {}
            }
        }
    }

    /// Whether nothing listens at the leader's address any more. The kernel closes a killed
    /// process's connections before its listening sockets, so the check is repeated for a short
    /// time.
    async fn has_died(&self, leader: MemberId, address: &Address) -> bool {
        for pause in GONE_CHECK_PAUSES {
            if self.replica.clients.is_gone(address).await {
                return true;
            }
            if self.replica.leader().is_none_or(|now| now.member != leader) {
                return false;
            }
            sleep(pause).await;
        }
        self.replica.clients.is_gone(address).await
    }

    /// Campaigns until `dead` has a successor.
    async fn replace(&self, dead: MemberId) {
        // Raft lets even a learner take a leadership that is transferred to it. It would win, and
        // could then never be promoted.
        let membership = self.replica.raft.state().membership;
        if !membership
            .voter_ids()
            .any(|voter| voter == self.replica.config.id)
        {
            return;
        }

        let pause = CAMPAIGN_PAUSE + 2 * self.replica.links.farthest();
        let first = Instant::now() + pause * self.rank_without(dead);

        for attempt in 0..CAMPAIGNS_MAX {
            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                () = sleep_until(first + pause * attempt) => {}
            }
            if self.has_successor(dead) {
                return;
            }

            let started = match attempt {
                0 => self.take_over(dead).await,
                _ => self.replica.raft.campaign(true).await.is_ok(),
            };
            if !started {
                return;
            }
        }
    }

    /// Whether this member has been elected, or has voted for a member other than `dead`.
    fn has_successor(&self, dead: MemberId) -> bool {
        let vote = self.replica.raft.vote();
        let voted_for = vote.leader_id.node_id;
        voted_for != dead && (voted_for != self.replica.config.id || vote.committed)
    }

    /// Campaigns as if `dead` had transferred leadership to this member; false when Raft has
    /// stopped.
    async fn take_over(&self, dead: MemberId) -> bool {
        let vote = self.replica.raft.vote();
        if !vote.committed || vote.leader_id.node_id != dead {
            return true;
        }

        let request = TransferLeaderRequest::new(vote, self.replica.config.id, None);
        match self.replica.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => true,
            Ok(Err(reason)) => {
                tracing::debug!(%reason, "cannot take over from the leader");
                true
            }
            Err(_) => false,
        }
    }

    /// This member's position among the remaining voters.
    fn rank_without(&self, dead: MemberId) -> u32 {
        let membership = self.replica.raft.state().membership;
        let before = membership
            .voter_ids()
            .filter(|voter| *voter != dead && *voter < self.replica.config.id)
            .count();
        u32::try_from(before).unwrap_or(u32::MAX)
    }
}
