//! One run of a sweep: puts in an open loop, and one watcher of all their keys, as an API server
//! is.
//!
//! Each value begins with the time at which its put was due, so the watcher needs no other record.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use tokio::runtime::Handle;
use tonic::Status;

use super::Course;
use super::findings::{Run, WATCH, WRITE};
use crate::connection::Connection;
use crate::drive::{self, CONNECTIONS_MAX, Clients};
use crate::generator::Generator;
use crate::operations::{KEYS, Keys, key, put};
use crate::quota::Space;
use crate::servers::Server;
use crate::tally::{Operate, Plan, Window};
use crate::threads::PinnedConnection;
use crate::watch_stream::WatchStream;
use crate::watchers;

const DIRECTORY: &str = "sweep";
const STAMP_BYTES: usize = size_of::<u64>();
/// A server that is this many writes behind gains nothing from more.
const CLIENTS_MAX: u32 = 1000;

pub(super) async fn run(server: &Server, course: &Course, rate: u32, round: u32) -> Result<Run> {
    let plan = Plan {
        rate: Some(rate),
        ..course.plan
    };
    let value_bytes = plan.value_bytes.max(STAMP_BYTES);
    let value = Keys { value_bytes }.value();
    let space = Space::of(server).await?;

    let count = plan.clients.unwrap_or_else(|| enough_clients(course, rate));
    let connections = server.connect(count.min(CONNECTIONS_MAX)).await?;
    let stream = watch(server).await?;

    let window = Window::starting_now(&plan);
    let writer = |to: &Connection| StampedPut {
        client: KvClient::new(to.clone()),
        value: value.clone(),
        window,
        stamp: 0,
    };
    let writing = async {
        let generator = Generator::observe(rate);
        let writers = connections.iter().cycle().take(count as usize).map(writer);
        let clients = Clients::within(&plan, window).writing(&space, value_bytes);
        let writes = clients.run(writers).await;
        space.verdict()?;

        // The last put ends the watcher. If it fails, the watcher's deadline does.
        let _claim = space.claim(1, STAMP_BYTES);
        let mut last = writer(&connections[0]);
        last.value.truncate(STAMP_BYTES);
        last.expect(window.until);
        let _ = last.operate().await;
        anyhow::Ok((generator.finish(&writes), writes))
    };
    let watching = async { Ok(watchers::time_events(stream, window).await) };
    let ((open_loop, writes), mut events) = tokio::try_join!(writing, watching)?;

    if writes.operations + writes.unsent == 0 {
        let error = writes
            .error
            .as_deref()
            .unwrap_or("none was due within --duration");
        bail!("no put succeeded: {error}");
    }
    events.span = writes.span;
    events.last_sent = writes.last_sent;

    let sample = |series, tally| {
        drive::sample(
            format!("{series}:{rate}"),
            server,
            round,
            tally,
            Some(open_loop),
        )
    };
    Ok(Run {
        writes: sample(WRITE, &writes)?,
        events: sample(WATCH, &events)?,
    })
}

/// A client sends its puts one after the other. With this many clients, a put waits for its client
/// only if the one before it took both a second and twice the limit.
fn enough_clients(course: &Course, rate: u32) -> u32 {
    let interval = (2 * course.p99_max).max(Duration::from_secs(1));
    // A further client's first put would be due after the run.
    let interval = interval
        .min(course.plan.warm_up + course.plan.duration)
        .as_secs_f64();
    ((f64::from(rate) * interval).ceil() as u32).clamp(1, CLIENTS_MAX)
}

async fn watch(server: &Server) -> Result<WatchStream> {
    let connection = server.connect(1).await?.remove(0);
    let first = key(DIRECTORY, 0);
    let (revision, _) = watchers::revisions(&connection, &first).await?;

    let thread = Handle::current();
    let pinned = PinnedConnection { connection, thread };
    let mut stream = WatchStream::open_range(pinned, first, key(DIRECTORY, KEYS), 1, 0).await?;
    stream.resume_from = revision + 1;
    Ok(stream)
}

/// Puts a stamped value under a random key.
struct StampedPut {
    client: KvClient<Connection>,
    value: Bytes,
    window: Window,
    stamp: u64,
}

impl Operate for StampedPut {
    fn expect(&mut self, start: Instant) {
        self.stamp = watchers::stamp(&self.window, start);
    }

    async fn operate(&mut self) -> Result<(), Status> {
        let value = [&self.stamp.to_le_bytes()[..], &self.value[STAMP_BYTES..]].concat();
        let request = put(key(DIRECTORY, rand::random_range(0..KEYS)), &value.into());
        self.client.put(request).await.map(drop)
    }
}
