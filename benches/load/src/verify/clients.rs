//! The clients, [`watchers`] and observers of a round, which all write into one history.
//!
//! A client stays with its member through every fault, because a member that is cut off is the
//! likeliest to lie.

mod watchers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_history::{Client, History, Mix, Operation, Outcome, Request, Response, Workload};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::episode::Traffic;
use super::leaders::Leaders;
use crate::access::Access;
use crate::connection::{self, Connection};
use crate::timeline::Leadership;

const KEYS: u16 = 12;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Between the requests of a client.
const THINK_TIME: Duration = Duration::from_millis(10);
/// The same for [`Mix::Writes`], which keeps the members busy.
const BUSY_THINK_TIME: Duration = Duration::from_millis(1);
/// After a failure, and while waiting for the watchers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A cluster that takes longer to serve has failed.
const SERVE_TIMEOUT: Duration = Duration::from_secs(30);
const GUEST_NUMBERS: usize = 1 << 31;
const REPLICA_INTERVAL: Duration = Duration::from_millis(500);

/// Whom the clients ask, and what.
pub(super) struct Settings {
    pub endpoints: Vec<String>,
    pub access: Access,
    pub clients: u16,
    pub mix: Mix,
    pub serializable: bool,
    pub seed: u64,
    /// The clients' own directory in a store that others use. There they never compact, and keep
    /// their pace.
    pub guest_in: Option<String>,
}

pub(super) struct Clients {
    shared: Arc<Shared>,
    /// They end by themselves, so that the history has every request that was sent.
    senders: JoinSet<()>,
    observers: JoinSet<()>,
    leaders: Leaders,
    /// The client of [`Traffic`] and of [`Clients::settle`].
    own: Sender,
}

struct Shared {
    settings: Settings,
    start: Instant,
    stopping: AtomicBool,
    /// The highest revision in any response.
    newest: AtomicI64,
    /// The highest revision of a compaction that may have taken effect.
    compacted: AtomicI64,
    history: Mutex<History>,
}

impl Settings {
    fn client(&self, connection: Connection) -> Client<Connection> {
        match &self.guest_in {
            Some(directory) => Client::new(connection).within(directory),
            None => Client::new(connection),
        }
    }
}

impl Clients {
    pub(super) async fn start(settings: Settings) -> Result<Self> {
        let first = connection::connect(&settings.access, &settings.endpoints[0]).await?;
        let revision = settings
            .client(first)
            .revision()
            .await
            .context("cannot read the first revision")?;

        let shared = Arc::new(Shared {
            settings,
            start: Instant::now(),
            stopping: AtomicBool::new(false),
            newest: AtomicI64::new(revision),
            compacted: AtomicI64::new(0),
            history: Mutex::new(History {
                revision,
                ..History::default()
            }),
        });

        let Settings { mix, seed, .. } = shared.settings;
        // A client's number decides its lease ids, which all users of a store share.
        let first_number = match shared.settings.guest_in {
            Some(_) => rand::random_range(0..GUEST_NUMBERS),
            None => 0,
        };
        let sender = |client| Sender {
            shared: shared.clone(),
            client,
            workload: Workload::new(first_number + client, KEYS, seed).with_mix(mix),
            connection: None,
        };
        let count = usize::from(shared.settings.clients);
        let senders = (0..count)
            .map(|client| sender(client).run(client % shared.members()))
            .collect();

        let mut observers = JoinSet::new();
        watchers::spawn(&shared, &mut observers);
        for member in 0..shared.members() {
            observers.spawn(observe(shared.clone(), member));
        }
        Ok(Self {
            own: sender(count),
            leaders: Leaders::observe(
                &shared.settings.endpoints,
                &shared.settings.access,
                shared.start,
            ),
            shared,
            senders,
            observers,
        })
    }

    /// Ends the requests, writes once more, reads every member, and requires that the watchers
    /// catch up.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.stop_sending().await;
        let deadline = self.now() + SERVE_TIMEOUT;
        let written = self.own.write(0, deadline).await;
        written.context("the store takes no write after the faults")?;

        let mut newest = 0;
        for member in 0..self.shared.members() {
            loop {
                if let Some(Response::Read { revision, .. }) =
                    self.own.send(member, Request::List).await
                {
                    newest = newest.max(revision);
                    break;
                }
                ensure!(
                    self.now() < deadline,
                    "member {member} at {} does not serve after the faults",
                    self.shared.settings.endpoints[member]
                );
            }
        }

        while let Some(watcher) = watchers::behind(&self.shared, newest) {
            ensure!(
                self.now() < deadline,
                "watcher {watcher} does not reach revision {newest} after the faults"
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn stop(mut self) -> (History, Vec<Leadership>) {
        self.observers.shutdown().await;
        self.stop_sending().await;
        let history = std::mem::take(&mut *self.shared.history.lock());
        (history, self.leaders.stop())
    }

    async fn stop_sending(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.senders).join_all().await;
    }
}

impl Traffic for Clients {
    fn now(&self) -> Duration {
        self.shared.now()
    }

