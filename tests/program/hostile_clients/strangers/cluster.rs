//! The processes that strangers attack, their ports, and what their users expect meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::attacks::HOST;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{client, free_ports, store, wait_for};

/// The kernel refuses a process more than this, so that a fault cannot take the machine down.
const DATA_BYTES_MAX: u64 = 4 << 30;
/// The address of the test's network namespace. Endpoints cannot be on loopback.
const POD_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const POD_CONNECTIONS_MAX: usize = 4000;

/// The first of each waits for its body.
const API_PATHS: &[&str] = &[
    "/kontiki/v1/join",
    "/kontiki/v1/join",
    "/kontiki/v1/status",
    "/api/v1/pods",
    "/readyz",
    "/version",
];
const STORE_PATHS: &[&str] = &[
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Maintenance/Status",
    "/v3/kv/put",
    "/v3/watch",
    "/metrics",
];
const OTHER_PATHS: &[&str] = &["/", "/metrics", "/version", "/health", "/view.js"];

/// Three servers with an agent, and a store that has passwords instead of TLS.
pub struct Cluster {
    dev: Dev,
    store: store::StoreCluster,
    /// The process IDs, by name.
    pub processes: BTreeMap<&'static str, u32>,
    pub ports: Vec<Port>,
}

pub struct Port {
    pub name: String,
    pub address: SocketAddr,
    pub paths: &'static [&'static str],
}

impl Cluster {
    pub async fn start() -> Self {
        let metrics = format!("http://127.0.0.1:{}", free_ports(1)[0]);
        let mut store =
            store::StoreCluster::start_with(1, &["--listen-metrics-urls", &metrics]).await;
        let dev = tokio::task::block_in_place(|| Dev::start(3, 1));

        let of_dev = |name| dev.pid(name).unsigned_abs();
        let processes = BTreeMap::from([
            ("server-1", of_dev("server-1")),
            (
                "agent",
                of_dev(dev.ready["agents"][0]["name"].as_str().unwrap()),
            ),
            ("dev", dev.id()),
            ("store", store.process(0).pid()),
        ]);
        for pid in processes.values() {
            let cap = Rlimit {
                current: Some(DATA_BYTES_MAX),
                maximum: Some(DATA_BYTES_MAX),
            };
            prlimit(Pid::from_raw(pid.cast_signed()), Resource::Data, cap).unwrap();
        }

        let mut cluster = Self {
            dev,
            store,
            processes,
            ports: Vec::new(),
        };
        let pod_port = stalling_pod().await;
        tokio::task::block_in_place(|| cluster.prepare(pod_port));
        cluster.ports = cluster.find_ports(&metrics);
        cluster
    }

    fn prepare(&self, pod_port: u16) {
        self.store
            .etcdctl(&[0])
            .run(&["user", "add", "root:secret"]);
        self.store.etcdctl(&[0]).run(&["auth", "enable"]);

        let kubectl = self.dev.kubectl();
        kubectl.file("apply", &ingress(pod_port));
        let address = ".status.loadBalancer.ingress[*].ip";
        kubectl.await_field("ingress/stalls", address, "127.0.0.1");
    }

    /// Asks the kernel, so that a new listener is attacked too.
    fn find_ports(&self, metrics: &str) -> Vec<Port> {
        let ready = &self.dev.ready;
        let server = self.dev.process("server-1");
        let url = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        let known = [
            (url(&server["api_url"]), "API", API_PATHS),
            (url(&server["client_url"]), "client", STORE_PATHS),
            (url(&ready["ingress"]["http"]), "Ingress", OTHER_PATHS),
            (url(&ready["ingress"]["https"]), "Ingress TLS", OTHER_PATHS),
            (url(&ready["ui"]), "web view", OTHER_PATHS),
            (self.store.client_url(0), "client", STORE_PATHS),
            (self.store.peer_url(0), "peer", OTHER_PATHS),
            (metrics.to_owned(), "metrics", OTHER_PATHS),
        ];
        let port_of = |url: &str| {
            let url: http::Uri = url.parse().unwrap();
            let usual = if url.scheme_str() == Some("https") {
                443
            } else {
                80
            };
            url.port_u16().unwrap_or(usual)
        };

        let mut ports = Vec::new();
        for (process, pid) in &self.processes {
            for address in listeners(*pid) {
                let found = known
                    .iter()
                    .find(|(url, ..)| port_of(url) == address.port());
                let (role, paths) = found.map_or(("other", OTHER_PATHS), |it| (it.1, it.2));
                let name = format!("{process} {role}");
                ports.push(Port {
                    name,
                    address,
                    paths,
                });
            }
        }
        ports.sort_by_key(|port| (port.name.clone(), port.address));
        ports
    }

