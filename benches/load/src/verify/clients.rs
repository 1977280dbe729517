//! The clients, watchers and observers of a run, which all write into one history.
//!
//! A client stays with its member through every fault, because a member that is cut off is the
//! likeliest to lie. A watcher moves on to the next member whenever its watch ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_history::{
    Client, History, Operation, Outcome, Request, Response, Revision, Watch, Workload,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::connection::{self, Connection};
use crate::timeline::Leadership;

const KEYS: u16 = 12;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Between the requests of a client, so that the history of an hour fits into memory.
const THINK_TIME: Duration = Duration::from_millis(10);
/// After a failure, and between two looks at a member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A cluster that takes longer to serve has failed.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);
const WATCH_LIFETIME: Duration = Duration::from_secs(7);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_PER_REPLICA: u32 = 10;

pub(super) struct Clients {
    shared: Arc<Shared>,
    /// They end by themselves, so that the history has every request that was sent.
    senders: JoinSet<()>,
    observers: JoinSet<()>,
    /// The client of [`Clients::probe`] and [`Clients::settle`].
    own: Sender,
}

struct Shared {
    start: Instant,
    endpoints: Vec<String>,
    serializable: bool,
    stopping: AtomicBool,
    history: Mutex<History>,
    leaders: Mutex<Vec<Leadership>>,
}

impl Clients {
    pub(super) async fn start(
        endpoints: &[String],
        count: u16,
        serializable: bool,
        seed: u64,
    ) -> Result<Self> {
        let first = Client::new(connection::connect(&Access::default(), &endpoints[0]).await?);
        let revision = first
            .revision()
            .await
            .context("cannot read the first revision")?;

        let shared = Arc::new(Shared {
            start: Instant::now(),
            endpoints: endpoints.to_vec(),
            serializable,
            stopping: AtomicBool::new(false),
            history: Mutex::new(History {
                revision,
                ..History::default()
            }),
            leaders: Mutex::default(),
        });

        let sender = |client| {
            let workload = Workload::new(client, KEYS, seed);
            Sender {
                shared: shared.clone(),
                client,
                workload,
                connection: None,
            }
        };
        let count = usize::from(count);
        let senders = (0..count)
            .map(|client| sender(client).run(client % endpoints.len()))
            .collect();

        let mut observers = JoinSet::new();
        for member in 0..endpoints.len() {
            observers.spawn(watch(shared.clone(), member, revision + 1));
            observers.spawn(observe(shared.clone(), member));
        }
        Ok(Self {
            own: sender(count),
            shared,
            senders,
            observers,
        })
    }

    pub(super) fn now(&self) -> Duration {
        self.shared.now()
    }

    /// Requires that the majority writes without the member `cut_off`, and then reads from that
    /// member. So a partition never ends before a stale read was possible.
    pub(super) async fn probe(&mut self, cut_off: usize) -> Result<()> {
        let deadline = self.now() + SERVE_TIMEOUT;
        let other = (cut_off + 1) % self.shared.endpoints.len();
        loop {
            let request = self.own.workload.next_request();
            if matches!(
                self.own.send(other, request).await,
                Some(Response::Written { .. })
            ) {
                break;
            }
            ensure!(
                self.now() < deadline,
                "the majority does not write while member {cut_off} is cut off"
            );
        }

        // Only a serializable read can be expected to get a response.
        while self.own.send(cut_off, Request::List).await.is_none() && self.shared.serializable {
            ensure!(
                self.now() < deadline,
                "member {cut_off} serves no serializable read while it is cut off"
            );
        }
        Ok(())
    }

    /// Ends the requests, reads every member, and requires that every watcher catches up.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.stop_sending().await;
        let deadline = self.now() + SERVE_TIMEOUT;
        let mut newest = 0;
        for member in 0..self.shared.endpoints.len() {
            loop {
                if let Some(Response::Read { revision, .. }) =
                    self.own.send(member, Request::List).await
                {
                    newest = newest.max(revision);
                    break;
                }
                ensure!(
                    self.now() < deadline,
                    "member {member} does not serve after the faults"
                );
            }
        }

