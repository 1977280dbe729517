//! Settings that a server is given, and that nodes follow without a flag.
//!
//! xtask: slow

use serde_json::json;

use super::like_a_kubelet::{container, run_pod};
use crate::support::await_eq;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};

#[test]
fn nodes_follow_the_domain_and_the_range_of_node_ports() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = Machine::boot(&mut network, dir.path(), "node");
    let flags = "--cluster-domain corp.internal --service-node-port-range 8000-8999";
    let join = &node.create_cluster(flags)[1];
    let image = busybox_image(dir.path());
    node.spawn_agent(&format!("{join} --image busybox={}", image.display()));
    node.await_node("node");

    let web = container("c", "echo served > index.html; httpd", json!({}));
    run_pod(&node, json!({"containers": [web]}));
    node.kubectl("create service nodeport p --tcp 80 --node-port 8080");
    let node_port = format!("{}:8080", node.address);
    for host in ["p", "p.default.svc.corp.internal", &node_port] {
        let get = format!("exec p -- timeout 1 wget -qO- http://{host} || true");
        await_eq(|| node.kubectl(&get), "served\n");
    }
    node.kubectl("--tls-server-name kubernetes.default.svc.corp.internal get --raw /readyz");

    // The server forgets the range, and the Service keeps its port.
    node.stop("server");
    node.spawn("server", "kontiki server");
    await_eq(
        || node.kubectl("get --raw /readyz 2>/dev/null || true"),
        "ok",
    );
    node.kubectl("label service p still=writable");
    let refusal = node.kubectl("create service nodeport q --tcp 80 --node-port 8081 2>&1 || true");
    assert!(refusal.contains("30000-32767"), "{refusal}");
}
