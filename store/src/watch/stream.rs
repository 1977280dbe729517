//! A client's watch stream: its watchers, and the order of their responses.
//!
//! Remaining fragments of a response come first, then replies to requests, then events, one watcher
//! at a time. Only replies and a list of watchers with pending events are queued; the events
//! themselves are fetched when the client is ready to receive them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::Event;

use super::hub::{Hub, Lookup, Signal, Slot};
use super::outgoing::{Outgoing, SharedEvents};
use super::watcher::{Filter, Replaying, Watcher};
use super::{replay, response};
use crate::io::clock::Stopwatch;
use crate::io::offload::discard;
use crate::io::time::Ticks;
use crate::limits;
use crate::metrics::Carries;
use crate::mvcc::cost::{Budget, Heavy};
use crate::mvcc::interval::Interval;

/// Creates watch streams. It is cheap to clone.
#[derive(Clone)]
pub struct WatchHub {
    hub: Arc<Hub>,
}

#[derive(Clone, Debug)]
pub struct WatchStreamOptions {
    /// Interval of progress notifications for idle, synced watchers with `progress_notify`.
    pub progress_interval: Duration,
    /// Size above which responses to watchers with `fragment` are split.
    pub fragment_bytes: usize,
}

impl Default for WatchStreamOptions {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_secs(600),
            fragment_bytes: limits::WATCH_FRAGMENT_BYTES,
        }
    }
}

/// One bidirectional gRPC stream, shared by any number of watchers.
pub struct WatchStream {
    hub: Arc<Hub>,
    options: WatchStreamOptions,
    /// The watchers are boxed to keep the tree's nodes small, which speeds up lookups.
    watchers: BTreeMap<i64, Box<Watcher>>,
    /// The start revision and id of each watcher that was created before that revision.
    future_starts: BTreeSet<(i64, i64)>,
    /// The next id for a watcher without one.
    next_id: i64,
    signal: Arc<Signal>,
    /// Watchers taken from the signal's queue, served before any that are queued later.
    batch: VecDeque<i64>,
    replies: VecDeque<pb::WatchResponse>,
    /// The remaining fragments of a partly sent response.
    fragments: VecDeque<pb::WatchResponse>,
    /// The previous watcher's events, which the next one can usually reuse.
    shared: Option<SharedEvents>,
    /// Responses returned by [`WatchStream::next`] but not reported as sent, for the metrics.
    sending: Vec<Carries>,
    /// The time since the first of the responses in `sending` was built.
    since: Option<Stopwatch>,
    /// Progress requests waiting until all watchers are served.
    progress_requests: usize,
    /// The timer of progress notifications, once a watcher has asked for them.
    ticks: Option<Ticks>,
}

/// The result of serving one watcher.
enum Served {
    /// The shared events, at this revision.
    Shared(i64),
    Events(Vec<Event>, i64),
    /// The watcher's next revision has been compacted, up to this floor.
    Compacted(i64),
    /// No events yet; more revisions may remain to be searched.
    Nothing,
    /// The watcher's next response exceeds the budget.
    Heavy,
}

/// Why a watcher is not created.
#[derive(Clone, Copy)]
enum Refusal {
    NegativeRevision,
    EmptyRange,
    DuplicateId,
}

impl Refusal {
    /// Returns etcd's text, which clients compare.
    fn reason(self) -> &'static str {
        match self {
            Self::NegativeRevision => "etcdserver: mvcc: required revision has been compacted",
            Self::EmptyRange => "mvcc: watcher range is empty",
            Self::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
        }
    }
}

const UNLIMITED: &str = "nothing is too heavy without a budget";

impl WatchHub {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        Self { hub }
    }

    #[cfg(test)]
    pub(super) fn hub(&self) -> &Hub {
        &self.hub
    }

    pub fn stream(&self) -> WatchStream {
        self.stream_with(WatchStreamOptions::default())
    }

    pub fn stream_with(&self, options: WatchStreamOptions) -> WatchStream {
        self.hub.source.metrics().watch.streams.inc();
        WatchStream {
            hub: self.hub.clone(),
            options,
            watchers: BTreeMap::new(),
            future_starts: BTreeSet::new(),
            next_id: 0,
            signal: Arc::default(),
            batch: VecDeque::new(),
            replies: VecDeque::new(),
            fragments: VecDeque::new(),
            shared: None,
            sending: Vec::new(),
            since: None,
            progress_requests: 0,
            ticks: None,
        }
    }
}

