//! Clients that call an application behind a Service and write to the API, and how long they fail.
//!
//! They send at a fixed pace without waiting for answers. A client that waited would measure its
//! own timeout.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::writer::connect;

/// A replica on each machine, so that every fault hits one.
pub const APPLICATION: &str = r#"---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, "hostname > /tmp/index.html; exec httpd -f -h /tmp"]
"#;
const NODE_PORT: u16 = 30080;

/// What the product promises. `cargo xtask drill --targets` holds an optimised build to it.
const TARGETS: GapLimits = GapLimits {
    writes: Duration::from_secs(3),
    application: Duration::from_secs(5),
};
/// These allow for a debug build on a loaded machine. A cluster that misses a fault takes 40 s or
/// more.
const LENIENT: GapLimits = GapLimits {
    writes: Duration::from_secs(20),
    application: Duration::from_secs(30),
};

const CALL_PACE: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_PACE: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// More than are under way at once. Writes to one object would conflict, and their retries would
/// keep a slow cluster slow.
const LEASES: usize = 16;
/// Only every third call meets a dead replica, so an outage ends after this long without a failure.
const CALM: Duration = Duration::from_secs(3);

struct GapLimits {
    writes: Duration,
    application: Duration,
}

/// What goes on through a step. The rest is only measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    Nothing,
    Writes,
    Everything,
}

pub struct Clients {
    promise: Promise,
    clients: Vec<Arc<Client>>,
    _runtime: Runtime,
}

/// The longest that each client has seen.
pub struct Gaps {
    /// The time between two acknowledgements, so at least [`WRITE_PACE`].
    writes: Vec<Duration>,
    /// The time from the first to the last failed call of an outage.
    application: Vec<Duration>,
    promise: Promise,
}

/// The client of one machine.
struct Client {
    address: String,
    kubeconfig: PathBuf,
    api: Mutex<Option<Api<Lease>>>,
    padding_bytes: AtomicUsize,
    writes: AtomicUsize,
    started: Instant,
    acknowledgements: Mutex<Vec<Instant>>,
    failed_calls: Mutex<Vec<Instant>>,
}

impl Clients {
    pub fn start<'a>(machines: impl Iterator<Item = &'a Machine>, promise: Promise) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();

        let clients: Vec<_> = machines.map(Client::new).map(Arc::new).collect();
        for client in &clients {
            runtime.spawn(repeat(CALL_PACE, client.clone(), Client::call));
            runtime.spawn(repeat(WRITE_PACE, client.clone(), Client::write));
        }
        Self {
            promise,
            clients,
            _runtime: runtime,
        }
    }

    /// Only while a fault needs it, because the store's quota is small.
    pub fn pad_writes(&self, bytes: usize) {
        for client in &self.clients {
            client.padding_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Goes on for `least`, and then until the promise is kept again or is broken. So the end of a
    /// fault never cuts a gap short.
    pub fn observe(&self, least: Duration) -> Gaps {
        std::thread::sleep(least);

        let since = Instant::now();
        let is_served = |client: &Arc<Client>| match self.promise {
            Promise::Nothing => true,
            Promise::Writes => client.has_written(since),
            Promise::Everything => client.has_written(since) && client.is_calm(),
        };
        while !self.clients.iter().all(is_served) && !self.gaps().are_too_long() {
            std::thread::sleep(CALL_PACE);
        }
        self.gaps()
    }

    fn gaps(&self) -> Gaps {
        let of_each =
            |gap: fn(&Client) -> Duration| self.clients.iter().map(|it| gap(it)).collect();
        Gaps {
            writes: of_each(Client::write_gap),
            application: of_each(Client::application_gap),
            promise: self.promise,
        }
    }
}

impl Gaps {
    pub fn are_too_long(&self) -> bool {
        let has_targets = std::env::var_os("KONTIKI_DRILL_TARGETS").is_some();
        let limits = if has_targets { TARGETS } else { LENIENT };
        let writes_paused = self.writes.iter().any(|gap| *gap > limits.writes);
        let calls_failed = self.application.iter().any(|gap| *gap > limits.application);

        match self.promise {
            Promise::Nothing => false,
            Promise::Writes => writes_paused,
            Promise::Everything => writes_paused || calls_failed,
        }
    }
}

impl fmt::Display for Gaps {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let note = match self.promise {
            Promise::Nothing => " (neither is limited)",
            Promise::Writes => " (only writes are limited)",
            Promise::Everything => "",
        };
        write!(
            formatter,
            "writes paused for {} s, the application failed for {} s{note}",
            seconds(&self.writes),
            seconds(&self.application)
        )
    }
}

