//! Clients and watchers of the Kubernetes API, which record a [`History`] for its checker.
//!
//! The test brings the servers and the faults. The cluster must be new: the load uses the namespace
//! `default`.

mod tally;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kontiki_eventually::{eventually, wait_until};
use kontiki_history::kubernetes::{
    Client, Guarantee, History, ListForm, Operation, Outcome, Request, ResourceVersion, Server,
    Violation, Watch, Workload, check,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use self::tally::Tally;

const CLIENTS_PER_SERVER: usize = 4;
/// Longer than a server waits for its store, so that the client gets the server's verdict.
const PATIENT: Duration = Duration::from_secs(20);
/// For all reads, and for the writes of one client per server, which the server has to abandon.
const IMPATIENT: Duration = Duration::from_secs(2);
/// Watches are short, because each end brings a bookmark and a move to another server.
const WATCH_TIMEOUT_S: u64 = 1;
/// A watch that its server has not ended by then is dropped.
const WATCH_TIME_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const VIOLATIONS_SHOWN_PER_GUARANTEE: usize = 5;

pub struct ApiLoad {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
    /// They resume from the start to the end, and so give the checker the order of all changes.
    recorders: JoinSet<()>,
}

struct Shared {
    client: Client<Connection>,
    servers: usize,
    start: Instant,
    history: Mutex<History>,
    stop: AtomicBool,
    /// The version of the last write, once there is one.
    end: AtomicU64,
    /// The highest version that a recorder has reached.
    recorded: AtomicU64,
}

struct Connection(kube::Client);

impl Server for Connection {
    type Body = kube::client::Body;
    type Error = kube::Error;

    async fn send(
        &self,
        request: http::Request<Vec<u8>>,
    ) -> Result<http::Response<Self::Body>, Self::Error> {
        self.0.send(request.map(Into::into)).await
    }
}

impl ApiLoad {
    /// The seed decides the requests, and for how many objects the clients contend.
    pub async fn start(servers: Vec<kube::Config>, seed: u64) -> Self {
        let count = servers.len();
        let connect = |mut config: kube::Config| {
            // kube would repeat a write that got 504.
            config.default_retry = false;
            Connection(config.try_into().unwrap())
        };
        let client = Client::new(servers.into_iter().map(connect).collect(), "default");

        let mut version = None;
        eventually("the first server lists", async || {
            let list = Request::List(ListForm::Latest);
            version = client.send(0, &list).await.version();
            version.is_some()
        })
        .await;
        let version = version.unwrap();

        let shared = Arc::new(Shared {
            client,
            servers: count,
            start: Instant::now(),
            history: Mutex::new(History {
                version,
                ..History::default()
            }),
            stop: AtomicBool::new(false),
            end: AtomicU64::new(u64::MAX),
            recorded: AtomicU64::new(0),
        });

        let objects = 2 + (seed % 5) as u16;
        let mut clients = JoinSet::new();
        for client in 0..count * CLIENTS_PER_SERVER {
            let workload = Workload::new(client, objects, seed);
            clients.spawn(shared.clone().work(client, workload));
        }
        clients.spawn(shared.clone().inform());

        let recorders = (0..count)
            .map(|server| shared.clone().record(server, version))
            .collect();
        Self {
            shared,
            clients,
            recorders,
        }
    }

    pub fn tally(&self) -> Tally {
        Tally::of(&self.shared.history.lock().unwrap())
    }

    /// Lets the requests in flight end. Call it once the faults are healed.
    pub async fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.clients).join_all().await;
    }

    /// Ends the history, and fails the test unless the checker accepts it. Returns the last tally.
    pub async fn verify(mut self) -> Tally {
        self.stop().await;
        let shared = self.shared;

        let end = shared.conclude().await;
        shared.end.store(end.0, Ordering::Relaxed);
        wait_until("a watch delivers the last write", || {
            shared.recorded.load(Ordering::Relaxed) >= end.0
        })
        .await;
        // A recorder that lags may have lost its version everywhere, and would never end.
        shared.end.store(0, Ordering::Relaxed);
        self.recorders.join_all().await;

        let history = shared.history.lock().unwrap();
        let violations = check(&history).unwrap_or_else(|gap| panic!("{gap}"));
        let tally = Tally::of(&history);
        assert!(
            violations.is_empty(),
            "{tally}\n{}",
            describe(&history, &violations)
        );
        tally
    }
}

