//! Drives the [`ElectionTimer`]: tells Raft when it may campaign, and when to send heartbeats.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::Fuse;

use super::election_timer::{ElectionTimer, Role};
use super::shared::Shared;
use crate::consensus::raft::ServerState;
use crate::ids::MemberId;
use crate::io::peer::{Kind, Lane};
use crate::io::random::{Random, SystemRandom};
use crate::io::time::{Instant, sleep};

impl Shared {
    pub(super) async fn run_election_timer(self: Arc<Self>) {
        let mut timer = ElectionTimer::new(self.config.timing);
        let mut changes = self.raft.changes();
        let mut suspicion = std::pin::pin!(Fuse::terminated());
        let (mut known, mut woke, mut is_beat) = (None, Instant::now(), false);
        loop {
            let (was_due, width) = (timer.is_due(), timer.width());
            // The next heartbeat ends this sleep, so that an idle follower wakes up once for both.
            let step = if std::mem::take(&mut is_beat) { timer.step() * 3 / 2 } else { timer.step() };
            if known.is_some() {
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => return,
                    () = sleep(step) => {}
                    () = self.contact.heartbeat.notified() => is_beat = true,
                    changed = changes.changed() => if changed.is_err() { return },
                    Some(length) = &mut suspicion => timer.hiccup(length),
                }
            }
            let (raft, now) = (self.raft.state(), Instant::now());
            let role = self.role(&raft);
            let heard = match role {
                Role::Leader => self.last_acknowledged(&raft).unwrap_or(now),
                Role::Follower | Role::Undecided => self.last_heard(),
            };
            let has_changed = known.replace((raft.vote, role)) != Some((raft.vote, role));
            // The first message of another leader says nothing about the silence of this one.
            let heard_ago = if has_changed { Duration::MAX } else { now.saturating_duration_since(heard) };
            timer.advance(step, now - std::mem::replace(&mut woke, now), heard_ago);
            if has_changed {
                timer.restart(role, SystemRandom.fraction());
            }
            if role == Role::Follower && timer.is_due() && !was_due {
                suspicion.set(self.silence_of(raft.vote.leader_id.node_id, timer.silence(), timer.hiccup_max()).fuse());
            }
            self.raft.allow_elections(timer.is_due());
            self.raft.allow_heartbeats(timer.may_send_heartbeats());
            if role == Role::Leader
                && timer.may_send_heartbeats()
                && raft.membership.membership().nodes().nth(1).is_some()
            {
                self.raft.send_heartbeat().await;
            }
            self.contact.note(timer.silence(), timer.width());
            if timer.width() != width {
                tracing::info!(factor = timer.width(), "adapted the election timeout to recent delays");
            }
        }
    }

    fn role(&self, raft: &ServerState) -> Role {
        match raft.leader {
            Some(leader) if leader == self.config.id => Role::Leader,
            _ if raft.vote.committed => Role::Follower,
            _ => Role::Undecided,
        }
    }

    /// How long `leader` turns out to have been silent; `None` if it is still silent after `longest`. It may have been
    /// replaced by then, in a needless election.
    async fn silence_of(&self, leader: MemberId, so_far: Duration, longest: Duration) -> Option<Duration> {
        let asked = Instant::now();
        let client = self.client(leader, Lane::Control).filter(|_| self.clients.connected().contains(&leader))?;
        client.call(Kind::Version, Bytes::new(), longest.saturating_sub(so_far)).await.ok()?;
        Some(so_far + asked.elapsed())
    }
}
