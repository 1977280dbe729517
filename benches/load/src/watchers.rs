//! Loads with watchers: latency of events, fan-out to many watchers, slow watchers, and catching up from an old
//! revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_api::mvccpb;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::connection::Connection;
use crate::drive::{Operate, Pace, Plan, Tally, Window};
use crate::measure::micros;
use crate::operations::{Keys, closed, get, key, put};
use crate::responses::{self, Notification, Responses};
use crate::servers::Server;
use crate::threads::PinnedConnection;

const WATCHERS_PER_STREAM: u32 = 100;
/// Revisions in the history per watcher that catches up. Each watches a different key, so most of the history does not
/// match.
const HISTORY_PER_WATCHER: u32 = 100;

pub(crate) async fn make_history(server: &Server, keys: Keys, watchers: u32) -> Result<()> {
    let connections = server.connect(16).await?;
    let value = keys.value();
    let writers = connections.into_iter().zip(0..).map(|(to, writer): (Connection, u32)| {
        let (mut client, value) = (KvClient::new(to), value.clone());
        async move {
            for number in (writer..watchers * HISTORY_PER_WATCHER).step_by(16) {
                client.put(put(key("resumed", number % watchers), &value)).await?;
            }
            Ok::<_, Status>(())
        }
    });
    futures::future::try_join_all(writers).await.map(drop).context("cannot create a history")
}

/// Opens a stream, and creates `watchers` on one key.
async fn watch(pinned: PinnedConnection, watched: Bytes, watchers: u32) -> Result<WatchStream, Status> {
    let (requests, waiting) = mpsc::channel(watchers as usize);
    for _ in 0..watchers {
        let create = pb::WatchCreateRequest { key: watched.clone(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(create).await.map_err(|_| closed())?;
    }
    let mut responses = Responses::open(pinned.connection, ReceiverStream::new(waiting)).await?;
    let mut created = 0;
    while created < watchers {
        let count = |notification: Notification<'_>| match notification {
            Notification::Created => {
                created += 1;
                Ok(())
            }
            Notification::Event(_) => Err(Status::internal("an event before the watcher was created")),
        };
        responses.read(count).await?;
    }
    Ok(WatchStream { responses, thread: pinned.thread, _requests: requests })
}

struct WatchStream {
    responses: Responses,
    /// The thread that reads it.
    thread: Handle,
    /// Kept open: some servers end the stream with its requests.
    _requests: mpsc::Sender<pb::WatchRequest>,
}

/// Encodes the time at which a put was due as its value: microseconds since the run began.
fn stamp(window: &Window, at: Instant) -> Bytes {
    let micros = at.duration_since(window.begin).as_micros() as u64;
    Bytes::copy_from_slice(&micros.to_le_bytes())
}

fn stamped(window: &Window, value: &[u8]) -> Option<Instant> {
    Some(window.begin + Duration::from_micros(u64::from_le_bytes(value.try_into().ok()?)))
}

/// Measures the time from a put to its event at every watcher. One client writes, in an open loop, or else when all
/// watchers have received the previous put.
pub(crate) async fn watch_latency(watchers: Vec<PinnedConnection>, writer: Connection, plan: &Plan) -> Result<Tally> {
    let watched = key("watched", 0);
    let streams =
        futures::future::try_join_all(watchers.into_iter().map(|pinned| watch(pinned, watched.clone(), 1))).await?;
    let window = Window::starting_now(plan);
    let watchers = streams.len();
    let outstanding = Arc::new(Outstanding::default());
    let mut seen = JoinSet::new();
    for stream in streams {
        let thread = stream.thread.clone();
        seen.spawn_on(note_events(stream, window, outstanding.clone()), &thread);
    }
    let mut client = KvClient::new(writer);
    let mut pace = plan.rate.map(|rate| Pace::of(rate, 1, 0, window.begin));
    let mut all = Tally { span: Some((window.from, window.until)), ..Tally::default() };
    loop {
        let due = match &mut pace {
            Some(pace) => pace.due().await,
            None => Instant::now(),
        };
        if due >= window.until {
            break;
        }
        if pace.is_none() {
            outstanding.events.store(watchers, Ordering::Release);
        }
        match client.put(put(watched.clone(), &stamp(&window, due))).await {
            Ok(_) if pace.is_none() => {
                if outstanding.wait().await.is_err() {
                    break;
                }
            }
            Ok(_) => {}
            Err(status) => {
                all.note(&window, due, Err(status));
                // The put may have succeeded, and its events would be counted for the next one.
                if pace.is_none() {
                    break;
                }
            }
        }
    }
    // The last put ends the watchers.
    client.put(put(watched, &stamp(&window, window.until))).await?;
    while let Some(watcher) = seen.join_next().await {
        all.add(&watcher.expect("watchers do not panic")?);
    }
    Ok(all)
}

async fn note_events(mut stream: WatchStream, window: Window, outstanding: Arc<Outstanding>) -> Result<Tally, Status> {
    let (mut tally, mut done) = (Tally::default(), false);
    while !done {
        let note = |notification: Notification<'_>| {
            let Notification::Event(event) = notification else { return Ok(()) };
            let event = mvccpb::Event::decode(event).map_err(responses::invalid)?;
            match event.kv.and_then(|kv| stamped(&window, &kv.value)) {
                Some(sent) if sent >= window.until => done = true,
                Some(sent) => {
                    tally.note(&window, sent, Ok(()));
                    outstanding.seen(1);
                }
                None => {}
            }
            Ok(())
        };
        outstanding.read(&mut stream, note).await?;
    }
    Ok(tally)
}