impl Shared {
    /// A client stays with its server, so that a server that is cut off holds up only its own.
    async fn work(self: Arc<Self>, client: usize, mut workload: Workload) {
        let server = client % self.servers;
        while !self.stop.load(Ordering::Relaxed) {
            let request = workload.next_request();
            let is_patient = request.is_write() && client >= self.servers;
            let limit = if is_patient { PATIENT } else { IMPATIENT };

            let outcome = self.send(client, server, &request, limit).await;
            workload.observe(&request, &outcome);
            let is_served = match &outcome {
                Outcome::Done(_) => true,
                Outcome::Failed(status) => status.code < 500 && !status.has_retry_after,
                Outcome::Unsent | Outcome::Unanswered(_) | Outcome::Malformed(_) => false,
            };
            if !is_served {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Lists through each server, and then makes the write that ends the history.
    async fn conclude(&self) -> ResourceVersion {
        let client = self.servers * CLIENTS_PER_SERVER;
        for server in 0..self.servers {
            eventually(&format!("server {server} lists again"), async || {
                let list = Request::List(ListForm::Latest);
                let outcome = self.send(client, server, &list, PATIENT).await;
                outcome.version().is_some()
            })
            .await;
        }

        let mut workload = Workload::new(client, 1, 0);
        let mut version = None;
        eventually("the last write succeeds", async || {
            let outcome = self.send(client, 0, &workload.generate(), PATIENT).await;
            version = outcome.version();
            version.is_some()
        })
        .await;
        version.unwrap()
    }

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
        self.history.lock().unwrap().operations.push(operation);
        outcome
    }

    /// Starts again and again with initial events, each time on the next server.
    async fn inform(self: Arc<Self>) {
        let servers = (0..self.servers).cycle();
        for server in servers.take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            self.watch(server, None).await;
        }
    }

    async fn record(self: Arc<Self>, mut server: usize, mut position: ResourceVersion) {
        while position.0 < self.end.load(Ordering::Relaxed) {
            position = self.watch(server, Some(position)).await.unwrap_or(position);
            self.recorded.fetch_max(position.0, Ordering::Relaxed);
            server = (server + 1) % self.servers;
        }
    }

    /// Returns the version of the last delivery.
    async fn watch(
        &self,
        server: usize,
        after: Option<ResourceVersion>,
    ) -> Option<ResourceVersion> {
        let mut watch = Watch {
            server,
            invoked: self.start.elapsed(),
            after,
            deliveries: Vec::new(),
        };

        let mut position = None;
        let reading = async {
            let mut watching = self.client.watch(server, after, WATCH_TIMEOUT_S).await?;
            loop {
                let delivery = watching.next().await?;
                position = delivery.version().or(position);
                watch.deliveries.push((self.start.elapsed(), delivery));

                if position.is_some_and(|it| it.0 >= self.end.load(Ordering::Relaxed)) {
                    return Some(());
                }
            }
        };
        let _ = timeout(WATCH_TIME_MAX, reading).await;
        self.history.lock().unwrap().watches.push(watch);

        if position.is_none() {
            sleep(RETRY_PAUSE).await;
        }
        position
    }
}

/// The first violations of each guarantee, with their operations.
fn describe(history: &History, violations: &[Violation]) -> String {
    let mut by_guarantee: BTreeMap<Guarantee, Vec<&Violation>> = BTreeMap::new();
    for violation in violations {
        let same = by_guarantee.entry(violation.guarantee).or_default();
        same.push(violation);
    }

    let mut text = String::new();
    for (guarantee, violations) in by_guarantee {
        writeln!(text, "violations of {guarantee}: {}", violations.len()).unwrap();
        for violation in violations.iter().take(VIOLATIONS_SHOWN_PER_GUARANTEE) {
            writeln!(text, "  {violation}").unwrap();
            for &index in &violation.operations {
                writeln!(text, "    {}", history.operations[index]).unwrap();
            }
        }
    }
    text
}
