//! Drives the [`ElectionTimer`]: tells Raft when to campaign and when to send heartbeats, and when
//! not to vote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::Fuse;

use super::congestion;
use super::election_timer::{ElectionTimer, Role};
use super::idle::Idle;
use super::leadership::Contact;
use super::replica::Replica;
use super::rollback::Rollback;
use crate::consensus::raft::{RaftError, ServerState};
use crate::consensus::types::{VoteRequest, VoteResponse};
use crate::ids::MemberId;
use crate::io::random::{Random, SystemRandom};
use crate::io::time::{Instant, sleep};
use crate::transport::{Kind, Lane};

pub(super) struct Elections {
    replica: Arc<Replica>,
    contact: Arc<Contact>,
    rollback: Arc<Rollback>,
    /// A candidate with a longer log was refused, for its older term.
    saw_longer_log: AtomicBool,
}

impl Elections {
    pub(super) fn new(
        replica: &Arc<Replica>,
        contact: &Arc<Contact>,
        rollback: &Arc<Rollback>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            contact: contact.clone(),
            rollback: rollback.clone(),
            saw_longer_log: AtomicBool::new(false),
        }
    }

    pub(super) async fn run_timer(&self) {
        let mut timer = ElectionTimer::new(self.replica.config.timing);
        let mut idle = Idle::new(self.replica.config.timing);
        let mut changes = self.replica.raft.changes();
        let mut suspicion = std::pin::pin!(Fuse::terminated());
        let mut known = None;
        let mut woke = Instant::now();
        let mut is_beat = false;
        // When the leader was last heard before the silence that `suspicion` measures.
        let mut suspected = None;

        loop {
            let width = timer.width();
            let step = if std::mem::take(&mut is_beat) {
                timer.step_after_heartbeat()
            } else {
                timer.step()
            };
            // The first round does not wait: it only learns the role.
            if known.is_some() {
                tokio::select! {
                    biased;
                    () = self.replica.stop.cancelled() => return,
                    () = sleep(step) => {}
                    () = self.contact.heartbeat.notified() => is_beat = true,
                    changed = changes.changed() => if changed.is_err() { return },
                    Some(length) = &mut suspicion => timer.hiccup(length),
                }
            }

            let (raft, now) = (self.replica.raft.state(), Instant::now());
            let role = self.role(&raft);
            let leader = raft.vote.leader_id.node_id;
            let heard = self.last_contact(role, &raft).unwrap_or(now);
            let round_trip = self.round_trip(role, leader);
            timer.set_round_trip(round_trip);

            let has_changed = known.replace((raft.vote, role)) != Some((raft.vote, role));
            // The first message of another leader says nothing about the silence of this one.
            let heard_ago = if has_changed {
                Duration::MAX
            } else {
                now.saturating_duration_since(heard)
            };
            let elapsed = now - std::mem::replace(&mut woke, now);
            timer.advance(step, elapsed, heard_ago);

            if has_changed {
                timer.restart(role, SystemRandom.fraction());
                idle.restart();
            } else if is_beat || role == Role::Leader {
                idle.beat(self.replica.raft.committed(), elapsed);
            }
            timer.set_slack(idle.slack(role));

            // A leader that has yielded for its links has the longest log, and would win again.
            let is_unfit = has_changed && self.replica.links.are_mostly_degraded();
            if self.saw_longer_log.swap(false, Ordering::Relaxed) || is_unfit {
                timer.defer_campaign();
            }

            if timer.is_due() {
                // Once per silence, find out whether the leader is only slow.
                if role == Role::Follower
                    && suspected.replace((raft.vote, heard)) != Some((raft.vote, heard))
                {
                    let so_far = timer
                        .silence()
                        .saturating_sub(timer.allowance() + round_trip);
                    suspicion.set(self.silence_of(leader, so_far, timer.hiccup_max()).fuse());
                }

                if self.campaign(&mut timer).await.is_err() {
                    return;
                }
            }

            let has_sent = self.send_heartbeat(&timer, role, &raft).await;
            if has_sent || is_beat {
                self.contact.beat.notify_waiters();
            }

            self.contact
                .note(timer.silence(), timer.width(), timer.allowance());
            if timer.width() != width {
                tracing::info!(
                    factor = timer.width(),
                    "adapted the election timeout to recent delays"
                );
            }
        }
    }

    /// When a leader was last acknowledged by a quorum, or another member last heard a leader.
    fn last_contact(&self, role: Role, raft: &ServerState) -> Option<Instant> {
        match role {
            Role::Leader => self.contact.last_acknowledged(raft),
            Role::Follower | Role::Undecided => Some(self.contact.last_heard()),
        }
    }

    /// The distance for which the election timeout has to allow.
    fn round_trip(&self, role: Role, leader: MemberId) -> Duration {
        match role {
            Role::Follower => self.replica.links.round_trip(leader),
            Role::Leader | Role::Undecided => self.replica.links.farthest(),
        }
    }

    async fn campaign(&self, timer: &mut ElectionTimer) -> Result<(), RaftError> {
        let pre_vote = self.replica.config.tuning.pre_vote;
        self.replica.raft.campaign(pre_vote).await?;
        timer.campaigned(self.replica.links.farthest(), SystemRandom.fraction());
        Ok(())
    }

    /// Sends a heartbeat if this member leads others and the timer allows it. Returns whether it
    /// has.
    async fn send_heartbeat(&self, timer: &ElectionTimer, role: Role, raft: &ServerState) -> bool {
        let is_allowed = timer.may_send_heartbeats();
        self.replica.raft.allow_heartbeats(is_allowed);

        let has_peers = raft.membership.membership().nodes().nth(1).is_some();
        let is_due = is_allowed && role == Role::Leader && has_peers;
        if is_due {
            self.replica.raft.send_heartbeat().await;
        }
        is_due
    }

    /// Answers a candidate. A member that is in contact with a leader votes for no other, so that
    /// one that is cut off from that leader cannot depose it.
    pub(super) async fn answer_candidate(
        &self,
        kind: Kind,
        request: VoteRequest,
    ) -> Result<VoteResponse, RaftError> {
        let raft = self.replica.raft.state();
        let leader = raft.vote.leader_id.node_id;
        let heard = match self.role(&raft) {
            Role::Leader => self.contact.last_acknowledged(&raft),
            Role::Follower if congestion::is_confirmed(&self.replica, leader) => None,
            Role::Follower => Some(self.contact.last_heard()),
            Role::Undecided => None,
        };
        // Not widened by hiccups: one wide member would delay every election.
        let lease = self.replica.config.timing.election_max + self.contact.allowance();
        // `started` stands for "never heard".
        let has_leader =
            heard.is_some_and(|heard| heard != self.replica.started && heard.elapsed() < lease);

        match kind {
            _ if has_leader && !request.leadership_transfer => Ok(self.replica.raft.refuse_vote()),
            _ if !self.rollback.may_elect(request.last_log_id) => {
                Ok(self.replica.raft.refuse_vote())
            }
            Kind::PreVote => self.replica.raft.handle_pre_vote(request).await,
            _ => {
                let candidates_log = request.last_log_id;
                let response = self.replica.raft.handle_vote(request).await?;
                if !response.vote_granted && candidates_log > response.last_log_id {
                    self.saw_longer_log.store(true, Ordering::Relaxed);
                }
                Ok(response)
            }
        }
    }

    fn role(&self, raft: &ServerState) -> Role {
        match raft.leader {
            Some(leader) if leader == self.replica.config.id => Role::Leader,
            _ if raft.vote.committed => Role::Follower,
            _ => Role::Undecided,
        }
    }

    /// How long `leader` turns out to have been silent; `None` if it is still silent after
    /// `longest`. It may have been replaced by then, in a needless election.
    async fn silence_of(
        &self,
        leader: MemberId,
        so_far: Duration,
        longest: Duration,
    ) -> Option<Duration> {
        let asked = Instant::now();
        let client = self.replica.client(leader, Lane::Control)?;
        if !self.replica.clients.connected().contains(&leader) {
            return None;
        }

        client
            .call(Kind::Version, Bytes::new(), longest.saturating_sub(so_far))
            .await
            .ok()?;
        Some(so_far + asked.elapsed())
    }
}