impl WatchStream {
    /// Adds a watcher. Each call, even a rejected one, is followed by exactly one created response,
    /// in the order of the calls.
    pub fn create(&mut self, request: pb::WatchCreateRequest) {
        let floor = self.hub.source.index().read().floor();
        match self.accept(&request) {
            Err(refusal) => self.refuse(refusal.reason()),
            Ok((watch_id, _)) if (1..floor).contains(&request.start_revision) => {
                self.replies
                    .push_back(response::created(self.hub.revision(), watch_id));
                self.replies.push_back(response::compacted(watch_id, floor));
            }
            Ok((watch_id, interval)) => self.add(watch_id, interval, &request),
        }
    }

    /// Rejects a create request that the caller did not pass to [`WatchStream::create`].
    pub fn refuse(&mut self, reason: &str) {
        self.replies
            .push_back(response::refused(self.hub.revision(), reason));
    }

    /// The number of replies waiting to be sent. Above [`crate::limits::WATCH_REPLIES_WAITING`],
    /// the caller should stop reading requests.
    pub fn replies_waiting(&self) -> usize {
        self.replies.len() + self.progress_requests
    }

    /// Cancels a watcher; unknown ids are ignored.
    pub fn cancel(&mut self, watch_id: i64) {
        if self.remove(watch_id) {
            self.replies
                .push_back(response::cancelled(self.hub.revision(), watch_id));
        }
    }

    /// Requests a progress response with watch id -1. Ignored while any watcher lags behind or
    /// starts at a future revision.
    pub fn progress(&mut self) {
        let revision = self.hub.revision();
        if planted!(ProgressAheadOfEvents) {
            return self
                .replies
                .push_back(response::progress(revision, response::NO_WATCH_ID));
        }

        let is_replaying = self.signal.replaying.load(Ordering::Relaxed) > 0;
        if !is_replaying && self.have_all_started(revision) {
            self.progress_requests += 1;
        }
    }

    /// Waits for the next response, whose header has only the revision. This is cancel-safe.
    pub async fn next(&mut self) -> Outgoing {
        self.next_within(None).await.expect(UNLIMITED)
    }

    /// Works like [`WatchStream::next`], but fails if building the response would exceed `budget`.
    /// The response is then kept for the next call.
    pub(crate) async fn next_within(&mut self, budget: Option<Budget>) -> Result<Outgoing, Heavy> {
        loop {
            // Checked first, so that busy watchers cannot starve the progress notifications of idle
            // ones.
            if let Some(ticks) = &mut self.ticks
                && ticks.tick().now_or_never().is_some()
            {
                self.tick();
            }

            if let Some(outgoing) = self.ready_within(budget)? {
                return Ok(outgoing);
            }

            if !self.all_served() {
                // Let other tasks run during a long replay.
                tokio::task::yield_now().await;
                continue;
            }

            match &mut self.ticks {
                Some(ticks) => tokio::select! {
                    biased;
                    () = self.signal.notify.notified() => {}
                    () = ticks.tick() => self.tick(),
                },
                None => self.signal.notify.notified().await,
            }
        }
    }

    /// Returns a response if one is available without waiting. It may return `None` while watchers
    /// are still queued.
    pub fn ready(&mut self) -> Option<Outgoing> {
        self.ready_within(None).expect(UNLIMITED)
    }

    /// Works like [`WatchStream::ready`], but fails if building the response would exceed `budget`.
    /// The response is then kept for the next call.
    pub(crate) fn ready_within(
        &mut self,
        budget: Option<Budget>,
    ) -> Result<Option<Outgoing>, Heavy> {
        if !self.fragments.is_empty() {
            return if budget.is_some() {
                Err(Heavy)
            } else {
                Ok(self.fragments.pop_front().map(Into::into))
            };
        }

        // Most calls find nothing, and need not read the clock.
        if self.replies_waiting() == 0 && self.all_served() {
            self.shared = None;
            return Ok(None);
        }

        let since = self.since.unwrap_or_else(Stopwatch::start);
        let next_response = self.next_response(budget)?;
        match &next_response {
            Some((_, carries)) => self.sending.push(*carries),
            // Idle streams should not hold on to events.
            None => self.shared = None,
        }
        self.since = (!self.sending.is_empty()).then_some(since);
        Ok(next_response.map(|(outgoing, _)| outgoing))
    }

