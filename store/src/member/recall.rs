//! Finds out what became of forwarded proposals whose connection to the leader has broken.
//!
//! The leader may have appended such a proposal, may never get it, or may still read it from the
//! old socket. A *recall* ends the doubt without a change of leader:
//!
//! 1. The follower names its newest request number. The leader refuses all up to it from now on.
//! 2. The leader answers once Raft has applied or discarded the proposals that it had admitted.
//! 3. The follower passes a read barrier. A proposal that it has not applied by then is lost.
//!
//! An entry that the leader has discarded may still commit under a successor. But then the barrier
//! is that successor's, and covers all of the old term that will ever commit.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::read_index::Reads;
use super::refusal::{Handled, Refusal};
use super::replica::{Leader, Replica};
use super::single_flight::SingleFlight;
use crate::cluster::versions::PROTOCOL_RECALL;
use crate::codec;
use crate::consensus::requests::{Origin, Requests};
use crate::consensus::types::LeaderId;
use crate::ids::MemberId;
use crate::io::time::{sleep, timeout};
use crate::limits::{LEADER_RETRY_PAUSE, READ_INDEX_TIMEOUT};
use crate::transport::{Kind, Lane};

/// How many numbers below its own a recall covers. Each run of a member counts from a random
/// number, so the window tells its requests from those of other runs.
const WINDOW: u64 = 1 << 40;

/// The body of [`Kind::Recall`].
#[derive(Serialize, Deserialize)]
struct Recall {
    term: u64,
    /// The caller's newest request number.
    newest: u64,
}

pub(super) struct Recalls {
    replica: Arc<Replica>,
    requests: Arc<Requests>,
    reads: Arc<Reads>,
    /// One call serves all proposals of a connection.
    calls: Arc<SingleFlight<Option<LeaderId>, LeaderId>>,
    forwarded: Mutex<Forwarded>,
}

impl Recalls {
    pub(super) fn new(
        replica: &Arc<Replica>,
        requests: &Arc<Requests>,
        reads: &Arc<Reads>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            requests: requests.clone(),
            reads: reads.clone(),
            calls: Arc::default(),
            forwarded: Mutex::default(),
        }
    }

    /// Returns once every proposal that was forwarded to `leader` is applied here or lost. It never
    /// returns if that leadership has ended, or the leader's release knows no recall.
    pub(super) async fn recall(self: &Arc<Self>, leader: LeaderId) {
        let doubted = [leader];
        loop {
            let this = self.clone();
            let call = move |doubted| this.clone().call_leader(doubted);
            let shared = self.calls.run_with(&self.replica.tasks, &doubted, call);
            let answered_by = shared.await.and_then(|(leader, _)| leader);

            if answered_by == Some(leader)
                && (planted!(RecallWithoutBarrier) || self.reads.barrier().await.is_ok())
            {
                return;
            }
            sleep(LEADER_RETRY_PAUSE).await;
        }
    }

    /// Recalls all requests so far from the current leader, and returns it if it has answered.
    async fn call_leader(self: Arc<Self>, doubted: Vec<LeaderId>) -> Option<LeaderId> {
        // A recall from a successor would only void the retries that are on their way to it.
        let is_doubted = |leader: &Leader| !leader.is_self && doubted.contains(&leader.id);
        let leader = self.replica.leader().filter(is_doubted)?;
        let client = self.replica.client(leader.member, Lane::Control)?;
        let recall = Recall {
            term: leader.id.term,
            newest: self.requests.newest(),
        };

        let call = async {
            let connection = client.ordered().await.ok()?;
            if !connection.speaks(PROTOCOL_RECALL) {
                return None;
            }
            let call = connection.call(Kind::Recall, codec::encode(&recall).into());
            call.ok()?.await.ok()
        };

        let limit = self.replica.links.stretch(READ_INDEX_TIMEOUT);
        let answer = timeout(limit, call).await.ok().flatten();
        answer.map(|_| leader.id)
    }

    /// Lets a forwarded proposal pass, unless it is recalled. Recalls wait until the token is
    /// dropped.
    pub(super) fn admit(&self, origin: Origin) -> Option<TaskTrackerToken> {
        self.forwarded.lock().admit(origin)
    }

    pub(super) async fn handle_recall(&self, from: MemberId, body: &[u8]) -> Handled {
        let Recall { term, newest } = codec::decode(body)?;
        let leads = |leader: Leader| leader.is_self && leader.id.term == term;
        if !self.replica.leader().is_some_and(leads) {
            return Err(Refusal::NotLeader);
        }

        let newest = Origin {
            member: from,
            number: newest,
        };
        let in_flight = self.forwarded.lock().recall(term, newest);
        for proposals in in_flight {
            proposals.wait().await;
        }
        Ok(Bytes::new())
    }
}

