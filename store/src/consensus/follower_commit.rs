//! Lets a follower commit by itself, a round trip before the leader could tell it to.
//!
//! Among three voters, the leader and any follower are a quorum. So the leader announces how far
//! its log is durable, and a follower commits what it has synced too. The leader's commit index
//! then no longer bounds what clients have seen: reads need [`FollowerCommit::announced`] as well.
//! `docs/design/round-trips.md` has the argument.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::announcements::{Announced, Received};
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
    /// What this member has announced as a leader.
    announced: Mutex<Announced>,
    /// The followers that get no announcements for now.
    withheld: Mutex<BTreeSet<MemberId>>,
    /// What other members have announced. An entry is announced only by the leader in its id.
    received: Mutex<Received>,
    has_received: Notify,
}

impl FollowerCommit {
    pub(super) fn new(core: Core, clients: Arc<Clients>) -> Self {
        Self {
            core,
            clients,
            announced: Mutex::default(),
            withheld: Mutex::default(),
            received: Mutex::default(),
            has_received: Notify::new(),
        }
    }

    pub(super) fn announced(&self) -> Announced {
        self.announced.lock().clone()
    }

    pub(super) fn withhold(&self, followers: BTreeSet<MemberId>) {
        *self.withheld.lock() = followers;
    }

    pub(super) fn receive(&self, announced: LogId) {
        self.received.lock().receive(announced);
        self.has_received.notify_one();
    }

    /// An entry beyond which this member has committed nothing by itself, if it knows one.
    pub(super) fn commit_bound(&self) -> Option<LogId> {
        self.received.lock().bound()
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

            if leads {
                self.announce(flushed.vote, synced);
                continue;
            }

            let announced = if planted!(AppendTakenForSync) {
                Some(synced)
            } else {
                self.received.lock().last().filter(is_due)
            };
            if let Some(announced) = announced {
                self.commit(synced.min(announced), announced, (flushed.vote, synced));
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
        let followers: Vec<(MemberId, Ordered)> = membership
            .voter_ids()
            .filter(|voter| *voter != me)
            .filter_map(|voter| Some((voter, self.clients.open_connection(voter, Lane::Append)?)))
            .collect();
        // An older release would close the connection. It would also wait in vain for a read index
        // that a change of leader has cut off the log.
        if !followers.iter().all(|(_, to)| to.speaks(PROTOCOL_SYNCED)) {
            return;
        }

        let body = wire::encode_log_id(&synced);
        let withheld = self.withheld.lock();
        for (follower, connection) in followers {
            if withheld.contains(&follower) || !connection.has_room(ANNOUNCEMENT_BACKLOG_BYTES) {
                continue;
            }

            // Recorded first, or a read could miss what the follower has made of it.
            self.announced.lock().record(follower, synced);
            // Nothing answers it. If it is lost, the follower waits for the commit index.
            drop(connection.call(Kind::Synced, body.clone()));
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

    /// Hands Raft the heartbeat that the leader is going to send. `synced` is the last entry on this
    /// member's disk, and `vote` the one with which it was written.
    fn commit(&self, committed: LogId, announced: LogId, (vote, synced): (Vote, LogId)) {
        assert!(
            committed.leader_id == announced.leader_id && committed.index <= announced.index,
            "a follower commits only an entry of the announcing leader's term, up to the announcement"
        );
        assert!(
            vote.leader_id == announced.leader_id
                && synced.leader_id == announced.leader_id
                && committed.index <= synced.index,
            "a follower commits only what it has synced while its vote was for the announcing leader"
        );

        // Noted first, or the leader could be told that this has not happened.
        self.received.lock().note_committed(committed);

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