    async fn probe(&mut self, cut_off: usize) -> Result<()> {
        let deadline = self.now() + SERVE_TIMEOUT;
        let other = (cut_off + 1) % self.shared.members();
        let written = self.own.write(other, deadline).await;
        written.with_context(|| {
            format!("the majority does not write while member {cut_off} is cut off")
        })?;

        // Only a serializable read can be expected to get a response.
        while self.own.send(cut_off, Request::List).await.is_none()
            && self.shared.settings.serializable
        {
            ensure!(
                self.now() < deadline,
                "member {cut_off} serves no serializable read while it is cut off"
            );
        }
        Ok(())
    }

    async fn compact(&mut self, member: usize) {
        let revision = self.shared.newest.load(Ordering::Relaxed);
        self.own.send(member, Request::Compact { revision }).await;
    }
}

impl Shared {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn members(&self) -> usize {
        self.settings.endpoints.len()
    }

    /// Waits a little if it fails, so that callers can simply try again.
    async fn connect(&self, member: usize) -> Option<Connection> {
        let Settings {
            access, endpoints, ..
        } = &self.settings;
        let connected = in_time(connection::connect(access, &endpoints[member])).await;
        if connected.is_none() {
            sleep(POLL_INTERVAL).await;
        }
        connected
    }

    fn record(&self, operation: Operation) {
        if let Some(revision) = operation.outcome.revision() {
            self.newest.fetch_max(revision, Ordering::Relaxed);
        }
        if let Request::Compact { revision } = operation.request
            && !matches!(operation.outcome, Outcome::Refused(_))
        {
            self.compacted.fetch_max(revision, Ordering::Relaxed);
        }
        self.history.lock().operations.push(operation);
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
        let is_guest = self.shared.settings.guest_in.is_some();
        let think_time = match self.shared.settings.mix {
            Mix::Writes if !is_guest => BUSY_THINK_TIME,
            Mix::Writes | Mix::General | Mix::Compactions | Mix::Transactions => THINK_TIME,
        };
        while !self.shared.stopping.load(Ordering::Relaxed) {
            let request = match self.workload.next_request() {
                Request::Compact { .. } if is_guest => Request::List,
                request => request,
            };
            self.send(member, request).await;
            sleep(think_time).await;
        }
    }

    /// Puts until one put succeeds, or fails with the last outcome at `deadline`.
    async fn write(&mut self, member: usize, deadline: Duration) -> Result<()> {
        loop {
            let mut requests = std::iter::repeat_with(|| self.workload.next_request());
            let is_plain = |it: &Request| {
                matches!(
                    it,
                    Request::Put { lease: None, .. } | Request::PutPair { .. }
                )
            };
            let put = requests.find(is_plain).expect("every mix has puts");
            if self.send(member, put).await.is_some() {
                return Ok(());
            }

            if self.shared.now() > deadline {
                let history = self.shared.history.lock();
                match history
                    .operations
                    .iter()
                    .rfind(|it| it.client == self.client)
                {
                    Some(last) => bail!("{}", last.outcome),
                    None => bail!("member {member} takes no connection"),
                }
            }
        }
    }

    /// Records the request, unless the member cannot be reached.
    async fn send(&mut self, member: usize, request: Request) -> Option<Response> {
        let connection = match self.connection.take() {
            Some((connected, connection)) if connected == member => connection,
            _ => self.shared.connect(member).await?,
        };

        let sent = self
            .shared
            .settings
            .client(connection.clone())
            .serializable(self.shared.settings.serializable)
            .send(&request);
        let invoked = self.shared.now();
        let outcome = timeout(REQUEST_TIMEOUT, sent)
            .await
            .unwrap_or_else(|_| Outcome::Unknown("no response".into()));
        let completed = self.shared.now();

        self.workload.observe(&request, &outcome);
        self.shared.record(Operation {
            client: self.client,
            member,
            invoked,
            completed,
            request,
            outcome: outcome.clone(),
        });

        let Outcome::Done(response) = outcome else {
            sleep(POLL_INTERVAL).await;
            return None;
        };
        // Kept only after a success, so a failure leads to a new connection.
        self.connection = Some((member, connection));
        Some(response)
    }
}

/// Notes what the member holds, again and again.
async fn observe(shared: Arc<Shared>, member: usize) {
    loop {
        let Some(connection) = shared.connect(member).await else {
            continue;
        };

        let client = shared.settings.client(connection);
        while let Some(replica) = in_time(client.replica(member)).await {
            shared.history.lock().replicas.push(replica);
            sleep(REPLICA_INTERVAL).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}