    /// Reports that all responses returned so far were handed to the connection.
    pub fn sent(&mut self) {
        // Fragments of a response are measured together.
        if self.fragments.is_empty()
            && let Some(since) = self.since.take()
        {
            self.hub
                .source
                .metrics()
                .watch
                .note_sent(since.elapsed(), &self.sending);
            self.sending.clear();
        }
    }

    /// The number of watchers in the current batch that may still have events.
    pub fn waiting(&self) -> usize {
        self.batch.len()
    }

    /// The next response, or its first fragment.
    fn next_response(
        &mut self,
        budget: Option<Budget>,
    ) -> Result<Option<(Outgoing, Carries)>, Heavy> {
        if let Some(reply) = self.replies.pop_front() {
            let carries = if (reply.created || reply.canceled) && reply.compact_revision == 0 {
                Carries::Reply
            } else {
                Carries::Events(0)
            };
            return Ok(Some((reply.into(), carries)));
        }

        for _ in 0..limits::WATCH_SERVED_AT_ONCE {
            let Some(watch_id) = self.next_queued() else {
                break;
            };
            // The watcher may have been cancelled since it was queued.
            let Some(watcher) = self.watchers.get_mut(&watch_id) else {
                continue;
            };
            // Cleared before the lookup, so that a revision published meanwhile queues it again.
            watcher.slot.queued.store(false, Ordering::SeqCst);

            let (outgoing, count) = match serve(&self.hub, watcher, &mut self.shared, budget) {
                Served::Shared(revision) => {
                    let shared = self.shared.as_ref().expect("set by `serve`");
                    let outgoing = Outgoing::Shared {
                        revision,
                        watch_id,
                        events: shared.events.clone(),
                    };
                    (outgoing, shared.count)
                }
                Served::Events(events, revision) => {
                    let count = events.len();
                    let fragment = watcher.fragment;
                    let response = self.respond(watch_id, revision, events, fragment);
                    (response.into(), count)
                }
                Served::Compacted(floor) => (self.end_compacted(watch_id, floor).into(), 0),
                Served::Nothing => continue,
                Served::Heavy => {
                    // If apply has queued the watcher again meanwhile, it is served twice, the
                    // second time in vain.
                    watcher.slot.queued.store(true, Ordering::SeqCst);
                    self.batch.push_front(watch_id);
                    return Err(Heavy);
                }
            };
            return Ok(Some((outgoing, Carries::Events(count))));
        }

        let progress = if self.progress_requests > 0 {
            self.manual_progress()
        } else {
            None
        };
        Ok(progress.map(|response| (response.into(), Carries::Events(0))))
    }

    fn next_queued(&mut self) -> Option<i64> {
        if self.batch.is_empty() {
            mem::swap(&mut self.batch, &mut self.signal.queue.lock());
        }
        self.batch.pop_front()
    }

    /// Whether no watcher is queued.
    fn all_served(&self) -> bool {
        self.batch.is_empty() && self.signal.queue.lock().is_empty()
    }

    /// Checks a create request, and returns the id and the keys of its watcher.
    fn accept(&mut self, request: &pb::WatchCreateRequest) -> Result<(i64, Interval), Refusal> {
        if request.start_revision < 0 {
            return Err(Refusal::NegativeRevision);
        }

        // No key is empty, so this is the smallest.
        let key = if request.key.is_empty() {
            Bytes::from_static(&[0])
        } else {
            request.key.clone()
        };
        // Copied, because slices of the request would keep its buffer alive as long as the watcher.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let interval = Interval::of(&own(&key), &own(&request.range_end));
        if interval.is_empty() {
            return Err(Refusal::EmptyRange);
        }

        let watch_id = request.watch_id;
        // 0 asks for an id. The client may have chosen some of the next ones itself.
        if watch_id == 0 {
            while self.watchers.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            self.next_id += 1;
            return Ok((self.next_id - 1, interval));
        }

        if self.watchers.contains_key(&watch_id) {
            return Err(Refusal::DuplicateId);
        }
        Ok((watch_id, interval))
    }

