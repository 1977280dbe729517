//! Recovers a member whose disk is older than what it has promised, as after the restore of a
//! virtual machine's snapshot.
//!
//! Such a member has forgotten votes and entries that a quorum may rest on. It cannot tell, but its
//! peers remember its last [`Promise`], and hand it back in their reports. So after a start, it
//! takes no message of Raft from a peer before that peer's report. If it has been rolled back, it
//! recovers much like a replica of Viewstamped Replication:
//!
//! 1. It takes no part until *all* other voters have reported. Whatever counted on it is known to
//!    one of them, since a quorum has a second member.
//! 2. It adopts their highest vote, and so follows no leader that it has helped to depose.
//! 3. Their longest log is its *floor*. It helps to elect no shorter one, its own included, until
//!    it has synced that much itself.
//!
//! A file in `member/` marks the recovery, so that a restart does not end it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::MemberConfig;
use super::lost_log::{LostLog, file, present, remove_marker};
use super::replica::Replica;
use super::report::{Details, Position, Promise};
use crate::codec;
use crate::consensus::types::{LeaderId, LogId, Vote, VoteRequest, entry_id, log_id};
use crate::ids::MemberId;
use crate::io::disk::disk;
use crate::io::offload::blocking;
use crate::io::time::{Instant, sleep, timeout};
use crate::limits::{PEER_PROBE_INTERVAL, ROLLBACK_REMINDER};
use crate::transport::ANY_MEMBER;

const MARKER: &str = "rolled-back";

pub(super) struct Rollback {
    replica: Arc<Replica>,
    lost_log: Arc<LostLog>,
    /// Whether the member has started without a log, which is the business of `lost_log`.
    is_new: bool,
    state: Mutex<State>,
    reported: Notify,
    detected: Notify,
}

struct State {
    stage: Stage,
    /// The members that have reported. One of an older release has no position.
    positions: BTreeMap<MemberId, Option<Position>>,
    /// The promises that a recovery has dealt with. The others keep repeating them.
    settled: Promise,
    /// Another member has reached this process, so it is not a copy at some other address.
    is_called: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Intact,
    Polling,
    CatchingUp { floor: Option<LogId> },
}

/// The most that this member can have forgotten.
#[derive(Debug, PartialEq, Eq)]
struct Horizon {
    vote: Option<LeaderId>,
    last: Option<LogId>,
}

/// Whether an earlier process has left a recovery unfinished.
pub(super) async fn is_marked(config: &MemberConfig) -> io::Result<bool> {
    let marker = file(config, MARKER);
    Ok(blocking(move || present(disk().stat(&marker)))
        .await?
        .is_some())
}

impl Rollback {
    pub(super) fn new(replica: &Arc<Replica>, lost_log: &Arc<LostLog>, is_marked: bool) -> Self {
        let rollback = Self {
            replica: replica.clone(),
            lost_log: lost_log.clone(),
            is_new: replica.log.bounds().1.is_none(),
            state: Mutex::new(State {
                stage: if is_marked {
                    Stage::Polling
                } else {
                    Stage::Intact
                },
                positions: BTreeMap::new(),
                settled: Promise::default(),
                is_called: false,
            }),
            reported: Notify::new(),
            detected: Notify::new(),
        };
        rollback.gate_campaigns();
        rollback
    }

    pub(super) fn position(&self) -> Position {
        // From the log, because Raft's metrics lag. The vote is empty before the first election.
        let vote = codec::decode::<Vote>(&self.replica.log.vote()).ok();
        Position {
            vote: vote.map(|vote| vote.leader_id),
            last: self.last_log_id(),
            voters: self.replica.raft.state().membership.voter_ids().collect(),
        }
    }

    pub(super) fn promise(&self) -> Promise {
        let (term, synced) = self.replica.raft.synced();

        // A new leader may have replaced the synced entry with one that is not synced yet.
        let log = &self.replica.log;
        let synced = synced.as_ref().map(entry_id);
        let kept = synced.filter(|id| log.id_at(id.index).or(log.bounds().0) == Some(*id));

        let index = kept.map(|id| id.index).min(self.replica.raft.committed());
        Promise {
            term,
            index: index.unwrap_or(0),
        }
    }

    pub(super) fn note_call(&self) {
        self.state.lock().is_called = true;
        self.gate_campaigns();
    }

