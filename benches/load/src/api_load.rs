//! Clients and [`watchers`] of the Kubernetes API, which record a [`History`] for its checker.
//!
//! The caller brings the servers and the faults: `kontiki bench verify --api` does, and so do the
//! tests that put faults between an API server and its store.

mod watchers;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_history::kubernetes::{
    Client, Guarantee, History, ListForm, Operation, Outcome, Request, ResourceVersion, Server,
    Violation, Workload,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Longer than a server waits for its store, so that the client gets the server's verdict.
const PATIENT: Duration = Duration::from_secs(20);
/// For each read or page, and for the writes of one client per server, which the server has to
/// abandon.
const IMPATIENT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A cluster that takes longer to serve has failed.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
const RIVALRY: f64 = 0.5;
/// A client with a private object only writes, which costs more.
const PRIVATE_SLOWDOWN: u32 = 2;

pub struct Settings {
    /// Each must have `default_retry` off, or it would repeat a write that got 504.
    pub servers: Vec<kube::Config>,
    /// It must exist, and have no ConfigMap whose name begins with `verify-`.
    pub namespace: String,
    pub clients: usize,
    /// The mean pause between two requests of a client.
    pub think_time: Duration,
    /// It decides the requests, and for how many objects the clients contend.
    pub seed: u64,
}

pub struct ApiLoad {
    shared: Arc<Shared>,
    /// They end by themselves, so that the history has every request that was sent.
    clients: JoinSet<()>,
    /// They resume from the start to the end, and so give the checker the order of all changes.
    recorders: JoinSet<()>,
    /// The client of probes and of the last write.
    own: usize,
    workload: Workload,
}

struct Shared {
    client: Client<Connection>,
    servers: usize,
    start: Instant,
    history: Mutex<History>,
    stopping: AtomicBool,
    /// The version at which the recorders end.
    end: AtomicU64,
    /// The highest version that a recorder has reached.
    recorded: AtomicU64,
    /// The highest version that a recorder has needed, and found compacted.
    compacted: AtomicU64,
    /// The changes that no server would deliver, and that were read from lists.
    listed_changes: AtomicUsize,
}

/// When a client sends its requests, and who sends them too.
struct Pace {
    think_time: Duration,
    /// The client that at times sends the same write at the same moment, as two replicas of a
    /// controller would. Clients that pause would otherwise rarely race when a fault strikes.
    rival: usize,
    /// The share of the writes that the rival sends too, of those that it can.
    rivalry: f64,
    random: StdRng,
}

struct Connection(kube::Client);

impl Server for Connection {
    type Body = kube::client::Body;
    type Error = kube::Error;

    async fn send(
        &self,
        request: http::Request<Vec<u8>>,
    ) -> Result<http::Response<Self::Body>, Self::Error> {
        let query = request.uri().query().unwrap_or_default();
        let is_page = query.split('&').any(|pair| pair.starts_with("limit="));
        let sending = self.0.send(request.map(Into::into));
        if !is_page {
            return sending.await;
        }

        // With one limit for all its pages, hardly any list would end on a busy cluster.
        timeout(IMPATIENT, sending)
            .await
            .map_err(|elapsed| kube::Error::Service(elapsed.into()))?
    }
}

impl ApiLoad {
    /// # Errors
    /// If the first server does not list the ConfigMaps.
    pub async fn start(settings: Settings) -> Result<Self> {
        let servers = settings.servers.len();
        let connect = |config: kube::Config| config.try_into().map(Connection);
        let connections: Result<_, _> = settings.servers.into_iter().map(connect).collect();
        let client = Client::new(connections?, &settings.namespace);
        let version = first_version(&client).await?;

        let shared = Arc::new(Shared {
            client,
            servers,
            start: Instant::now(),
            history: Mutex::new(History {
                version,
                ..History::default()
            }),
            stopping: AtomicBool::new(false),
            end: AtomicU64::new(u64::MAX),
            compacted: AtomicU64::new(0),
            recorded: AtomicU64::new(version.0),
            listed_changes: AtomicUsize::new(0),
        });

        let objects = 2 + (settings.seed % 5) as u16;
        let workload = |client| Workload::new(client, objects, settings.seed);
        let mut clients = JoinSet::new();
        // After the clients that contend, each server has one with a private object.
        let count = settings.clients + servers;
        for client in 0..count {
            let is_private = client >= settings.clients;
            let (workload, think_time) = if is_private {
                let think_time = PRIVATE_SLOWDOWN * settings.think_time;
                (Workload::private(client, settings.seed), think_time)
            } else {
                (workload(client), settings.think_time)
            };
            let pace = Pace {
                think_time,
                rival: count + 1 + client,
                rivalry: if is_private { 1.0 } else { RIVALRY },
                random: StdRng::seed_from_u64(settings.seed ^ (client as u64) << 32),
            };
            clients.spawn(shared.clone().work(client, workload, pace));
        }
        clients.spawn(shared.clone().inform());

        let recorders = (0..servers)
            .map(|server| shared.clone().record(server, version))
            .collect();
        Ok(Self {
            shared,
            clients,
            recorders,
            own: count,
            workload: workload(count),
        })
    }