    fn add(&mut self, watch_id: i64, interval: Interval, request: &pb::WatchCreateRequest) {
        let slot = Arc::new(Slot {
            watch_id,
            queued: AtomicBool::new(false),
            quiet_from: AtomicI64::new(0),
            synced_before: AtomicI64::new(0),
            signal: self.signal.clone(),
        });

        let (registration, revision, start) = self.hub.register(
            &interval,
            request.start_revision,
            request.prev_kv,
            slot.clone(),
        );
        self.replies
            .push_back(response::created(revision, watch_id));

        // Apply queues a watcher only for new revisions, not for history.
        if start <= revision {
            slot.enqueue();
        }
        if request.start_revision > revision {
            self.future_starts
                .insert((request.start_revision, watch_id));
        }
        if request.progress_notify && self.ticks.is_none() {
            self.ticks = Some(Ticks::new(self.options.progress_interval));
        }

        let watcher = Watcher {
            registration,
            slot,
            interval,
            filter: Filter::of(request),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            start: request.start_revision,
            next: start,
            replaying: Replaying::new(start <= revision, &self.hub, self.signal.clone()),
            served_since_tick: false,
        };
        self.watchers.insert(watch_id, Box::new(watcher));
    }

    fn respond(
        &mut self,
        watch_id: i64,
        revision: i64,
        events: Vec<Event>,
        fragment: bool,
    ) -> pb::WatchResponse {
        if !fragment {
            return response::events(revision, watch_id, events);
        }
        self.fragments =
            response::fragments(revision, watch_id, events, self.options.fragment_bytes);
        self.fragments.pop_front().expect("at least one fragment")
    }

    fn end_compacted(&mut self, watch_id: i64, floor: i64) -> pb::WatchResponse {
        let existed = self.remove(watch_id);
        assert!(existed, "the watcher is being served");
        response::compacted(watch_id, floor)
    }

    /// Returns false if there is no such watcher.
    fn remove(&mut self, watch_id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&watch_id) else {
            return false;
        };
        self.future_starts.remove(&(watcher.start, watch_id));
        self.hub.unregister(watcher.registration);
        true
    }

    /// Whether there are watchers, and none starts after `revision`.
    fn have_all_started(&self, revision: i64) -> bool {
        let latest = self.future_starts.last();
        !self.watchers.is_empty() && latest.is_none_or(|(start, _)| *start <= revision)
    }

    /// The response to a progress request, once every watcher has been served up to its revision.
    fn manual_progress(&mut self) -> Option<pb::WatchResponse> {
        // The revision is read first, so all watchers with events up to it are queued by now.
        let revision = self.hub.revision();
        if !self.all_served() {
            return None;
        }

        if !self.have_all_started(revision) {
            self.progress_requests = 0;
            return None;
        }

        self.progress_requests -= 1;
        Some(response::progress(revision, response::NO_WATCH_ID))
    }

    /// Queues progress notifications for idle, synced watchers that asked for them.
    fn tick(&mut self) {
        let stopwatch = Stopwatch::start();
        let revision = self.hub.revision();
        for (watch_id, watcher) in &mut self.watchers {
            let served = mem::take(&mut watcher.served_since_tick);
            let synced = !watcher.slot.queued.load(Ordering::Acquire) && watcher.start <= revision;
            if watcher.progress_notify && !served && synced {
                self.replies
                    .push_back(response::progress(revision, *watch_id));
            }
        }

        self.hub
            .source
            .metrics()
            .watch
            .progress_s
            .observe(stopwatch.elapsed().as_secs_f64());
    }
}

