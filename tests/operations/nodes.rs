//! A node finds its place again by itself: beside a copy of its machine, and after a restore, a
//! rotation, a hung disk, a wrong clock or the loss of its address.
//!
//! xtask: needs curl

use tempfile::TempDir;

use super::drill::clock;
use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{await_eq, text, wait_for};

const AGENT: &str = "/var/lib/kontiki/node-agent";
const ADDRESS: &str = ".status.addresses[0].address";
const READY: &str = r#".status.conditions[?(@.type=="Ready")].status"#;

struct Cluster {
    server: Machine,
    node: Machine,
    spare: Machine,
    /// The command of an agent.
    join: String,
    _network: Network,
    dir: TempDir,
}

impl Cluster {
    fn without_nodes() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let [server, node, spare] =
            ["server", "node", "spare"].map(|name| Machine::boot(&mut network, dir.path(), name));

        let join = server.create_cluster("").swap_remove(1);
        let join = format!(
            "{join} --image busybox={}",
            busybox_image(dir.path()).display()
        );
        Self {
            server,
            node,
            spare,
            join,
            _network: network,
            dir,
        }
    }

    fn start() -> Self {
        let cluster = Self::without_nodes();
        cluster.join_node();
        cluster
    }

    fn join_node(&self) {
        self.node.spawn_agent(&self.join);
        self.server.await_node("node");
    }

    fn start_pod(&self) {
        self.server
            .kubectl("run sleeper --image busybox --image-pull-policy Never -- sleep 7777");
        self.await_field("pod/sleeper", READY, "True");
    }

    /// Empty while the object or the server is away.
    fn field(&self, object: &str, path: &str) -> String {
        let line = format!("KUBECONFIG={KUBECONFIG} kubectl get {object} -o 'jsonpath={{{path}}}'");
        text(&self.server.run(&line).stdout)
    }

    #[track_caller]
    fn await_field(&self, object: &str, path: &str, expected: &str) {
        await_eq(|| self.field(object, path), expected);
    }
}

fn runs_pod(machine: &Machine) -> bool {
    machine.succeed("busybox ps -o args").contains("sleep 7777")
}

#[track_caller]
fn await_that(what: &str, holds: impl Fn() -> bool) {
    wait_for(what, TIMEOUT, || holds().then_some(()));
}

#[track_caller]
fn await_log(machine: &Machine, words: &str) {
    await_that(words, || machine.logged("agent").contains(words));
}

#[test]
fn a_copy_has_the_node_only_while_its_original_is_gone() {
    let cluster = Cluster::start();
    let original = &cluster.node;
    let copy = &cluster.spare;
    cluster.start_pod();

    copy.succeed(&format!(
        "cp -a {}/node/lib/kontiki /var/lib",
        cluster.dir.path().display()
    ));
    copy.spawn_agent("kontiki node-agent");
    await_log(copy, "runs as the Node node");
    assert_eq!(cluster.field("node/node", ADDRESS), original.address);
    assert!(!runs_pod(copy));

    original.signal("agent", "STOP");
    await_that("the copy's pod", || runs_pod(copy));
    original.signal("agent", "CONT");
    await_that("the original to yield", || !runs_pod(original));

    copy.lose_power();
    cluster.await_field("node/node", ADDRESS, &original.address);
    await_that("the original's pod", || runs_pod(original));
}

#[test]
fn a_node_that_is_newer_than_the_backup_registers_again_with_a_new_range() {
    let cluster = Cluster::without_nodes();
    let Cluster { server, node, .. } = &cluster;
    let await_range = || {
        wait_for("the bridge to have only the Node's range", TIMEOUT, || {
            let range = cluster.field("node/node", ".spec.podCIDR");
            let routes = node.succeed("ip route show dev kontiki0 | cut -d' ' -f1");
            (!range.is_empty() && routes.trim() == range).then_some(range)
        })
    };
    server.succeed("kontiki backup save");
    server.apply("---\n{apiVersion: v1, kind: Node, metadata: {name: takes-a-range}}");
    cluster.join_node();
    let former = await_range();

    server.stop("server");
    server.succeed("kontiki backup restore --yes");
    server.spawn("server", "kontiki server");

    assert_ne!(await_range(), former);
    cluster.start_pod();
}

