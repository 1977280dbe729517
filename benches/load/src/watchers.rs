//! Loads with watchers: latency of events, fan-out to many watchers, slow watchers, and catching up
//! from an old revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::mvccpb;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout, timeout_at};
use tonic::Status;

use crate::clock::RealClock;
use crate::connection::{Connection, OUTAGE_MAX, RESPONSE_TIMEOUT, RETRY_PAUSE, closed, persist};
use crate::operations::{Keys, get, key, put};
use crate::quota::Space;
use crate::responses;
use crate::servers::Server;
use crate::tally::{Operate, Pace, Plan, Tally, Window};
use crate::threads::PinnedConnection;
use crate::watch_stream::WatchStream;

const WATCHERS_PER_STREAM: u32 = 100;
/// Revisions in the history per watcher that catches up. Each watches a different key, so most of
/// the history does not match.
const HISTORY_PER_WATCHER: u32 = 100;

pub(crate) async fn make_history(
    server: &Server,
    keys: Keys,
    watchers: u32,
    space: &Space,
) -> Result<()> {
    let connections = server.connect(16).await?;
    let value = keys.value();
    let writers = connections
        .into_iter()
        .zip(0..)
        .map(|(to, writer): (Connection, u32)| {
            let value = value.clone();
            async move {
                for number in (writer..watchers * HISTORY_PER_WATCHER).step_by(16) {
                    let _claim = space.claim(1, value.len())?;
                    let put = put(key("resumed", number % watchers), &value);
                    persist(|| async { KvClient::new(to.clone()).put(put.clone()).await }).await?;
                }
                Ok::<_, Status>(())
            }
        });
    try_join_all(writers)
        .await
        .map(drop)
        .context("cannot create a history")
}

/// The store's revision, and that of the key's last change.
pub(crate) async fn revisions(to: &Connection, key: &Bytes) -> Result<(i64, i64), Status> {
    let found = persist(|| async { KvClient::new(to.clone()).range(get(key.clone())).await })
        .await?
        .into_inner();
    Ok((
        found.header.map_or(0, |header| header.revision),
        found.kvs.first().map_or(0, |kv| kv.mod_revision),
    ))
}

fn decode(event: &[u8]) -> Result<mvccpb::KeyValue, Status> {
    Ok(mvccpb::Event::decode(event)
        .map_err(responses::invalid)?
        .kv
        .unwrap_or_default())
}

/// Encodes the time at which a put was due as the start of its value: microseconds since the run
/// began.
pub(crate) fn stamp(window: &Window, at: Instant) -> u64 {
    at.duration_since(window.begin).as_micros() as u64
}

fn stamped(window: &Window, value: &[u8]) -> Option<Instant> {
    let since_begin = Duration::from_micros(u64::from_le_bytes(*value.first_chunk()?));
    window.begin.checked_add(since_begin)
}

/// Measures the time from a put to its event at every watcher. One client writes, in an open loop,
/// or else when all watchers have received the previous put.
pub(crate) async fn watch_latency(
    watchers: Vec<PinnedConnection>,
    writer: Connection,
    plan: &Plan,
    space: &Space,
) -> Result<Tally> {
    let watched = key("watched", 0);
    let (revision, _) = revisions(&writer, &watched).await?;
    let open = watchers
        .into_iter()
        .map(|pinned| WatchStream::open(pinned, watched.clone(), 1, 0));
    let streams = try_join_all(open).await?;

    let window = Window::starting_now(plan);
    let watchers = streams.len();
    let outstanding = Arc::new(Outstanding::default());
    let mut seen = JoinSet::new();
    for mut stream in streams {
        stream.resume_from = revision + 1;
        let thread = stream.thread();
        seen.spawn_on(note_events(stream, window, outstanding.clone()), &thread);
    }

    let mut client = KvClient::new(writer);
    let mut pace = plan.rate.map(|rate| Pace::of(rate, 1, 0, window.begin));
    let mut puts = Tally::default();
    loop {
        let due = match &mut pace {
            Some(pace) => pace.due(&RealClock).await,
            None => Instant::now(),
        };
        if due >= window.until {
            break;
        }
        let now = Instant::now();
        if window.is_overtime_over(now) {
            if window.counts(due) {
                puts.count_unsent(due, now);
            }
            continue;
        }
        puts.last_sent = Some(now);

        let _claim = space.claim(1, size_of::<u64>())?;
        let stamp = stamp(&window, due);
        if pace.is_none() {
            outstanding.expect(stamp, watchers);
        }

        let mut outcome = client
            .put(put(watched.clone(), &stamp_value(stamp)))
            .await
            .map(drop);
        if pace.is_none() && outcome.is_ok() {
            outcome = outstanding.wait().await;
        }
        let has_failed = outcome.is_err();
        puts.note(&window, due, outcome);
        if has_failed && Instant::now() >= window.until {
            break;
        }
        if has_failed {
            sleep(RETRY_PAUSE).await;
        }
    }

    // The last put ends the watchers. If it fails, their deadline does.
    let _ = client
        .put(put(watched, &stamp_value(stamp(&window, window.until))))
        .await;
    let mut all = Tally::over((window.from, window.until));
    all.add_failures(&puts);
    seen.join_all()
        .await
        .iter()
        .for_each(|tally| all.add(tally));
    Ok(all)
}