    pub(super) fn receive(&self, from: MemberId, details: Option<Details>) {
        if let Some(details) = &details
            && !self.lost_log.is_unconfirmed()
            && !planted!(RollbackTrusted)
        {
            self.compare(from, details.your_promise);
        }

        let position = details.map(|details| details.position);
        self.state.lock().positions.insert(from, position);
        self.gate_campaigns();
        self.reported.notify_waiters();
    }

    /// Whether Raft may handle messages of `member`.
    pub(super) fn admits(&self, member: MemberId) -> bool {
        let state = self.state.lock();
        state.stage != Stage::Polling && (self.is_new || state.positions.contains_key(&member))
    }

    /// [`Rollback::admits`], after a wait for the report that is usually under way.
    pub(super) async fn admits_soon(&self, member: MemberId) -> bool {
        let admitted = async {
            while !self.admits(member) {
                self.reported.notified().await;
            }
        };
        timeout(PEER_PROBE_INTERVAL, admitted).await.is_ok()
    }

    /// Whether a candidate whose log ends at `last` has all that this member may have forgotten.
    pub(super) fn may_elect(&self, last: Option<LogId>) -> bool {
        match self.state.lock().stage {
            Stage::Intact => true,
            Stage::Polling => false,
            Stage::CatchingUp { floor } => last >= floor,
        }
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.state.lock().stage != Stage::Intact
    }

    pub(super) async fn run(&self) {
        let recoveries = async {
            loop {
                while !self.is_recovering() {
                    self.detected.notified().await;
                }
                if let Err(error) = self.recover().await {
                    tracing::warn!(%error, "cannot recover from the rollback yet, retrying");
                    sleep(PEER_PROBE_INTERVAL).await;
                }
            }
        };
        self.replica.stop.run_until_cancelled(recoveries).await;
    }

    fn compare(&self, witness: MemberId, promised: Promise) {
        let position = self.position();
        // A snapshot is installed before the log moves on to it.
        let applied = self.replica.progress.borrow().next.saturating_sub(1);
        let held = Promise {
            term: position.vote.map_or(0, |vote| vote.term),
            index: position.last.map_or(0, |last| last.index).max(applied),
        };

        let mut state = self.state.lock();
        if held.join(state.settled).covers(promised) {
            return;
        }
        state.settled = state.settled.join(promised);

        if state.stage == Stage::Intact {
            tracing::error!(
                %witness, ?promised, ?held,
                "this member's disk was rolled back: it does not vote until it has caught up"
            );
            state.stage = Stage::Polling;
            // A snapshot with the machine's memory has brought old reports back too.
            state.positions.clear();
            self.detected.notify_one();
        }
    }

    async fn recover(&self) -> io::Result<()> {
        let path = file(&self.replica.config, MARKER);
        blocking(move || disk().replace(&path, b"")).await?;

        let horizon = self.poll_voters().await;

        // A campaign that nobody has joined leaves a promised term above all votes. Without that
        // term, each later start would look like another rollback.
        let promised = LeaderId {
            term: self.state.lock().settled.term,
            node_id: ANY_MEMBER,
        };
        if let Some(vote) = horizon.vote {
            let LeaderId { term, node_id } = vote.max(promised);

            // The answer goes to nobody, so this elects nobody. It is refused only if this member
            // has a higher vote already.
            let request = VoteRequest::new(
                Vote::new(term, node_id),
                horizon.last.max(self.last_log_id()),
            );
            let adopted = self.replica.raft.handle_vote(request).await;
            adopted.map_err(io::Error::other)?;
        }

        let mut floor = horizon.last;
        while self.replica.raft.synced().1 < floor {
            self.enter(Stage::CatchingUp { floor });
            sleep(PEER_PROBE_INTERVAL).await;

            // The longest log may lose an end that was never synced. Each horizon is a safe one.
            if let Ok(horizon) = self.horizon() {
                floor = floor.min(horizon.last);
            }
        }

        remove_marker(&self.replica.config, MARKER).await?;
        self.enter(Stage::Intact);
        tracing::info!("recovered from the rollback: this member votes again");
        Ok(())
    }