        for watcher in 0..self.shared.endpoints.len() {
            while self
                .shared
                .resume_from(watcher)
                .is_none_or(|next| next <= newest)
            {
                ensure!(
                    self.now() < deadline,
                    "watcher {watcher} does not reach revision {newest} after the faults"
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    pub(super) async fn stop(mut self) -> (History, Vec<Leadership>) {
        self.observers.shutdown().await;
        self.stop_sending().await;
        (
            std::mem::take(&mut *self.shared.history.lock()),
            std::mem::take(&mut *self.shared.leaders.lock()),
        )
    }

    async fn stop_sending(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.senders).join_all().await;
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Waits a little if it fails, so that callers can simply try again.
    async fn connect(&self, member: usize) -> Option<Connection> {
        let connected = in_time(connection::connect(
            &Access::default(),
            &self.endpoints[member],
        ))
        .await;
        if connected.is_none() {
            sleep(POLL_INTERVAL).await;
        }
        connected
    }

    fn resume_from(&self, watcher: usize) -> Option<Revision> {
        self.history
            .lock()
            .watches
            .iter()
            .rfind(|watch| watch.client == watcher)
            .map(Watch::resume_from)
    }
}

async fn in_time<T, E>(call: impl Future<Output = Result<T, E>>) -> Option<T> {
    timeout(REQUEST_TIMEOUT, call).await.ok()?.ok()
}

struct Sender {
    shared: Arc<Shared>,
    client: usize,
    workload: Workload,
    /// With its member. It is dropped after a failure.
    connection: Option<(usize, Connection)>,
}

impl Sender {
    async fn run(mut self, member: usize) {
        while !self.shared.stopping.load(Ordering::Relaxed) {
            let request = self.workload.next_request();
            self.send(member, request).await;
            sleep(THINK_TIME).await;
        }
    }

    /// Records the request, unless the member cannot be reached.
    async fn send(&mut self, member: usize, request: Request) -> Option<Response> {
        let connection = match self.connection.take() {
            Some((connected, connection)) if connected == member => connection,
            _ => self.shared.connect(member).await?,
        };

        let sent = Client::new(connection.clone())
            .serializable(self.shared.serializable)
            .send(&request);
        let invoked = self.shared.now();
        let outcome = timeout(REQUEST_TIMEOUT, sent)
            .await
            .unwrap_or_else(|_| Outcome::Unknown("no response".into()));
        let completed = self.shared.now();

        self.workload.observe(&request, &outcome);
        let operation = Operation {
            client: self.client,
            member,
            invoked,
            completed,
            request,
            outcome: outcome.clone(),
        };
        self.shared.history.lock().operations.push(operation);

        let Outcome::Done(response) = outcome else {
            sleep(POLL_INTERVAL).await;
            return None;
        };
        // Kept only after a success, so a failure leads to a new connection.
        self.connection = Some((member, connection));
        Some(response)
    }
}

async fn watch(shared: Arc<Shared>, watcher: usize, first: Revision) {
    for member in (0..shared.endpoints.len()).cycle().skip(watcher) {
        let from = shared.resume_from(watcher).unwrap_or(first);
        let Some(connection) = shared.connect(member).await else {
            continue;
        };

        let watching = Client::new(connection)
            .previous_values(watcher % 2 == 1)
            .watch(from);
        if let Some(mut watching) = in_time(watching).await {
            let index = {
                let watches = &mut shared.history.lock().watches;
                watches.push(Watch {
                    client: watcher,
                    member,
                    from,
                    deliveries: Vec::new(),
                });
                watches.len() - 1
            };

            let end = shared.now() + WATCH_LIFETIME;
            let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
            while shared.now() < end {
                tokio::select! {
                    delivery = watching.next() => {
                        let Some(delivery) = delivery else { break };
                        shared.history.lock().watches[index].deliveries.push((shared.now(), delivery));
                    }
                    _ = progress.tick() => watching.request_progress(),
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Notes when the member takes itself for the leader, and what it holds.
async fn observe(shared: Arc<Shared>, member: usize) {
    loop {
        let Some(connection) = shared.connect(member).await else {
            continue;
        };
        let mut maintenance = MaintenanceClient::new(connection.clone());
        let mut leading_since = None;
        for poll in 0_u32.. {
            sleep(POLL_INTERVAL).await;
            let Some(status) = in_time(maintenance.status(pb::StatusRequest {})).await else {
                break;
            };
            let status = status.into_inner();
            let now = shared.now();
            let leads = status
                .header
                .is_some_and(|header| header.member_id == status.leader);
            let previous = std::mem::replace(&mut leading_since, leads.then_some(now));
            if leads && let Some(from) = previous {
                let mut leaders = shared.leaders.lock();
                match leaders
                    .iter_mut()
                    .rfind(|known| known.member == member)
                    .filter(|known| known.until == from)
                {
                    Some(known) => known.until = now,
                    None => leaders.push(Leadership {
                        member,
                        from,
                        until: now,
                    }),
                }
            }

            if poll % POLLS_PER_REPLICA == 0 {
                let read = Client::new(connection.clone()).replica(member);
                let replica = in_time(read).await;
                shared.history.lock().replicas.extend(replica);
            }
        }
    }
}