/// Measures the time from each stamped put to its event, until one is stamped with the window's
/// end.
pub(crate) async fn time_events(stream: WatchStream, window: Window) -> Tally {
    note_events(stream, window, Arc::default()).await
}

fn stamp_value(stamp: u64) -> Bytes {
    Bytes::copy_from_slice(&stamp.to_le_bytes())
}

async fn note_events(
    mut stream: WatchStream,
    window: Window,
    outstanding: Arc<Outstanding>,
) -> Tally {
    let mut tally = Tally::default();
    let mut is_done = false;
    let noting = async {
        while !is_done {
            let asked = Instant::now();
            let mut newest = None;
            let note = |event: &[u8]| {
                let kv = decode(event)?;
                newest = Some(kv.mod_revision);
                match stamped(&window, &kv.value) {
                    // Compared as stamps, which are rounded down.
                    Some(sent) if stamp(&window, sent) >= stamp(&window, window.until) => {
                        is_done = true
                    }
                    Some(sent) => {
                        tally.note(&window, sent, Ok(()));
                        outstanding.seen(stamp(&window, sent), 1);
                    }
                    None => {}
                }
                Ok(())
            };
            let read = stream.read(note).await;

            stream.resume_from = newest.map_or(stream.resume_from, |newest| newest + 1);
            if read.is_err() {
                tally.note(&window, asked, read);
            }
        }
    };
    if timeout_at((window.until + RESPONSE_TIMEOUT).into(), noting)
        .await
        .is_err()
    {
        tally.count(
            window.until,
            Err(Status::deadline_exceeded(
                "a watcher did not get the last event",
            )),
        );
    }
    tally
}

/// Measures how long watchers need to catch up with the history of [`make_history`], all at once.
pub(crate) async fn resume(watchers: Vec<PinnedConnection>) -> Result<Tally> {
    let (newest, _) = revisions(&watchers[0].connection, &key("resumed", 0)).await?;
    let from = newest - watchers.len() as i64 * i64::from(HISTORY_PER_WATCHER) + 1;

    let begin = Instant::now();
    let mut catching_up = JoinSet::new();
    for (pinned, number) in watchers.into_iter().zip(0..) {
        let thread = pinned.thread.clone();
        catching_up.spawn_on(catch_up(pinned, key("resumed", number), from), &thread);
    }
    let tallies: Vec<Tally> = catching_up
        .join_all()
        .await
        .into_iter()
        .collect::<Result<_, _>>()?;

    let mut all = Tally::over((begin, Instant::now()));
    tallies.iter().for_each(|tally| all.add(tally));
    Ok(all)
}

/// Watches a key from an old revision to its newest event, which is one operation.
async fn catch_up(pinned: PinnedConnection, watched: Bytes, from: i64) -> Result<Tally, Status> {
    let (_, last) = revisions(&pinned.connection, &watched).await?;
    let start = Instant::now();
    let mut tally = Tally::default();
    let mut stream = WatchStream::open(pinned, watched, 1, from).await?;

    while stream.resume_from <= last {
        let asked = Instant::now();
        let mut newest = None;
        let read = stream
            .read(|event| decode(event).map(|kv| newest = Some(kv.mod_revision)))
            .await;
        stream.resume_from = newest.map_or(stream.resume_from, |newest| newest + 1);
        match read {
            Ok(()) => {}
            Err(status) if start.elapsed() < OUTAGE_MAX => tally.count(asked, Err(status)),
            Err(status) => return Err(status),
        }
    }
    tally.count(start, Ok(()));
    Ok(tally)
}

/// Opens watchers of one key. The first `slow` never read from their streams.
pub(crate) async fn watch_and_stall(
    watchers: Vec<PinnedConnection>,
    slow: usize,
) -> Result<Stalled, Status> {
    let open = watchers
        .into_iter()
        .map(|pinned| WatchStream::open(pinned, key("watched", 1), 1, 0));
    let mut streams = try_join_all(open).await?;

    let mut readers = JoinSet::new();
    for mut stream in streams.split_off(slow.min(streams.len())) {
        let thread = stream.thread();
        let read = async move {
            loop {
                // The writer reports an outage.
                let _ = stream.read(|_| Ok(())).await;
            }
        };
        readers.spawn_on(read, &thread);
    }
    Ok(Stalled {
        _slow: streams,
        _readers: readers,
    })
}

