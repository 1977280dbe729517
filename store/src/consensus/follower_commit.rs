//! Lets a follower commit by itself, a round trip before the leader could tell it to.
//!
//! Among three voters, the leader and any follower are a quorum. So the leader announces how far
//! its log is durable, and a follower commits what it has synced too. The leader's commit index
//! then no longer bounds what clients have seen: reads need [`FollowerCommit::announced`] as well.
//! `docs/design/round-trips.md` has the argument.

use std::sync::Arc;

use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::raft::Core;
use super::types::{AppendEntriesRequest, LogId, StoredMembership, Vote};
use super::wire;
use crate::cluster::versions::PROTOCOL_SYNCED;
use crate::ids::MemberId;
use crate::limits::ANNOUNCEMENT_BACKLOG_BYTES;
use crate::transport::client::{Clients, Ordered};
use crate::transport::{Kind, Lane};

pub(super) struct FollowerCommit {
    core: Core,
    clients: Arc<Clients>,
    /// The last announcement of this member, as a leader.
    announced: Mutex<Option<LogId>>,
    /// The highest one of other members. An entry is announced only by the leader in its id.
    received: Mutex<Option<LogId>>,
    has_received: Notify,
}

impl FollowerCommit {
    pub(super) fn new(core: Core, clients: Arc<Clients>) -> Self {
        Self {
            core,
            clients,
            announced: Mutex::default(),
            received: Mutex::default(),
            has_received: Notify::new(),
        }
    }

    /// The last entry that a follower may have committed without this member's knowledge.
    pub(super) fn announced(&self) -> Option<LogId> {
        *self.announced.lock()
    }

    pub(super) fn receive(&self, announced: LogId) {
        let mut received = self.received.lock();
        *received = (*received).max(Some(announced));
        self.has_received.notify_one();
    }

    /// Returns when Raft has stopped.
    pub(super) async fn run(&self) {
        let mut flushes = self.core.watch_log_progress();
        let commits = self.core.watch_commit_progress();
        loop {
            tokio::select! {
                biased;
                () = self.has_received.notified() => {}
                flushed = flushes.changed() => if flushed.is_err() { return },
            }

            let Some(mut flushed) = flushes.get() else {
                continue;
            };
            let leader = flushed.vote.leader_id;
            let leads = leader.node_id == *self.core.node_id();
            if !leads && planted!(CommitBeforeSync) {
                flushed.last_log_id = self.core.data_metrics().borrow_watched().last_log;
            }

            // As in Raft, copies count only for an entry of the term in which they were written.
            let is_due = |id: &LogId| id.leader_id == leader && Some(*id) > commits.get();
            let Some(synced) = flushed.last_log_id.filter(is_due) else {
                continue;
            };

            let received = self.received.lock().filter(is_due);
            if leads {
                self.announce(flushed.vote, synced);
            } else if planted!(AppendTakenForSync) {
                self.commit(flushed.vote, synced);
            } else if let Some(received) = received {
                self.commit(flushed.vote, synced.min(received));
            }
        }
    }

    fn announce(&self, vote: Vote, synced: LogId) {
        let me = vote.leader_id.node_id;
        let Some(membership) = self.configuration_at(vote, synced) else {
            return;
        };
        if !is_one_of_three(&membership, me) && !planted!(AnnouncedInAnyConfiguration) {
            return;
        }

        // Behind the entries, so that it rarely wakes a follower before them.
        let followers: Vec<Ordered> = membership
            .voter_ids()
            .filter(|voter| *voter != me)
            .filter_map(|voter| self.clients.open_connection(voter, Lane::Append))
            .collect();
        // An older release would close the connection. It would also wait in vain for a read index
        // that a change of leader has cut off the log.
        if followers.is_empty() || !followers.iter().all(|to| to.speaks(PROTOCOL_SYNCED)) {
            return;
        }

        // Recorded first, or a read could miss what a follower has made of it.
        let mut announced = self.announced.lock();
        *announced = (*announced).max(Some(synced));

        let body = wire::encode_log_id(&synced);
        for follower in followers {
            if follower.has_room(ANNOUNCEMENT_BACKLOG_BYTES) {
                // Nothing answers it. If it is lost, the follower waits for the commit index.
                drop(follower.call(Kind::Synced, body.clone()));
            }
        }
    }

    /// A configuration that was in force while this member led with `vote` and had appended `entry`.
    fn configuration_at(&self, vote: Vote, entry: LogId) -> Option<Arc<StoredMembership>> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();

        // Metrics lag, but each sample is of one moment.
        let is_current = metrics.vote == vote && metrics.last_log_index >= Some(entry.index);
        is_current.then(|| metrics.membership_config.clone())
    }

    /// Hands Raft the heartbeat that the leader is going to send.
    fn commit(&self, vote: Vote, committed: LogId) {
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(committed),
        };
        // One poll queues it. The answer would wait for the disk, and a full queue only costs time.
        self.core.append_entries(heartbeat).now_or_never();
    }
}

/// Whether `member` and any other voter are a quorum, outside a joint configuration.
pub(super) fn is_one_of_three(membership: &StoredMembership, member: MemberId) -> bool {
    match membership.get_joint_config().as_slice() {
        [voters] => voters.len() == 3 && voters.contains(&member),
        _ => false,
    }
}
