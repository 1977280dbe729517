//! The failover drill of `kontiki dev`: faults on request, and a record of what they do to leader,
//! writes and pods.
//!
//! The client counts up a Lease, each write conditional on the last. After a failure it reads the
//! Lease again; a count below the last acknowledged one would be lost writes. It runs only while
//! the page is open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kontiki_admin::{api, etcd};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_schema::typed::coordination_v1;
use kube::Client;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::App;
use super::item::Health;

/// How much of the past is kept and drawn.
pub(super) const WINDOW: Duration = Duration::from_secs(60);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const DRAW_INTERVAL: Duration = Duration::from_millis(250);
/// After this time, a client goes to the next server.
const TIMEOUT: Duration = Duration::from_millis(500);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const LEASE: &str = "kontiki-failover-drill";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Kill,
    Pause,
    Resume,
    Restart,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Fault {
    pub process: String,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    Paused,
    Down,
}

pub struct Server {
    pub name: String,
    pub api: Client,
    pub store_url: String,
}

pub struct Drill {
    servers: Vec<Server>,
    store: etcd::Access,
    faults: mpsc::Sender<Fault>,
    pub(super) processes: watch::Receiver<Vec<(String, State)>>,
    pub(super) record: Mutex<Record>,
}

/// The values of something over time, each with the time at which it began.
pub(super) type Lane<T> = VecDeque<(Instant, T)>;

#[derive(Default)]
pub(super) struct Record {
    pub faults: Lane<Fault>,
    /// Name and term.
    pub leader: Lane<Option<(String, u64)>>,
    pub writes: Lane<()>,
    /// Ready pods, by node.
    pub pods: BTreeMap<String, Lane<usize>>,
    pub acknowledged: u64,
    pub lost: u64,
}

impl Record {
    fn forget_lanes(&mut self) {
        *self = Self {
            acknowledged: self.acknowledged,
            lost: self.lost,
            ..Self::default()
        };
    }
}

/// Keeps the last entry from before the window, whose value lasts into it.
fn push<T>(lane: &mut Lane<T>, value: T) {
    lane.push_back((Instant::now(), value));
    while lane.get(1).is_some_and(|(time, _)| time.elapsed() > WINDOW) {
        lane.pop_front();
    }
}

fn sample<T: PartialEq>(lane: &mut Lane<T>, value: T) {
    if lane.back().is_none_or(|(_, last)| *last != value) {
        push(lane, value);
    }
}

impl Drill {
    pub fn new(
        servers: Vec<Server>,
        store: etcd::Access,
        faults: mpsc::Sender<Fault>,
        processes: watch::Receiver<Vec<(String, State)>>,
    ) -> Self {
        Self {
            servers,
            store,
            faults,
            processes,
            record: Mutex::default(),
        }
    }

    /// Returns whether there is such a process.
    pub(super) fn inject(&self, fault: Fault) -> bool {
        let is_known = self
            .processes
            .borrow()
            .iter()
            .any(|(name, _)| *name == fault.process);
        if is_known && self.faults.try_send(fault.clone()).is_ok() {
            push(&mut self.record.lock().faults, fault);
        }
        is_known
    }

    /// Never returns.
    pub(super) async fn run(&self, app: &Arc<App>) {
        // The time since the last run was no gap.
        self.record.lock().forget_lanes();

        let terms = Mutex::new(BTreeMap::new());
        let asking = join_all(
            self.servers
                .iter()
                .map(|server| self.ask_for_leadership(server, &terms)),
        );
        let drawing = async {
            loop {
                sleep(DRAW_INTERVAL).await;
                app.changed.send_replace(());
            }
        };
        tokio::join!(self.write(), asking, self.observe(app, &terms), drawing);
    }

    async fn write(&self) {
        let mut lease = None::<Value>;
        let mut acknowledged = 0;
        for Server { api, .. } in self.servers.iter().cycle() {
            loop {
                sleep(WRITE_INTERVAL).await;
                let is_write = lease.is_some();
                let Ok(Ok(stored)) = timeout(TIMEOUT, step(api, lease.take())).await else {
                    break;
                };

                let count = transitions(&stored);
                let mut record = self.record.lock();
                if is_write {
                    record.acknowledged += 1;
                    push(&mut record.writes, ());
                } else {
                    record.lost += u64::saturating_sub(acknowledged, count);
                }
                lease = Some(stored);
                acknowledged = count;
            }
        }
    }

    /// Keeps the server's term in `terms` while it says that it leads.
    async fn ask_for_leadership<'a>(
        &self,
        server: &'a Server,
        terms: &Mutex<BTreeMap<&'a str, u64>>,
    ) {
        let mut client = None;
        loop {
            let asking = async {
                if client.is_none() {
                    client = Some(MaintenanceClient::new(
                        self.store.connect(&server.store_url).await.ok()?,
                    ));
                }
                let status = client
                    .as_mut()?
                    .status(pb::StatusRequest {})
                    .await
                    .ok()?
                    .into_inner();
                (status.header?.member_id == status.leader).then_some(status.raft_term)
            };

            match timeout(TIMEOUT, asking).await.ok().flatten() {
                Some(term) => terms.lock().insert(&server.name, term),
                None => terms.lock().remove(&*server.name),
            };
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn observe(&self, app: &Arc<App>, terms: &Mutex<BTreeMap<&str, u64>>) {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let caches = app.caches();
            let mut record = self.record.lock();
            // A deposed leader may still claim to lead, so the highest term wins.
            let leader = terms
                .lock()
                .iter()
                .max_by_key(|(_, term)| **term)
                .map(|(name, term)| ((*name).to_owned(), *term));
            sample(&mut record.leader, leader);

            for node in caches.nodes().items.values() {
                let pods = caches
                    .pods()
                    .items
                    .values()
                    .filter(|pod| pod.node == node.name && pod.health == Health::Good);
                sample(
                    record.pods.entry(node.name.clone()).or_default(),
                    pods.count(),
                );
            }
        }
    }
}

/// Counts the Lease up, or reads it if it is not known. Returns it as stored.
async fn step(client: &Client, lease: Option<Value>) -> Result<Value, api::Failure> {
    let path = format!("{LEASES}/{LEASE}");
    let Some(mut lease) = lease else {
        return match api::get(client, &path).await {
            Err(failure) if failure.code == Some(404) => {
                api::post(client, LEASES, &json!({"metadata": {"name": LEASE}})).await
            }
            read => read,
        };
    };

    lease["spec"]["leaseTransitions"] = (transitions(&lease) + 1).into();
    let request = http::Request::put(path).header(http::header::CONTENT_TYPE, "application/json");
    api::send(client, request, lease.to_string().into_bytes()).await
}

fn transitions(lease: &Value) -> u64 {
    let count = coordination_v1::Lease::of(lease).spec().lease_transitions();
    count.map_or(0, i64::unsigned_abs)
}