/// Keeps the watchers open.
pub(crate) struct Stalled {
    _slow: Vec<WatchStream>,
    _readers: JoinSet<()>,
}

/// Puts the key that [`watch_and_stall`] watches.
pub(crate) struct PutWatched {
    client: KvClient<Connection>,
    value: Bytes,
}

impl PutWatched {
    pub(crate) fn new(to: Connection, keys: Keys) -> Self {
        Self {
            client: KvClient::new(to),
            value: keys.value(),
        }
    }
}

impl Operate for PutWatched {
    async fn operate(&mut self) -> Result<(), Status> {
        self.client
            .put(put(key("watched", 1), &self.value))
            .await
            .map(drop)
    }
}

/// Measures the time from a put to its event at the last watcher, one put at a time.
pub(crate) async fn fan_out(
    watchers: u32,
    connections: &[PinnedConnection],
    writer: Connection,
    plan: &Plan,
    space: &Space,
) -> Result<Tally> {
    let watched = key("fan-out", 0);
    let value = Keys {
        value_bytes: plan.value_bytes,
    }
    .value();
    let mut client = KvClient::new(writer);
    let mut counted = CountedWatchers::open(watchers, connections, &watched).await?;

    let window = Window::starting_now(plan);
    let mut tally = Tally::over((window.from, window.until));
    while Instant::now() < window.until {
        let _claim = space.claim(1, value.len())?;
        let start = Instant::now();
        counted.outstanding.expect(UNSTAMPED, watchers as usize);
        let outcome = match client.put(put(watched.clone(), &value)).await {
            Ok(_) => counted.outstanding.wait().await,
            Err(status) => Err(status),
        };

        let has_failed = outcome.is_err();
        tally.note(&window, start, outcome);
        if has_failed {
            // Events are only counted, so late ones would be taken for those of the next put.
            counted.counting.shutdown().await;
            sleep(RETRY_PAUSE).await;
            match timeout_at(
                window.until.into(),
                CountedWatchers::open(watchers, connections, &watched),
            )
            .await
            {
                Ok(opened) => counted = opened?,
                Err(_) => tally.note(&window, start, Err(closed())),
            }
        }
    }
    Ok(tally)
}

/// Watchers whose events are counted without decoding them.
struct CountedWatchers {
    outstanding: Arc<Outstanding>,
    counting: JoinSet<()>,
}

const UNSTAMPED: u64 = 0;

impl CountedWatchers {
    async fn open(
        watchers: u32,
        connections: &[PinnedConnection],
        watched: &Bytes,
    ) -> Result<Self, Status> {
        let open = (0..watchers.div_ceil(WATCHERS_PER_STREAM)).map(|number| {
            let here = WATCHERS_PER_STREAM.min(watchers - number * WATCHERS_PER_STREAM);
            WatchStream::open(
                connections[number as usize % connections.len()].clone(),
                watched.clone(),
                here,
                0,
            )
        });

        let outstanding = Arc::new(Outstanding::default());
        let mut counting = JoinSet::new();
        for stream in try_join_all(open).await? {
            let thread = stream.thread();
            counting.spawn_on(count_events(stream, outstanding.clone()), &thread);
        }
        Ok(Self {
            outstanding,
            counting,
        })
    }
}

async fn count_events(mut stream: WatchStream, outstanding: Arc<Outstanding>) {
    loop {
        let mut events = 0;
        let count = |_: &[u8]| {
            events += 1;
            Ok(())
        };
        if stream.read(count).await.is_err() {
            return outstanding.broken.notify_one();
        }
        outstanding.seen(UNSTAMPED, events);
    }
}

/// Counts the events of a put that are outstanding.
#[derive(Default)]
struct Outstanding {
    /// Of that put. A put that failed may still cause events.
    stamp: AtomicU64,
    events: AtomicUsize,
    all: Notify,
    /// Set when a stream has ended for good, so that not all events will arrive.
    broken: Notify,
}

impl Outstanding {
    fn expect(&self, stamp: u64, events: usize) {
        self.stamp.store(stamp, Ordering::Release);
        self.events.store(events, Ordering::Release);
    }

    async fn wait(&self) -> Result<(), Status> {
        let all = async {
            while self.events.load(Ordering::Acquire) > 0 {
                self.all.notified().await;
            }
        };
        tokio::select! {
            all = timeout(RESPONSE_TIMEOUT, all) => all.map_err(|_| Status::deadline_exceeded("events are missing")),
            () = self.broken.notified() => Err(closed()),
        }
    }

    fn seen(&self, stamp: u64, events: usize) {
        let is_awaited = events > 0 && stamp == self.stamp.load(Ordering::Acquire);
        if is_awaited && self.events.fetch_sub(events, Ordering::AcqRel) == events {
            self.all.notify_one();
        }
    }
}