/// What a leader remembers of forwarded proposals.
#[derive(Default)]
struct Forwarded {
    /// The term of the recalls. Raft itself rejects the proposals for earlier ones.
    term: u64,
    /// The newest recalled request of each run of a follower.
    recalled: Vec<Origin>,
    /// The proposals in flight that were admitted since the last recall, and those from before.
    current: TaskTracker,
    earlier: Vec<TaskTracker>,
}

impl Forwarded {
    fn admit(&self, origin: Origin) -> Option<TaskTrackerToken> {
        let is_void = self.is_recalled(origin) && !planted!(RecalledWriteAdmitted);
        (!is_void).then(|| self.current.token())
    }

    fn is_recalled(&self, origin: Origin) -> bool {
        self.recalled.iter().any(|newest| covers(*newest, origin))
    }

    /// Returns the proposals for which the answer must wait.
    fn recall(&mut self, term: u64, newest: Origin) -> Vec<TaskTracker> {
        if term > self.term {
            self.term = term;
            self.recalled.clear();
        }

        // Recalls may overtake each other.
        if !self.is_recalled(newest) {
            self.recalled.retain(|older| !covers(newest, *older));
            self.recalled.push(newest);
        }

        self.current.close();
        self.earlier.push(std::mem::take(&mut self.current));
        self.earlier.retain(|proposals| !proposals.is_empty());
        self.earlier.clone()
    }
}

/// Request numbers wrap around.
fn covers(newest: Origin, request: Origin) -> bool {
    newest.member == request.member && newest.number.wrapping_sub(request.number) < WINDOW
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(member: u64, number: u64) -> Origin {
        Origin {
            member: MemberId(member),
            number,
        }
    }

    #[test]
    fn a_recall_voids_only_earlier_requests_of_the_same_run() {
        let mut forwarded = Forwarded::default();
        forwarded.recall(1, request(1, 1));

        let admits = |origin| forwarded.admit(origin).is_some();
        assert!(!admits(request(1, 1)) && !admits(request(1, u64::MAX)));
        assert!(admits(request(1, 2)) && admits(request(2, 1)) && admits(request(1, 1 << 63)));
    }

    #[test]
    fn a_late_recall_or_one_of_another_run_revives_no_request() {
        let mut forwarded = Forwarded::default();
        for newest in [10, 20, 15, 1 << 63] {
            forwarded.recall(1, request(1, newest));
        }

        assert!(forwarded.admit(request(1, 20)).is_none());
        assert_eq!(forwarded.recalled, [request(1, 20), request(1, 1 << 63)]);
    }

    #[test]
    fn every_recall_waits_for_all_proposals_before_it_and_for_no_later_one() {
        let mut forwarded = Forwarded::default();
        let before = forwarded.admit(request(1, 1));
        forwarded.recall(1, request(1, 1));
        let awaited = forwarded.recall(1, request(1, 1));
        let _after = forwarded.admit(request(1, 2));

        let is_over = || awaited.iter().all(TaskTracker::is_empty);
        assert!(!is_over());
        drop(before);
        assert!(is_over());
    }

    #[test]
    fn the_bytes_of_a_recall_never_change() {
        codec::pinned(&Recall { term: 7, newest: 9 }, &[7, 9]);
    }
}
