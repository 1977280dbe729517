//! Orders the writes that compete for a quota, addresses or hosts, within this server and between
//! servers.
//!
//! Such writes share a fence key in the store, and each touches it. They commit in rounds:
//!
//! ```text
//! leader     catch up with the store ─ decide ─ commit, unless the fence was touched; it now holds the round's token
//! follower   waits ──────────────────────────────────────────── decide ─ commit, if the fence still holds the token
//! follower   waits ───────────────────────────────────────────── decide ─ commit, if the fence still holds the token
//! ```
//!
//! Followers are the writes that were waiting when the leader began to catch up. They decide one by
//! one, on the cache and on what the round has given away, and then commit concurrently. A write of
//! another server, of any release, replaces the token, so they fail and decide again. The next
//! leader waits until the round has ended.

#![allow(clippy::disallowed_methods)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kinds::admission::resource_quota::Usage;
use kontiki_kinds::catalog::{Claim, Claims};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::time::Instant;

use crate::apiserver::watch_cache::WatchCache;
use crate::{clock, limits};

#[derive(Debug)]
pub(super) struct Fences(Box<[Fence]>);

#[derive(Debug)]
pub(super) struct Fence {
    pub key: Bytes,
    tickets: AtomicU64,
    /// First come, first served.
    queue: Mutex<Queue>,
    /// Followers share it until their transactions have ended.
    in_flight: RwLock<()>,
}

#[derive(Debug, Default)]
struct Queue {
    round: Option<Round>,
    /// Rounds with followers since the last pause.
    shared_rounds: u32,
}

#[derive(Debug)]
pub(super) struct Round {
    pub token: Bytes,
    pub reserved: Reserved,
    /// The cache that has caught up. Other kinds may share the fence.
    cache: Weak<WatchCache>,
    /// Writes with a lower ticket had arrived before it did.
    tickets_end: u64,
    begun: Instant,
    /// How long the leader took to commit.
    took: Duration,
    has_followers: bool,
}

/// What the writes of a round have been given. The cache may or may not show them yet.
#[derive(Debug, Default)]
pub(super) struct Reserved {
    pub claims: Claims,
    /// The usage of each write, with its namespace.
    usage: Vec<(String, Usage)>,
}

impl Reserved {
    pub(super) fn add(&mut self, namespace: &str, claims: Vec<Claim>, usage: Usage) {
        // Not by the object's name: of two writes to one object, either may win.
        self.claims.set(&format!("#{}", self.usage.len()), claims);
        self.usage.push((namespace.to_owned(), usage));
    }

    pub(super) fn usage<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Usage> {
        self.usage
            .iter()
            .filter(move |(other, _)| other == namespace)
            .map(|(_, usage)| usage)
    }
}

/// The exclusive right to decide.
pub(super) struct Turn<'a> {
    fence: &'a Fence,
    queue: MutexGuard<'a, Queue>,
    ticket: u64,
}

impl Default for Fences {
    fn default() -> Self {
        let fence = |number| Fence {
            key: format!("/kontiki/fences/{number}").into(),
            tickets: AtomicU64::new(0),
            queue: Mutex::default(),
            in_flight: RwLock::default(),
        };
        Self((0..=u8::MAX).map(fence).collect())
    }
}

impl Fences {
    /// Scopes are hashed, so deleted namespaces leave no keys behind. All releases must choose the
    /// same fence.
    pub(super) fn of(&self, storage_prefix: &str, namespace: &str) -> &Fence {
        &self.0[usize::from(Sha256::digest(format!("{storage_prefix}/{namespace}"))[0])]
    }
}

impl Fence {
    pub(super) async fn enter(&self) -> Turn<'_> {
        let ticket = self.tickets.fetch_add(1, Ordering::SeqCst);
        Turn {
            fence: self,
            queue: self.queue.lock().await,
            ticket,
        }
    }
}

impl<'a> Turn<'a> {
    /// The round that this write may follow.
    pub(super) fn round(&mut self, cache: &Arc<WatchCache>) -> Option<&mut Round> {
        let is_open = |round: &&mut Round| {
            self.ticket < round.tickets_end && round.cache.as_ptr() == Arc::as_ptr(cache)
        };
        self.queue.round.as_mut().filter(is_open)
    }

    /// Lets the next write decide. The round lasts until the result is dropped.
    pub(super) async fn follow(mut self) -> RwLockReadGuard<'a, ()> {
        if let Some(round) = &mut self.queue.round {
            round.has_followers = true;
        }
        self.fence.in_flight.read().await
    }

    /// Waits for the end of the last round, and prepares the next. The caller then lets the cache
    /// catch up.
    pub(super) async fn lead(&mut self, cache: &Arc<WatchCache>) -> Round {
        let last = self.queue.round.take();
        // Followers hold read locks, so this waits for their transactions.
        drop(self.fence.in_flight.write().await);

        if let Some(last) = last.filter(|last| last.has_followers) {
            self.queue.shared_rounds += 1;
            // Rounds touch the fence so often that a leader on another server might never find it
            // untouched.
            if self.queue.shared_rounds == limits::FENCE_ROUNDS_MAX {
                self.queue.shared_rounds = 0;
                let pause = (2 * last.took).min(limits::FENCE_PAUSE_MAX);
                tokio::time::sleep(pause).await;
            }
        }

        Round {
            token: clock::new_uid().into(),
            reserved: Reserved::default(),
            cache: Arc::downgrade(cache),
            tickets_end: self.fence.tickets.load(Ordering::SeqCst),
            begun: Instant::now(),
            took: Duration::ZERO,
            has_followers: false,
        }
    }

    /// The leader has committed, so others may follow.
    pub(super) fn open(&mut self, round: Round) {
        // Only if another write was waiting behind the leader.
        if round.tickets_end > self.ticket + 1 {
            self.queue.round = Some(Round {
                took: round.begun.elapsed(),
                ..round
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn writes_that_waited_for_a_leader_commit_together_and_later_ones_afterwards() {
        let (fences, cache, other_kind) = (
            Fences::default(),
            WatchCache::detached("", "nodes"),
            WatchCache::detached("", "pods"),
        );
        let fence = fences.of("minions", "");
        let mut leader = fence.enter().await;
        let (mut first, mut second, mut late) = (
            pin!(fence.enter()),
            pin!(fence.enter()),
            pin!(fence.enter()),
        );
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        let round = leader.lead(&cache).await;
        assert!(poll!(&mut late).is_pending());
        leader.open(round);
        drop(leader);

        let mut in_flight = Vec::new();
        for follower in [first, second] {
            let mut turn = follower.await;
            assert!(turn.round(&other_kind).is_none() && turn.round(&cache).is_some());
            in_flight.push(turn.follow().await);
        }
        let mut late = late.await;
        assert!(
            late.round(&cache).is_none(),
            "the cache may lack what was stored before it arrived"
        );
        let mut next = pin!(late.lead(&cache));
        assert!(poll!(&mut next).is_pending());
        in_flight.clear();
        assert!(poll!(&mut next).is_ready());
    }
}
