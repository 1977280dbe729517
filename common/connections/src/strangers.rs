//! The memory that a port spends on clients that have not authenticated.
//!
//! A few bytes on the wire can occupy a hundred times as much once they are decoded, and hyper
//! holds much of that before a service sees a request. So each connection has an [`Account`], which
//! is charged by wrappers around its socket and its service. When the accounts of a port exceed its
//! [`Budget`], strangers are neither read nor served until the most expensive of them have been
//! disconnected.
//!
//! A connection leaves the budget once its client has authenticated. The wrappers then cost one
//! atomic load each. [`usage`] has the estimates.

#![allow(clippy::disallowed_methods, reason = "reads the clock, and spawns")]

mod frames;
mod hpack;
mod io;
mod pacing;
mod service;
#[cfg(test)]
mod tests;
mod usage;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

pub use self::io::MeteredIo;
pub use self::service::{Answering, Inbound, MeteredService, Outbound};
use self::usage::Usage;
pub use self::usage::request_cost;
use crate::limits::{LINGER, STRANGER_AGE_MS_MAX, STRANGER_AGE_MS_MIN, VISITOR_BYTES_FREE};

/// An eviction frees this part of a budget, so that a flood does not sort all accounts each time.
const EVICTED_PART: usize = 8;

/// The memory of a port for strangers.
#[derive(Debug)]
pub struct Budget {
    bytes_max: usize,
    /// The sum of all accounts, including evicted ones whose memory is not freed yet.
    used: AtomicUsize,
    /// The value of `used` that starts the next eviction.
    threshold: AtomicUsize,
    evictions: AtomicU64,
    has_room: Notify,
    /// Has one permit: see [`pacing::Turn`].
    turns: Semaphore,
    accounts: Mutex<HashMap<u64, Weak<Account>>>,
    ids: AtomicU64,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            used: AtomicUsize::new(0),
            threshold: AtomicUsize::new(bytes_max),
            evictions: AtomicU64::new(0),
            has_room: Notify::new(),
            turns: Semaphore::new(1),
            accounts: Mutex::default(),
            ids: AtomicU64::new(0),
        })
    }

    /// The account of a new connection.
    pub fn account(self: &Arc<Self>) -> Arc<Account> {
        let account = Arc::new(Account {
            budget: self.clone(),
            id: self.ids.fetch_add(1, Ordering::Relaxed),
            opened: Instant::now(),
            is_visitor: AtomicBool::new(false),
            is_trusted: AtomicBool::new(false),
            usage: Mutex::default(),
            size: AtomicUsize::new(0),
            requests: AtomicU64::new(0),
            turns: Semaphore::new(1),
            evicted: CancellationToken::new(),
        });
        let weak = Arc::downgrade(&account);
        self.accounts.lock().insert(account.id, weak);
        account
    }

    fn is_exceeded(&self) -> bool {
        self.used.load(Ordering::SeqCst) > self.bytes_max
    }

    /// Completes when the budget is not exceeded.
    async fn room(self: Arc<Self>) {
        loop {
            // Before the check, so that no release in between is missed.
            let freed = self.has_room.notified();
            if !self.is_exceeded() {
                return;
            }

            let evictions = self.evictions.load(Ordering::SeqCst);
            let is_stuck = tokio::time::timeout(LINGER, freed).await.is_err()
                && self.evictions.load(Ordering::SeqCst) == evictions;
            if is_stuck {
                // Something still holds the memory of evicted connections, so others have to go.
                self.evict(&|_| self.used.load(Ordering::SeqCst));
            }
        }
    }

    /// Replaces the size of one account. Returns whether that calls for an eviction.
    fn resize(&self, before: usize, after: usize) -> bool {
        if after > before {
            let used = self.used.fetch_add(after - before, Ordering::SeqCst) + (after - before);
            // Only the caller that moves the threshold evicts.
            let raise =
                |threshold| (used > threshold).then_some(used + self.bytes_max / EVICTED_PART / 2);
            return self
                .threshold
                .try_update(Ordering::SeqCst, Ordering::SeqCst, raise)
                .is_ok();
        }

        let used = self.used.fetch_sub(before - after, Ordering::SeqCst);
        if used > self.bytes_max && used - (before - after) <= self.bytes_max {
            self.threshold.store(self.bytes_max, Ordering::SeqCst);
            self.has_room.notify_waiters();
        }
        false
    }

    /// Evicts until the others fit into the budget. `used` is given the sum of the accounts that
    /// have not been evicted.
    fn evict(&self, used: &dyn Fn(usize) -> usize) {
        self.evictions.fetch_add(1, Ordering::SeqCst);
        let mut accounts = self.candidates();
        let mut used = used(accounts.iter().map(|account| account.size()).sum());

        let now = Instant::now();
        accounts.sort_by_cached_key(|account| {
            let age_ms = now.saturating_duration_since(account.opened).as_millis();
            (Reverse(weight(account.size(), age_ms)), account.id)
        });

        let mut count = 0;
        for account in &accounts {
            if used <= self.bytes_max - self.bytes_max / EVICTED_PART {
                break;
            }
            used = used.saturating_sub(account.size());
            account.evicted.cancel();
            count += 1;
        }
        tracing::debug!(count, "disconnecting strangers that hold too much memory");
    }

    /// The caller drops them without the lock, which dropping an account takes.
    fn candidates(&self) -> Vec<Arc<Account>> {
        let mut accounts: Vec<Arc<Account>> = self
            .accounts
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        accounts.retain(|account| account.size() > 0 && !account.evicted.is_cancelled());
        accounts
    }
}

