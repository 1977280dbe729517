//! A single watcher: its options and its position.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::Event;
use kontiki_api::mvccpb::event::EventType;
use pb::watch_create_request::FilterType;
use prometheus::IntGauge;
use smallvec::SmallVec;

use super::hub::{Hub, Registration, Signal, Slot};
use super::replay::{self, ReplayCache};
use super::ring::{Block, Change};
use super::source::Source;
use crate::mvcc::cost::{Budget, Heavy};
use crate::mvcc::interval::Interval;
use crate::mvcc::steps;

pub(crate) struct Watcher {
    pub(crate) registration: Registration,
    pub(crate) slot: Arc<Slot>,
    pub(crate) interval: Interval,
    pub(crate) filter: Filter,
    pub(crate) fragment: bool,
    pub(crate) progress_notify: bool,
    /// The requested start revision, possibly in the future; 0 if none was given.
    pub(crate) start: i64,
    /// The next revision to deliver.
    pub(crate) next: i64,
    /// Whether it is still catching up, or has not been served yet.
    pub(crate) replaying: Replaying,
    /// Whether it received events since the last tick and needs no progress notification.
    pub(crate) served_since_tick: bool,
}

/// Whether a watcher is catching up. Counted as "slow watchers" in the metrics.
pub(crate) struct Replaying {
    replaying: bool,
    slow: IntGauge,
    replay_cache: Arc<ReplayCache>,
    signal: Arc<Signal>,
}

impl Replaying {
    pub(crate) fn new(replaying: bool, hub: &Hub, signal: Arc<Signal>) -> Self {
        let slow = hub.source.metrics().watch.slow_watchers.clone();
        let mut this = Self {
            replaying: false,
            slow,
            replay_cache: hub.replay_cache.clone(),
            signal,
        };
        this.set(replaying);
        this
    }

    pub(crate) fn get(&self) -> bool {
        steps::note();
        self.replaying
    }

    pub(crate) fn set(&mut self, replaying: bool) {
        match (std::mem::replace(&mut self.replaying, replaying), replaying) {
            (false, true) => {
                self.slow.inc();
                self.signal.replaying.fetch_add(1, Ordering::Relaxed);
                self.replay_cache.begin();
            }
            (true, false) => {
                self.slow.dec();
                self.signal.replaying.fetch_sub(1, Ordering::Relaxed);
                self.replay_cache.end();
            }
            (true, true) | (false, false) => {}
        }
    }
}

impl Drop for Replaying {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// The events and fields that a watcher receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    puts: bool,
    deletes: bool,
    prev_kv: bool,
}

impl Filter {
    pub(crate) fn of(request: &pb::WatchCreateRequest) -> Self {
        let has = |filter: FilterType| request.filters.contains(&i32::from(filter));
        Self {
            puts: !has(FilterType::Noput),
            deletes: !has(FilterType::Nodelete),
            prev_kv: request.prev_kv,
        }
    }

    fn types(&self) -> &'static [EventType] {
        match (self.puts, self.deletes) {
            (true, true) => &[EventType::Put, EventType::Delete],
            (true, false) => &[EventType::Put],
            (false, true) => &[EventType::Delete],
            (false, false) => &[],
        }
    }
}

impl Watcher {
    /// Whether its responses can be shared with watchers of the same filter.
    pub(crate) fn shares(&self) -> bool {
        !self.filter.prev_kv && !self.fragment
    }

    /// Charges [`Watcher::events`].
    pub(crate) fn charge(&self, blocks: &[Arc<Block>], mut budget: Budget) -> Result<(), Heavy> {
        for block in blocks {
            for position in block.positions(&self.interval, self.filter.types()) {
                let change = &block.changes[position];
                budget.spend(1, change.bytes())?;
                if self.filter.prev_kv && change.previous_on_disk {
                    return Err(Heavy);
                }
            }
        }
        Ok(())
    }

    /// The watcher's events in these blocks, in order.
    pub(crate) fn events(&self, source: &dyn Source, blocks: &[Arc<Block>]) -> Vec<Event> {
        let mut events = Vec::new();
        for block in blocks {
            let positions = block.positions(&self.interval, self.filter.types());
            let mut positions: SmallVec<usize, 4> = positions.collect();
            positions.sort_unstable();

            let changes = positions.iter().map(|position| &block.changes[*position]);
            events.extend(changes.map(|change| self.event(source, change)));
        }
        events
    }

    fn event(&self, source: &dyn Source, change: &Change) -> Event {
        let Event {
            r#type,
            kv,
            prev_kv,
        } = &change.event;

        let prev_kv = match (self.filter.prev_kv, change.previous_on_disk) {
            (false, _) => None,
            (true, false) => prev_kv.clone(),
            (true, true) => replay::previous(source, &change.kv().key, change.kv().mod_revision),
        };
        Event {
            r#type: *r#type,
            kv: kv.clone(),
            prev_kv,
        }
    }
}