    /// A panic ends only its task, and users are still served. So only the logs show it.
    pub fn assert_has_not_panicked(&self) {
        let of_dev = fs::read_dir(self.dev.dir.path().join("data/logs")).unwrap();
        let others = [self.dev.dir.path().join("dev.log"), self.store.log(0)];

        for file in of_dev.map(|entry| entry.unwrap().path()).chain(others) {
            let log = fs::read(&file).unwrap();
            if let Some((_, rest)) = String::from_utf8_lossy(&log).split_once("panicked at ") {
                let cause: Vec<&str> = rest.lines().take(2).collect();
                panic!("{} has a panic at {}", file.display(), cause.join(" "));
            }
        }
    }

    /// Each check opens new connections, which start as a stranger's do.
    pub fn assert_serves_its_users(&self, port: &Port, round: u64) {
        let kubectl = self.dev.kubectl();
        let succeeds = |arguments: &[&str]| {
            let server = self.dev.process("server-1")["api_url"].as_str().unwrap();
            let mut command = kubectl.command(&["--request-timeout=30s", "--server", server]);
            is_success(command.args(arguments))
        };
        let expect = |what: &str, check: &dyn Fn() -> bool| {
            wait_for(what, TIMEOUT, || check().then_some(()));
        };

        if port.name.starts_with("store") {
            let put = ["--user", "root:secret", "put", "key", "value"];
            let etcdctl = self
                .store
                .etcdctl(&[0])
                .with("--dial-timeout=30s")
                .with("--command-timeout=30s");
            return expect("a put of the administrator", &|| etcdctl.succeeds(&put));
        }

        // The write needs the other members.
        let label = format!("round={round}");
        let write = ["label", "--overwrite", "namespace/default", &label];
        expect("a write of the administrator", &|| succeeds(&write));

        if port.name.starts_with("agent") {
            let node = self.dev.ready["agents"][0]["name"].as_str().unwrap();
            let health = format!("/api/v1/nodes/{node}/proxy/healthz");
            expect("the agent's answer", &|| {
                succeeds(&["get", "--raw", &health])
            });
        }
        if port.name.contains("Ingress") {
            let url = self.dev.ready["ingress"]["http"].as_str().unwrap();
            let curl =
                || is_success(Command::new(client("curl")).args(["-m30", "--noproxy", "*", url]));
            expect("the answer of the Ingress proxy", &curl);
        }
    }
}

fn is_success(command: &mut Command) -> bool {
    command
        .stdin(Stdio::null())
        .output()
        .unwrap()
        .status
        .success()
}

/// The IPv4 addresses at which a process accepts TCP.
fn listeners(pid: u32) -> Vec<SocketAddr> {
    const LISTEN: &str = "0A";
    let sockets: Vec<_> = fs::read_dir(format!("/proc/{pid}/fd"))
        .unwrap()
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect();

    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap();
    let listener = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let socket = format!("socket:[{}]", columns[9]);
        if columns[3] != LISTEN || !sockets.contains(&socket.into()) {
            return None;
        }
        let (host, port) = columns[1].split_once(':')?;
        let host = u32::from_str_radix(host, 16).ok()?.to_ne_bytes();
        Some(SocketAddr::from((
            host,
            u16::from_str_radix(port, 16).ok()?,
        )))
    };
    table.lines().skip(1).filter_map(listener).collect()
}

/// Stands in for a pod that accepts connections, and neither reads nor answers. Returns its port.
async fn stalling_pod() -> u16 {
    let listener = tokio::net::TcpListener::bind((POD_ADDRESS, 0))
        .await
        .unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let mut open = VecDeque::new();
        loop {
            open.push_front(listener.accept().await);
            open.truncate(POD_CONNECTIONS_MAX);
        }
    });
    port
}

fn ingress(pod_port: u16) -> String {
    format!(
        "apiVersion: v1
kind: Service
metadata: {{name: stalls}}
spec: {{ports: [{{port: 80}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: stalls, labels: {{kubernetes.io/service-name: stalls}}}}
addressType: IPv4
ports: [{{name: '', port: {pod_port}}}]
endpoints: [{{addresses: [{POD_ADDRESS}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: stalls}}
spec:
  rules:
  - host: {HOST}
    http:
      paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: stalls, port: {{number: 80}}}}}}}}]
"
    )
}