/// The heaviest connection is evicted first. A new one weighs less: a client that is about to
/// authenticate, perhaps with a large token, must outlast a flood of smaller ones.
fn weight(size: usize, age_ms: u128) -> u128 {
    size as u128 * age_ms.clamp(STRANGER_AGE_MS_MIN.into(), STRANGER_AGE_MS_MAX.into())
}

/// What one connection is charged. [`MeteredService`] puts it into a stranger's requests, as an
/// extension.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    id: u64,
    opened: Instant,
    is_visitor: AtomicBool,
    is_trusted: AtomicBool,
    usage: Mutex<Usage>,
    /// The account's part of the budget. It changes under the lock of `usage`.
    size: AtomicUsize,
    /// The requests that the client has begun as a stranger.
    requests: AtomicU64,
    /// Has one permit, so that many streams get no more turns than one. It is closed when the client
    /// is no longer a stranger, which ends their wait.
    turns: Semaphore,
    evicted: CancellationToken,
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.accounts.lock().remove(&self.id);
        self.budget.resize(self.size(), 0);
    }
}

impl Account {
    /// The client has authenticated: its connection is no longer charged.
    pub fn trust(&self) {
        if !self.is_trusted() {
            self.update(|_| self.is_trusted.store(true, Ordering::Relaxed));
            self.turns.close();
        }
    }

    /// The port serves this client without authentication. An ordinary connection is then free, and
    /// so are the responses and what has been passed on of a request's body.
    pub fn welcome(&self) {
        if self.is_stranger() {
            self.update(|_| self.is_visitor.store(true, Ordering::Relaxed));
            self.turns.close();
        }
    }

    /// Completes when the connection must be dropped at once.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }

    /// Runs hyper's connection, unless it is evicted. [`crate::Permit::drive`] does that too.
    pub async fn run<C: Future>(&self, connection: C) -> Option<C::Output> {
        let mut connection = pin!(connection);
        let running = poll_fn(|context| {
            let polled = connection.as_mut().poll(context);
            self.settle();
            polled
        });
        self.evicted.run_until_cancelled(running).await
    }

    /// Call this after each poll of hyper's connection.
    pub(crate) fn settle(&self) {
        self.update(Usage::settle);
    }

    fn charge_resets(&self, count: usize) {
        self.update(|usage| usage.sent_resets(count, self.opened.elapsed()));
    }

    pub(crate) fn is_stranger(&self) -> bool {
        !self.is_trusted() && !self.is_visitor.load(Ordering::Relaxed)
    }

    fn is_trusted(&self) -> bool {
        self.is_trusted.load(Ordering::Relaxed)
    }

    fn size(&self) -> usize {
        self.size.load(Ordering::Relaxed)
    }

    fn update(&self, change: impl FnOnce(&mut Usage)) {
        if self.is_trusted() {
            return;
        }

        let mut usage = self.usage.lock();
        change(&mut usage);
        let size = if self.is_trusted() {
            *usage = Usage::default();
            0
        } else if self.is_stranger() {
            usage.of_stranger()
        } else {
            usage.of_visitor().saturating_sub(VISITOR_BYTES_FREE)
        };

        let before = self.size.swap(size, Ordering::Relaxed);
        let is_exceeded = before != size && self.budget.resize(before, size);
        // An eviction visits every account.
        drop(usage);
        if is_exceeded {
            self.budget.evict(&|live| live);
        }
    }
}

/// Bytes that an account is charged until this is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<Account>,
    size: AtomicUsize,
}

impl Charge {
    #[must_use]
    pub fn new(account: &Arc<Account>, size: usize) -> Self {
        let charge = Self {
            account: account.clone(),
            size: AtomicUsize::new(0),
        };
        charge.resize(|_| size);
        charge
    }

    pub(crate) fn resize(&self, new_size: impl FnOnce(usize) -> usize) {
        self.account.update(|usage| {
            let before = self.size.load(Ordering::Relaxed);
            let after = new_size(before);
            self.size.store(after, Ordering::Relaxed);
            usage.recharge(before, after);
        });
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(|_| 0);
    }
}