#[test]
fn a_node_follows_a_token_of_an_unknown_ca_only_into_its_own_cluster() {
    let cluster = Cluster::start();
    let Cluster {
        server,
        node,
        spare,
        ..
    } = &cluster;
    node.stop("agent");
    server.kubectl("delete node node");
    server.succeed("kontiki rotate ca --force --yes");

    node.spawn_agent(&spare.create_cluster("")[1]);
    await_log(node, "a different cluster than the token");

    node.spawn_agent(server.succeed("kontiki token create --role agent").trim());
    server.await_node("node");
}

#[test]
fn a_node_returns_from_a_floating_address_to_its_own() {
    const FLOATING: &str = "10.0.0.99";
    let cluster = Cluster::start();
    let node = &cluster.node;
    let own = &node.address;

    node.succeed(&format!(
        "ip address flush dev eth0 && ip address add {FLOATING}/24 dev eth0"
    ));
    cluster.await_field("node/node", ADDRESS, FLOATING);

    node.succeed(&format!("ip address add {own}/24 dev eth0"));
    cluster.await_field("node/node", ADDRESS, own);
    assert!(
        !node.logged("agent").contains("taking over"),
        "it has waited for its own Lease"
    );
}

#[test]
fn a_node_and_its_pods_are_not_ready_while_its_disk_hangs() {
    let cluster = Cluster::start();
    cluster.start_pod();

    // To open a FIFO blocks until it has a reader.
    cluster
        .node
        .succeed(&format!("cd {AGENT} && mkfifo fifo && mv fifo disk-probe"));
    cluster.await_field("node/node", READY, "False");
    cluster.await_field("pod/sleeper", READY, "False");

    cluster
        .node
        .succeed(&format!("cd {AGENT} && mv disk-probe fifo && cat fifo"));
    cluster.await_field("node/node", READY, "True");
    cluster.await_field("pod/sleeper", READY, "True");
}

#[test]
fn a_silent_server_leaves_the_service_kubernetes_early_only_if_its_port_is_dead() {
    let cluster = Cluster::without_nodes();
    let server = &cluster.server;

    // Their leases outlast the test. The store's port stands in for that of a busy server.
    for port in [1, 2380] {
        let address = format!("{}:{port}", server.address);
        server.succeed(&format!(
            ". /var/lib/kontiki/server/etcdctl.env && lease=$(etcdctl lease grant 3600 | cut -d' ' -f2) \
             && etcdctl put --lease $lease /kontiki/servers/{address} {address}"
        ));
    }
    cluster.await_field(
        "endpoints/kubernetes",
        ".subsets[*].ports[0].port",
        "2380 6443",
    );
}

#[test]
fn an_agents_watch_gets_bookmarks_although_nothing_changes() {
    let cluster = Cluster::without_nodes();
    let server = &cluster.server;
    server.kubectl("create serviceaccount viewer");
    server.kubectl("create clusterrolebinding viewer --clusterrole cluster-admin --serviceaccount default:viewer");
    let token = server.kubectl("create token viewer");
    let identity = server.succeed("cat /var/lib/kontiki/server/cluster");

    server.spawn(
        "watch",
        &format!(
            "curl -sikN -H 'Authorization: Bearer {}' -H 'kontiki-cluster: {}' \
         'https://127.0.0.1:6443/api/v1/limitranges?watch=true&allowWatchBookmarks=true'",
            token.trim(),
            identity.trim()
        ),
    );
    await_that("two bookmarks", || {
        server.printed("watch").matches("BOOKMARK").count() >= 2
    });
    assert!(
        server
            .printed("watch")
            .contains("kontiki-bookmark-seconds: 5")
    );
}

#[test]
fn a_machine_that_was_founded_in_the_future_is_a_node_once_its_clock_is_right() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let mut machine = Machine::boot(&mut network, dir.path(), "first");
    clock::install(&mut machine);

    clock::set(&machine, clock::ERROR_S);
    machine.spawn_up("kontiki up");
    let credentials = format!("{AGENT}/agent.kubeconfig");
    await_that("the join", || machine.path(&credentials).exists());

    // The Node's name may stay taken for 40 s.
    clock::set(&machine, 0);
    let as_node = format!("kubectl --kubeconfig {credentials} get node first");
    wait_for("a valid certificate", 2 * TIMEOUT, || {
        machine.run(&as_node).status.success().then_some(())
    });
}