/// Measures how long watchers need to catch up with the history of [`make_history`], all at once.
pub(crate) async fn resume(watchers: Vec<PinnedConnection>) -> Result<Tally> {
    let newest = KvClient::new(watchers[0].connection.clone()).range(get(key("resumed", 0))).await?.into_inner();
    let newest = newest.header.context("an answer without a header")?.revision;
    let from = newest - watchers.len() as i64 * i64::from(HISTORY_PER_WATCHER) + 1;
    let begin = Instant::now();
    let mut catching_up = JoinSet::new();
    for (pinned, number) in watchers.into_iter().zip(0..) {
        catching_up.spawn_on(catch_up(pinned.connection, key("resumed", number), from), &pinned.thread);
    }
    let mut tally = Tally::default();
    while let Some(took) = catching_up.join_next().await {
        tally.latency.saturating_record(micros(took.expect("watchers do not panic")?));
        tally.operations += 1;
    }
    Ok(Tally { span: Some((begin, Instant::now())), ..tally })
}

/// Watches a key from an old revision to its newest event, and returns how long that took.
async fn catch_up(to: Connection, watched: Bytes, from: i64) -> Result<Duration, Status> {
    let current = KvClient::new(to.clone()).range(get(watched.clone())).await?.into_inner();
    let last = current.kvs.first().map_or(0, |kv| kv.mod_revision);
    let start = Instant::now();
    let create = pb::WatchCreateRequest { key: watched, start_revision: from, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(futures::stream::pending());
    let mut events = WatchClient::new(to).watch(requests).await?.into_inner();
    loop {
        let response = events.message().await?.ok_or_else(closed)?;
        if response.canceled {
            return Err(Status::cancelled(response.cancel_reason));
        }
        if response.events.last().is_some_and(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= last)) {
            return Ok(start.elapsed());
        }
    }
}

/// Opens watchers of one key. The first `slow` never read from their streams.
pub(crate) async fn watch_and_stall(watchers: Vec<PinnedConnection>, slow: usize) -> Result<Stalled, Status> {
    let watched = key("watched", 1);
    let mut streams =
        futures::future::try_join_all(watchers.into_iter().map(|pinned| watch(pinned, watched.clone(), 1))).await?;
    let quick = streams.split_off(slow.min(streams.len()));
    let mut readers = JoinSet::new();
    for mut stream in quick {
        let thread = stream.thread.clone();
        readers.spawn_on(async move { while stream.responses.read(|_| Ok(())).await.is_ok() {} }, &thread);
    }
    Ok(Stalled { _slow: streams, _readers: readers })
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
        Self { client: KvClient::new(to), value: keys.value() }
    }
}

impl Operate for PutWatched {
    async fn operate(&mut self) -> Result<(), Status> {
        self.client.put(put(key("watched", 1), &self.value)).await.map(drop)
    }
}

/// Measures the time from a put to its event at the last watcher, one put at a time.
pub(crate) async fn fan_out(
    watchers: u32,
    connections: &[PinnedConnection],
    writer: Connection,
    plan: &Plan,
) -> Result<Tally> {
    let watched = key("fan-out", 0);
    let streams = watchers.div_ceil(WATCHERS_PER_STREAM);
    let open = (0..streams).map(|number| {
        let here = WATCHERS_PER_STREAM.min(watchers - number * WATCHERS_PER_STREAM);
        watch(connections[number as usize % connections.len()].clone(), watched.clone(), here)
    });
    let streams = futures::future::try_join_all(open).await?;
    let outstanding = Arc::new(Outstanding::default());
    let mut counting = JoinSet::new();
    for stream in streams {
        let thread = stream.thread.clone();
        counting.spawn_on(count_events(stream, outstanding.clone()), &thread);
    }
    let mut client = KvClient::new(writer);
    let value = Keys { value_bytes: plan.value_bytes }.value();
    let window = Window::starting_now(plan);
    let mut tally = Tally { span: Some((window.from, window.until)), ..Tally::default() };
    while Instant::now() < window.until {
        let start = Instant::now();
        outstanding.events.store(watchers as usize, Ordering::Release);
        let outcome = client.put(put(watched.clone(), &value)).await.map(drop);
        let failed = outcome.is_err();
        if !failed {
            outstanding.wait().await?;
        }
        tally.note(&window, start, outcome);
        if failed {
            break;
        }
    }
    Ok(tally)
}

/// Counts the events of a put that are outstanding.
#[derive(Default)]
struct Outstanding {
    events: AtomicUsize,
    all: Notify,
    /// Set when a stream has ended, so that not all events will arrive.
    broken: Notify,
}

impl Outstanding {
    async fn read(
        &self,
        stream: &mut WatchStream,
        notify: impl FnMut(Notification<'_>) -> Result<(), Status>,
    ) -> Result<(), Status> {
        stream.responses.read(notify).await.inspect_err(|_| self.broken.notify_one())
    }

    async fn wait(&self) -> Result<(), Status> {
        tokio::select! {
            () = self.all.notified() => Ok(()),
            () = self.broken.notified() => Err(closed()),
        }
    }

    fn seen(&self, events: usize) {
        if events > 0 && self.events.fetch_sub(events, Ordering::AcqRel) == events {
            self.all.notify_one();
        }
    }
}

async fn count_events(mut stream: WatchStream, outstanding: Arc<Outstanding>) -> Result<(), Status> {
    loop {
        let mut events = 0;
        let count = |notification: Notification<'_>| {
            events += usize::from(matches!(notification, Notification::Event(_)));
            Ok(())
        };
        outstanding.read(&mut stream, count).await?;
        outstanding.seen(events);
    }
}