    async fn poll_voters(&self) -> Horizon {
        let mut reminded = Instant::now();
        loop {
            match self.horizon() {
                Ok(horizon) => return horizon,
                Err(missing) if reminded.elapsed() >= ROLLBACK_REMINDER => {
                    let missing: Vec<String> = missing.iter().map(MemberId::to_string).collect();
                    tracing::warn!(
                        members = missing.join(","),
                        "waiting for members that may hold writes which the rollback has undone here: start or upgrade \
                         them. If they are lost, remove them, or without a quorum recover the cluster from a member \
                         that was not rolled back"
                    );
                    reminded = Instant::now();
                }
                Err(_) => {}
            }
            sleep(PEER_PROBE_INTERVAL).await;
        }
    }

    fn horizon(&self) -> Result<Horizon, BTreeSet<MemberId>> {
        horizon(
            self.replica.config.id,
            &self.position(),
            &self.state.lock().positions,
        )
    }

    fn enter(&self, stage: Stage) {
        self.state.lock().stage = stage;
        self.gate_campaigns();
        self.reported.notify_waiters();
    }

    fn gate_campaigns(&self) {
        let is_checked = {
            let state = self.state.lock();
            self.is_new || (state.is_called && !state.positions.is_empty())
        };
        let is_allowed = is_checked && self.may_elect(self.last_log_id());
        self.replica.raft.allow_campaigns(is_allowed);
    }

    fn last_log_id(&self) -> Option<LogId> {
        self.replica.log.bounds().1.map(log_id)
    }
}

/// Fails with the voters that have yet to report.
fn horizon(
    me: MemberId,
    own: &Position,
    others: &BTreeMap<MemberId, Option<Position>>,
) -> Result<Horizon, BTreeSet<MemberId>> {
    // This member may have forgotten changes of the membership too. If it is the only voter, it has
    // been forced to be.
    let newest = others.values().flatten().max_by_key(|other| other.last);
    let voters = match newest {
        Some(newest) if newest.last > own.last && own.voters.iter().ne([&me]) => &newest.voters,
        _ => &own.voters,
    };

    let mut horizon = Horizon {
        vote: None,
        last: None,
    };
    let mut missing = BTreeSet::new();
    for voter in voters.iter().filter(|voter| **voter != me) {
        if let Some(Some(position)) = others.get(voter) {
            horizon.vote = horizon.vote.max(position.vote);
            horizon.last = horizon.last.max(position.last);
        } else {
            missing.insert(*voter);
        }
    }

    if missing.is_empty() {
        Ok(horizon)
    } else {
        Err(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64, voters: &[u64]) -> Position {
        let leader = |term| LeaderId {
            term,
            node_id: MemberId(2),
        };
        Position {
            vote: Some(leader(term)),
            last: Some(LogId::new(leader(1), index)),
            voters: voters.iter().copied().map(MemberId).collect(),
        }
    }

    /// For member 1: the term and the index, or the members that are missing.
    fn horizon_of(
        own: &Position,
        others: &[(u64, Option<Position>)],
    ) -> Result<Option<(u64, u64)>, Vec<u64>> {
        let others = others
            .iter()
            .map(|(id, position)| (MemberId(*id), position.clone()))
            .collect();
        match horizon(MemberId(1), own, &others) {
            Ok(found) => Ok(found
                .vote
                .zip(found.last)
                .map(|(vote, last)| (vote.term, last.index))),
            Err(missing) => Err(missing.iter().map(|id| id.0).collect()),
        }
    }

    #[test]
    fn the_horizon_is_the_highest_vote_and_the_longest_log_of_all_other_voters() {
        let own = at(1, 5, &[1, 2, 3]);
        let second = (2, Some(at(1, 20, &[1, 2, 3])));
        let third = (3, Some(at(4, 10, &[1, 2, 3])));

        assert_eq!(
            horizon_of(&own, &[second.clone(), third]),
            Ok(Some((4, 20)))
        );
        assert_eq!(horizon_of(&own, &[second, (3, None)]), Err(vec![3]));
        assert_eq!(horizon_of(&own, &[]), Err(vec![2, 3]));
    }

    #[test]
    fn the_longest_log_says_who_the_voters_are_unless_a_new_cluster_was_forced() {
        let others = [(2, Some(at(1, 20, &[1, 2, 4])))];

        assert_eq!(horizon_of(&at(1, 5, &[1, 2, 3]), &others), Err(vec![4]));
        assert_eq!(horizon_of(&at(1, 5, &[1]), &others), Ok(None));
    }
}