    /// Shows the history so far to `look`.
    pub fn inspect<T>(&self, look: impl FnOnce(&History) -> T) -> T {
        look(&self.shared.history.lock())
    }

    /// When the history's clock began.
    pub(crate) fn epoch(&self) -> Instant {
        self.shared.start
    }

    /// The version up to which the history has all changes.
    pub(crate) fn recorded(&self) -> ResourceVersion {
        ResourceVersion(self.shared.recorded.load(Ordering::Relaxed))
    }

    pub(crate) fn listed_changes(&self) -> usize {
        self.shared.listed_changes.load(Ordering::Relaxed)
    }

    /// Sends requests to `server` until one has changed an object.
    pub(crate) async fn await_write(&mut self, server: usize) -> Result<()> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        loop {
            let request = self.workload.next_request();
            let outcome = self.send(server, &request).await;
            self.workload.observe(&request, &outcome);

            if request.is_write() && matches!(outcome, Outcome::Done(_)) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{request}: {outcome}");
        }
    }

    /// Asks `server` for a consistent list, which may fail.
    pub(crate) async fn list(&self, server: usize) -> Outcome {
        self.send(server, &Request::List(ListForm::Latest)).await
    }

    /// Requires that each server answers a consistent list.
    pub(crate) async fn await_serving(&self) -> Result<()> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        for server in 0..self.shared.servers {
            loop {
                let outcome = self.list(server).await;
                if outcome.version().is_some() {
                    break;
                }
                ensure!(
                    Instant::now() < deadline,
                    "server {server} does not serve after the faults: {outcome}"
                );
            }
        }
        Ok(())
    }

    async fn send(&self, server: usize, request: &Request) -> Outcome {
        self.shared.send(self.own, server, request, IMPATIENT).await
    }

    /// Lets the requests in flight end.
    pub async fn stop_sending(&mut self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        // Not `join_all`, which would abort the clients if this future were dropped.
        while let Some(joined) = self.clients.join_next().await {
            joined.expect("a client does not panic");
        }
    }

    /// Ends the requests, and makes the write that ends the history. Call it once the faults are
    /// healed.
    ///
    /// # Errors
    /// If a server does not serve, or no watch delivers that write.
    pub async fn settle(&mut self) -> Result<()> {
        self.stop_sending().await;
        self.await_serving().await?;

        let deadline = Instant::now() + SERVE_TIMEOUT;
        let end = loop {
            let request = self.workload.generate();
            let outcome = self.shared.send(self.own, 0, &request, PATIENT).await;
            if let Some(version) = outcome.version() {
                break version;
            }
            ensure!(Instant::now() < deadline, "the last write fails: {outcome}");
        };

        self.shared.end.store(end.0, Ordering::Relaxed);
        // A gap that a compaction has made is no fault of the servers. The checker reports it.
        let is_lost = || self.shared.compacted.load(Ordering::Relaxed) >= self.recorded().0;
        while self.recorded() < end && !is_lost() {
            ensure!(
                Instant::now() < deadline,
                "no watch goes beyond {}, but the last write is at {end}",
                self.recorded()
            );
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    pub async fn stop(mut self) -> History {
        self.stop_sending().await;
        self.shared.end.store(0, Ordering::Relaxed);
        self.recorders.join_all().await;
        std::mem::take(&mut *self.shared.history.lock())
    }
}

async fn first_version(client: &Client<Connection>) -> Result<ResourceVersion> {
    let deadline = Instant::now() + SERVE_TIMEOUT;
    loop {
        let list = Request::List(ListForm::Latest);
        let outcome = timeout(PATIENT, client.send(0, &list)).await;
        let outcome = outcome.context("the first server does not answer")?;
        if let Some(version) = outcome.version() {
            return Ok(version);
        }

        if Instant::now() > deadline {
            bail!("the first server does not list ConfigMaps: {outcome}");
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Shared {
    /// A client stays with its server, so that a server that is cut off holds up only its own.
    async fn work(self: Arc<Self>, client: usize, mut workload: Workload, mut pace: Pace) {
        let server = client % self.servers;
        while !self.stopping.load(Ordering::Relaxed) {
            let request = workload.next_request();
            let is_paged = matches!(request, Request::List(ListForm::Paged { .. }));
            let is_patient = is_paged || (request.is_write() && client >= self.servers);
            let limit = if is_patient { PATIENT } else { IMPATIENT };

            let has_rival = can_be_rivalled(&request) && pace.random.random_bool(pace.rivalry);
            let rival_server = pace.random.random_range(0..self.servers);
            let rival = async {
                if has_rival {
                    self.send(pace.rival, rival_server, &request, limit).await;
                }
            };
            let (outcome, ()) = tokio::join!(self.send(client, server, &request, limit), rival);

            workload.observe(&request, &outcome);
            if !pace.think_time.is_zero() {
                sleep(pace.think_time.mul_f64(pace.random.random_range(0.0..2.0))).await;
            }
        }
    }

    /// Waits a little if the server does not serve, so that callers can simply try again.
    async fn send(
        &self,
        client: usize,
        server: usize,
        request: &Request,
        limit: Duration,
    ) -> Outcome {
        let invoked = self.start.elapsed();
        let outcome = timeout(limit, self.client.send(server, request))
            .await
            .unwrap_or_else(|_| Outcome::Unanswered("the client gave up".into()));

        let operation = Operation {
            client,
            server,
            invoked,
            completed: self.start.elapsed(),
            request: request.clone(),
            outcome: outcome.clone(),
        };
        self.history.lock().operations.push(operation);

        if !is_served(&outcome) {
            sleep(RETRY_PAUSE).await;
        }
        outcome
    }
}

/// Whether it is a write of which only one of two equal ones may succeed.
fn can_be_rivalled(request: &Request) -> bool {
    match request {
        Request::Create { .. } | Request::Delete { .. } => true,
        Request::Update { version, .. } => version.is_some(),
        Request::Get { .. }
        | Request::List(_)
        | Request::Generate { .. }
        | Request::SetCount { .. }
        | Request::Append { .. } => false,
    }
}

/// Whether the server has carried out the request, or refused it for good.
pub(crate) fn is_served(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Done(_) => true,
        Outcome::Failed(status) => status.code < 500 && !status.has_retry_after,
        Outcome::Unsent | Outcome::Unanswered(_) | Outcome::Malformed(_) => false,
    }
}

/// The first violation of each guarantee, in lines with its operations.
pub fn explain<'a>(history: &History, violations: &'a [Violation]) -> Vec<(&'a Violation, String)> {
    let mut first: BTreeMap<Guarantee, &Violation> = BTreeMap::new();
    for violation in violations {
        first.entry(violation.guarantee).or_insert(violation);
    }

    let explained = |violation: &'a Violation| {
        let mut text = violation.to_string();
        for &index in &violation.operations {
            let _ = write!(text, "\n  #{index} {}", history.operations[index]);
        }
        (violation, text)
    };
    first.into_values().map(explained).collect()
}
