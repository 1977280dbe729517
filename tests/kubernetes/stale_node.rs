//! A node whose agent runs, but reaches only the other nodes.
//!
//! xtask: slow, needs curl nftables

use serde_json::json;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{await_eq, text, wait_for};

#[test]
fn a_node_without_its_servers_closes_its_node_ports_until_it_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [server, healthy, stale] =
        ["server", "healthy", "stale"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let image = busybox_image(dir.path());
    let join = &server.create_cluster("")[1];
    for (node, name) in [(&healthy, "healthy"), (&stale, "stale")] {
        node.spawn_agent(&format!("{join} --image busybox={}", image.display()));
        server.await_node(name);
    }

    let container = json!({
        "name": "c", "image": "busybox", "imagePullPolicy": "Never",
        "command": ["sh", "-c", "hostname > index.html; httpd -f"],
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"nodeName": "healthy", "containers": [container]},
    });
    server.apply(&pod.to_string());
    server.kubectl("create service nodeport web --tcp 80 --node-port 30080");

    let ask = |node: &Machine| {
        let line = format!("curl --silent --max-time 1 {}:30080", node.address);
        text(&server.run(&line).stdout)
    };
    await_eq(|| ask(&stale), "web\n");

    let nft = |words: &str| stale.succeed(&format!("PATH=$PATH:/usr/sbin; nft '{words}'"));
    nft("table ip cut { chain out { type filter hook output priority 0; tcp dport 6443 drop; }; }");
    wait_for("the quarantine", 2 * TIMEOUT, || {
        nft("list tables").find("_quarantine")
    });
    assert_eq!([ask(&stale), ask(&healthy)], ["", "web\n"]);

    nft("delete table ip cut");
    await_eq(|| ask(&stale), "web\n");
}