fn seconds(gaps: &[Duration]) -> String {
    let each = gaps.iter().map(|gap| format!("{:.1}", gap.as_secs_f64()));
    each.collect::<Vec<_>>().join(" and ")
}

/// The replica that answers at this machine's node port.
pub fn call_once(address: &str) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(call(address))
}

async fn call(address: &str) -> Option<String> {
    let mut response = String::new();
    let exchange = async {
        let mut stream = TcpStream::connect((address, NODE_PORT)).await?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        stream.read_to_string(&mut response).await
    };
    timeout(CALL_TIMEOUT, exchange).await.ok()?.ok()?;

    let pod = response.lines().last()?;
    pod.starts_with("web-").then(|| pod.to_owned())
}

async fn repeat<Request>(pace: Duration, client: Arc<Client>, send: fn(Arc<Client>) -> Request)
where
    Request: Future<Output = ()> + Send + 'static,
{
    loop {
        tokio::spawn(send(client.clone()));
        sleep(pace).await;
    }
}

impl Client {
    fn new(machine: &Machine) -> Self {
        Self {
            address: machine.address.clone(),
            kubeconfig: machine.path(KUBECONFIG),
            api: Mutex::default(),
            padding_bytes: AtomicUsize::default(),
            writes: AtomicUsize::default(),
            started: Instant::now(),
            acknowledgements: Mutex::default(),
            failed_calls: Mutex::default(),
        }
    }

    async fn call(self: Arc<Self>) {
        let sent = Instant::now();
        if call(&self.address).await.is_none() {
            let mut failed = self.failed_calls.lock().unwrap();
            failed.push(sent);
            failed.sort();
        }
    }

    async fn write(self: Arc<Self>) {
        match timeout(WRITE_TIMEOUT, self.change_lease()).await {
            Ok(Some(_)) => self.acknowledgements.lock().unwrap().push(Instant::now()),
            // The server may have replaced its kubeconfig.
            _ => *self.api.lock().unwrap() = None,
        }
    }

    async fn change_lease(&self) -> Option<Lease> {
        let known = self.api.lock().unwrap().clone();
        let api = match known {
            Some(api) => api,
            None => Api::default_namespaced(connect(&self.kubeconfig).await?),
        };
        *self.api.lock().unwrap() = Some(api.clone());

        let turn = self.writes.fetch_add(1, Ordering::Relaxed) % LEASES;
        let name = format!("{}-{turn}", self.address);

        // A write that changes nothing never reaches the log.
        let padding = "x".repeat(self.padding_bytes.load(Ordering::Relaxed));
        let holder = format!("{:?}{padding}", self.started.elapsed());
        let lease = Patch::Apply(json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name}, "spec": {"holderIdentity": holder},
        }));
        api.patch(&name, &PatchParams::apply("drill"), &lease)
            .await
            .ok()
    }

    fn has_written(&self, since: Instant) -> bool {
        self.acknowledgements.lock().unwrap().last() > Some(&since)
    }

    fn is_calm(&self) -> bool {
        let failed = self.failed_calls.lock().unwrap();
        failed.last().unwrap_or(&self.started).elapsed() > CALM
    }

    fn write_gap(&self) -> Duration {
        let mut times = vec![self.started];
        times.extend(self.acknowledgements.lock().unwrap().iter());
        times.push(Instant::now());

        times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap()
    }

    fn application_gap(&self) -> Duration {
        let failed = self.failed_calls.lock().unwrap();
        failed
            .chunk_by(|earlier, later| *later - *earlier <= CALM)
            .map(|outage| outage[outage.len() - 1] - outage[0] + CALL_PACE)
            .max()
            .unwrap_or_default()
    }
}