/// Reads the next events of a watcher, up to one response.
fn serve(
    hub: &Hub,
    watcher: &mut Watcher,
    shared: &mut Option<SharedEvents>,
    budget: Option<Budget>,
) -> Served {
    let synced_before = watcher.slot.synced_before.load(Ordering::Acquire);
    let quiet_from = watcher.slot.quiet_from.load(Ordering::Acquire);
    if (quiet_from..synced_before).contains(&watcher.next) {
        watcher.next = synced_before;
    }

    // Fast path: consecutive watchers are usually at the same position and get the same events,
    // unless a new revision was published meanwhile.
    if let Some(shared) = shared
        && shared.is_for(watcher)
        && hub.newest() == shared.newest
    {
        let is_heavy =
            budget.is_some_and(|mut budget| budget.spend(0, shared.events.len()).is_err());
        return if is_heavy {
            Served::Heavy
        } else {
            share(watcher, shared)
        };
    }

    match hub.lookup(watcher.registration, watcher.next) {
        Lookup::Blocks { blocks, .. }
            if budget.is_some_and(|budget| watcher.charge(&blocks, budget).is_err()) =>
        {
            Served::Heavy
        }
        // A replay reads the disk.
        Lookup::Behind { .. } if budget.is_some() => {
            // Already now, so that the slices which others read are kept until its turn.
            watcher.replaying.set(true);
            Served::Heavy
        }
        Lookup::Synced(newest) => {
            watcher.next = watcher.next.max(newest + 1);
            watcher.replaying.set(false);
            Served::Nothing
        }
        Lookup::Blocks {
            blocks,
            more,
            newest,
        } => {
            let catches_up = watcher.replaying.get();
            watcher.replaying.set(catches_up && more);
            if more {
                watcher.slot.enqueue();
            }

            let is_live = !catches_up && !more;
            if is_live
                && watcher.shares()
                && let [block] = &blocks[..]
            {
                let events = match shared.take() {
                    Some(known) if known.is_of(block, watcher) => known.at(watcher.next, newest),
                    _ => {
                        let events = watcher.events(&*hub.source, std::slice::from_ref(block));
                        SharedEvents::new(block.clone(), watcher, newest, events)
                    }
                };
                return share(watcher, shared.insert(events));
            }

            let last = blocks.last().expect("at least one block").revision;
            watcher.next = last + 1;
            // As in etcd, history is reported with the current revision in the header, new events
            // with their own.
            let events = watcher.events(&*hub.source, &blocks);
            deliver(watcher, events, if catches_up { newest } else { last })
        }
        Lookup::Behind { from, newest } => {
            watcher.replaying.set(true);
            match replay::slice(hub, &watcher.interval, (from, newest)) {
                Err(replay::Compacted(floor)) => Served::Compacted(floor),
                Ok(slice) => {
                    watcher.next = slice.next();
                    watcher.slot.enqueue();
                    let events = watcher.events(&*hub.source, slice.blocks());
                    // A chunk read by another watcher may extend beyond `newest`.
                    deliver(watcher, events, newest.max(slice.next() - 1))
                }
            }
        }
    }
}

fn deliver(watcher: &mut Watcher, events: Vec<Event>, revision: i64) -> Served {
    if events.is_empty() {
        return Served::Nothing;
    }
    watcher.served_since_tick = true;
    Served::Events(events, revision)
}

fn share(watcher: &mut Watcher, shared: &SharedEvents) -> Served {
    watcher.next = shared.revision() + 1;
    if shared.count == 0 {
        return Served::Nothing;
    }
    watcher.served_since_tick = true;
    Served::Shared(shared.revision())
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.source.metrics().watch.streams.dec();
        let leaving = Leaving {
            hub: self.hub.clone(),
            watchers: mem::take(&mut self.watchers),
        };
        if leaving.watchers.len() > limits::INLINE_BATCH_KEYS {
            discard(leaving);
        }
    }
}

/// The watchers of a closed stream, which leave the hub when this is dropped.
struct Leaving {
    hub: Arc<Hub>,
    watchers: BTreeMap<i64, Box<Watcher>>,
}

impl Drop for Leaving {
    fn drop(&mut self) {
        for watcher in self.watchers.values() {
            self.hub.unregister(watcher.registration);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::Harness;

    #[test]
    fn a_watcher_that_is_being_served_during_a_snapshot_keeps_its_history() {
        let mut harness = Harness::new();
        let revision = harness.put("a", "1");
        let mut stream = harness.reader().watch().stream();
        stream.create(pb::WatchCreateRequest {
            key: "a".into(),
            start_revision: revision,
            ..pb::WatchCreateRequest::default()
        });
        assert!(stream.ready().unwrap().decoded().created);

        // The first steps of serving a watcher, which the snapshot interrupts.
        let watch_id = stream.next_queued().unwrap();
        let slot = &stream.watchers[&watch_id].slot;
        slot.queued.store(false, Ordering::SeqCst);
        stream.hub.reset(revision, || ());

        let response = stream.ready().expect("the history is sent").decoded();
        assert_eq!(response.events.len(), 1);
    }
}
