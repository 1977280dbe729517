//! Tracks the leader, and reports none when it is out of contact.
//!
//! Raft reports the last elected leader until there is a new one. A partitioned follower would
//! report a stale leader forever, and a leader without a quorum would report itself. So a leader is
//! only reported while a follower has heard from it, or the leader from a quorum, within two
//! election timeouts.
//!
//! On a slow link, heartbeats wait behind the leader's own entries, or are dropped. So the parts of
//! an append count as contact too, and on the leader their receipts.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use super::Leadership;
use super::replica::Replica;
use crate::consensus::raft::ServerState;
use crate::consensus::types::Vote;
use crate::error::StoreError;
use crate::ids::{MemberId, Term};
use crate::io::time::{Instant, sleep, timeout};
use crate::limits::{AWAITED_ELECTIONS, SILENT_ELECTIONS};
use crate::transport::Lane;

/// The last message from the current leader.
pub(super) struct Contact {
    replica: Arc<Replica>,
    /// Milliseconds from the member's start to the message.
    heard: AtomicU64,
    resumed: Notify,
    /// Wakes the election timer while the thread is awake anyway.
    pub(super) heartbeat: Notify,
    /// The election timer has sent or received a heartbeat, with which probes may leave.
    pub(super) beat: Notify,
    /// What the election timer knows; times in milliseconds.
    silence: AtomicU64,
    width: AtomicU32,
    allowance: AtomicU64,
}

impl Contact {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            heard: AtomicU64::new(0),
            resumed: Notify::new(),
            heartbeat: Notify::new(),
            beat: Notify::new(),
            silence: AtomicU64::new(0),
            width: AtomicU32::new(0),
            allowance: AtomicU64::new(0),
        }
    }

    pub(super) fn note(&self, silence: Duration, width: u32, allowance: Duration) {
        self.silence.store(millis(silence), Ordering::Relaxed);
        self.width.store(width, Ordering::Relaxed);
        self.allowance.store(millis(allowance), Ordering::Relaxed);
    }

    /// What timeouts add for distance and for an idle leader.
    pub(super) fn allowance(&self) -> Duration {
        Duration::from_millis(self.allowance.load(Ordering::Relaxed))
    }

    fn silence(&self) -> Duration {
        Duration::from_millis(self.silence.load(Ordering::Relaxed))
    }

    pub(super) fn width(&self) -> u32 {
        self.width.load(Ordering::Relaxed).max(1)
    }

    /// Records a message from the leader elected with `vote`, unless Raft is going to reject it.
    pub(super) fn heard_from(&self, vote: &Vote) {
        if *vote < self.replica.raft.vote() {
            return;
        }

        self.heard
            .store(millis(self.replica.started.elapsed()), Ordering::Relaxed);
        if self.replica.leadership.borrow().leader.is_none() {
            self.resumed.notify_one();
        }
    }

    /// Records a part of an append, whose vote is not known yet.
    pub(super) fn heard_part_from(&self, member: MemberId) {
        let vote = self.replica.raft.vote();
        if vote.committed && vote.leader_id.node_id == member {
            self.heard_from(&vote);
        }
    }

    pub(super) fn last_heard(&self) -> Instant {
        self.replica.started + Duration::from_millis(self.heard.load(Ordering::Relaxed))
    }

    /// When a quorum last acknowledged this leader; `None` if it is the only voter.
    pub(super) fn last_acknowledged(&self, raft: &ServerState) -> Option<Instant> {
        if raft.membership.voter_ids().eq([self.replica.config.id]) {
            return None;
        }
        let ago = self.replica.raft.quorum_silent_for();
        let answered = ago.and_then(|ago| Instant::now().checked_sub(ago));
        let acknowledged = answered.max(self.last_receipts_of_quorum(raft));
        Some(acknowledged.unwrap_or(self.replica.started))
    }

    fn last_receipts_of_quorum(&self, raft: &ServerState) -> Option<Instant> {
        let last_receipt = |voter| {
            if voter == self.replica.config.id {
                return Some(Instant::now());
            }
            let appends = self.replica.clients.open_connection(voter, Lane::Append)?;
            appends.last_receipt()
        };

        let mut times: Vec<_> = raft.membership.voter_ids().map(last_receipt).collect();
        times.sort_unstable_by_key(|time| Reverse(*time));
        *times.get(times.len() / 2)?
    }

    /// The longest election timeout, as widened by recent hiccups and by distance.
    fn election_timeout(&self) -> Duration {
        self.width() * self.replica.config.timing.election_max + self.allowance()
    }

    /// Raft's leader, unless contact to it is lost, and how long that takes at least. `since` is
    /// when it was elected.
    fn current_leadership(&self, raft: &ServerState, since: Instant) -> (Leadership, Duration) {
        let term = Term(raft.vote.leader_id.term);
        let is_self = raft.leader == Some(self.replica.config.id);
        let silence = if is_self {
            // Time in which a leader did not run counts: it may have been replaced meanwhile.
            self.last_acknowledged(raft)
                .map_or(Duration::ZERO, |heard| heard.max(since).elapsed())
        } else {
            // On a follower it does not: the heartbeats may be waiting in its socket.
            self.last_heard().max(since).elapsed().min(self.silence())
        };

        match (SILENT_ELECTIONS * self.election_timeout()).checked_sub(silence) {
            Some(left) => (
                Leadership {
                    leader: raft.leader,
                    term,
                    is_self,
                },
                left,
            ),
            None => (
                Leadership {
                    leader: None,
                    term,
                    is_self: false,
                },
                Duration::ZERO,
            ),
        }
    }

    pub(super) async fn await_leader(&self) -> Result<(), StoreError> {
        let mut leadership = self.replica.leadership.clone();
        let known = leadership.wait_for(|now| now.leader.is_some());
        match timeout(AWAITED_ELECTIONS * self.election_timeout(), known).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(StoreError::Stopped),
            Err(_) => Err(StoreError::NoLeader),
        }
    }

    /// Publishes [`Leadership`], and aborts the process if Raft fails.
    pub(super) async fn follow(&self, leading: watch::Sender<Leadership>) {
        let mut changes = self.replica.raft.changes();
        let mut elected = None;
        let mut since = Instant::now();
        loop {
            let (now, left) = {
                let raft = self.replica.raft.state();
                let current = Some((raft.leader, raft.vote));
                if elected != current {
                    elected = current;
                    since = Instant::now();
                }
                self.current_leadership(&raft, since)
            };

            leading.send_if_modified(|known| {
                let changed = *known != now;
                if changed && known.leader != now.leader {
                    self.log_leader(now);
                    if now.leader.is_some() {
                        self.replica.connect_to_all();
                    }
                }
                *known = now;
                changed
            });

            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                changed = changes.changed() => if changed.is_err() { break },
                // Raft reports no change when contact is lost, so a timer has to notice.
                () = sleep(left.max(self.replica.config.timing.election_min)) => {}
                () = self.resumed.notified() => {}
            }
        }

        if !self.replica.is_stopping() {
            let reason = self
                .replica
                .raft
                .failure()
                .unwrap_or_else(|| "its task ended".to_owned());
            crate::io::abort(&format!("raft failed: {reason}; stopping the process"));
        }
    }

    fn log_leader(&self, now: Leadership) {
        match now.leader {
            Some(leader) => {
                self.replica.metrics.server.leader_changes.inc();
                tracing::info!(%leader, term = %now.term, is_self = now.is_self, "found a leader")
            }
            None => tracing::info!(term = %now.term, "lost the leader"),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
