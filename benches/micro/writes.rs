//! Allocations per write of a pod, in the API server with its watch cache and history.
//!
//! Unlike time, the count does not depend on the machine's load, and hardly on the build profile.
//! The store has a thread of its own and is not counted, and no controllers run.

#![allow(clippy::disallowed_methods, reason = "benchmarks do I/O")]

#[path = "writes/allocations.rs"]
mod allocations;

use criterion::{Criterion, criterion_group, criterion_main};
use http::{Method, Request};
use kontiki_control::server::{ControlConfig, ControlPlane, Running};
use kontiki_control::storage::Storage;
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::ids::{ClusterId, MemberId};
use kontiki_store::member::{Member, MemberConfig, Peer};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use self::allocations::Allocations;

const PODS: &str = "/api/v1/namespaces/default/pods";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

/// Fields are dropped in this order.
struct Server {
    running: Running,
    /// Runs the API server on the thread whose allocations are counted.
    runtime: Runtime,
    _store: Runtime,
    _dir: TempDir,
}

impl Server {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");

        let peer = Peer {
            name: "bench".into(),
            peer_urls: vec!["http://127.0.0.1:1".into()],
        };
        let peers = [(MemberId(1), peer)].into();
        let mut config =
            MemberConfig::new(MemberId(1), ClusterId(1), dir.path().join("store"), peers);
        config.fsync = false;
        let member = store
            .block_on(Member::start(config))
            .expect("the member starts");

        let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), dir.path().join("control"));
        config.run_controllers = false;
        let (_leader, leadership) = tokio::sync::watch::channel(true);
        let running = runtime.block_on(async {
            let storage = Storage::new(edge::embedded(member, EdgeConfig::default()));
            ControlPlane::start(config, storage, leadership).await
        });

        Self {
            running: running.expect("the control plane starts"),
            runtime,
            _store: store,
            _dir: dir,
        }
    }

    fn try_send(&self, method: Method, path: &str, body: &Value) -> kube::Result<String> {
        let media_type = match method {
            Method::PATCH => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", media_type);
        let request = request
            .body(body.to_string().into_bytes())
            .expect("a valid request");

        self.runtime
            .block_on(async { self.running.client().request_text(request).await })
    }

    fn send(&self, method: Method, path: &str, body: &Value) {
        self.try_send(method, path, body)
            .expect("the write succeeds");
    }

    fn create_pod(&self, name: &str) {
        let requests = json!({"cpu": "10m", "memory": "16Mi"});
        let container =
            json!({"name": "main", "image": "web:1", "resources": {"requests": requests}});
        let pod = json!({
            "metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"containers": [container]},
        });
        self.send(Method::POST, PODS, &pod);
    }
}

fn writes(criterion: &mut Criterion<Allocations>) {
    let server = Server::start();
    // The namespace appears shortly after the start.
    let account = json!({"metadata": {"name": "default"}});
    let created = (0..10_000).any(|_| server.try_send(Method::POST, ACCOUNTS, &account).is_ok());
    assert!(created, "the namespace has not appeared");
    server.create_pod("patched");

    let mut numbers = (0_u64..).map(|number| number.to_string());
    let mut next = || numbers.next().expect("the range has no end");
    let mut group = criterion.benchmark_group("allocations");

    group.bench_function("create", |bencher| {
        bencher.iter(|| server.create_pod(&format!("pod-{}", next())));
    });
    group.bench_function("create_and_bind", |bencher| {
        bencher.iter(|| {
            let name = format!("pod-{}", next());
            server.create_pod(&name);

            let binding = json!({"metadata": {"name": name}, "target": {"name": "node"}});
            server.send(Method::POST, &format!("{PODS}/{name}/binding"), &binding);
        });
    });
    group.bench_function("patch_label", |bencher| {
        bencher.iter(|| {
            let patch = json!({"metadata": {"labels": {"change": next()}}});
            server.send(Method::PATCH, &format!("{PODS}/patched"), &patch);
        });
    });
    group.bench_function("patch_status", |bencher| {
        bencher.iter(|| {
            let patch = json!({"status": {"message": next()}});
            server.send(Method::PATCH, &format!("{PODS}/patched/status"), &patch);
        });
    });

    group.finish();
    server.runtime.block_on(server.running.shutdown());
}

criterion_group! {
    name = benches;
    config = Criterion::default().with_measurement(Allocations).sample_size(10);
    targets = writes
}
criterion_main!(benches);
