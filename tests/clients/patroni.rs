//! PostgreSQL under Patroni keeps its primary when our leader dies, and fails over once when the
//! primary does.
//!
//! xtask: on-request, uses patroni

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::{poll, text, variable, wait_for};

/// The shortest that Patroni allows for its lock.
const TTL_S: u64 = 20;
/// A lock that is not renewed is lost within this time.
const WATCHED: Duration = Duration::from_secs(TTL_S + 5);
const API_ADDRESS: &str = "10.0.0.200";
const DATABASES: [&str; 2] = ["db-0", "db-1"];

#[test]
fn on_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let members = ["a", "b", "c"].map(|name| Machine::boot(&mut network, dir.path(), name));

    let peers = members
        .each_ref()
        .map(|member| format!("{0}=http://{0}:2380", member.address))
        .join(",");
    for member in &members {
        let (name, flags) = (
            &member.address,
            "--listen-client-urls http://0.0.0.0:2379 --listen-peer-urls http://0.0.0.0:2380",
        );
        let urls = format!(
            "--advertise-client-urls http://{name}:2379 --initial-advertise-peer-urls http://{name}:2380"
        );
        member.spawn(
            "store",
            &format!("kontiki store --name {name} {flags} {urls} --initial-cluster {peers}"),
        );
    }

    let hosts = members
        .each_ref()
        .map(|member| format!("{}:2379", member.address));
    let leads =
        |member: &Machine| text(&member.run("etcdctl endpoint status").stdout).contains(", true, ");
    fail_over(
        &mut network,
        dir.path(),
        |_| json!({"etcd3": {"hosts": hosts}}),
        &members,
        leads,
    );
}

#[test]
fn on_the_kubernetes_api() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let servers = ["a", "b", "c"].map(|name| Machine::boot(&mut network, dir.path(), name));

    let join = servers[0]
        .create_cluster(&format!("--api-address {API_ADDRESS}"))
        .swap_remove(0);
    servers[1..]
        .iter()
        .for_each(|server| server.spawn("server", &join));
    servers
        .iter()
        .for_each(|server| server.await_status(0, |report| report["votersUp"] == 3));

    // Patroni keeps its state on its Pod, which need not run. Its lock is an Endpoints object
    // without a Service.
    let configure = |database: &Machine| {
        let name = database.succeed("hostname");
        servers[0].kubectl(&format!(
            "run {} --image none --labels app=db,cluster-name=db",
            name.trim()
        ));
        std::fs::write(
            database.path("/run/kubeconfig"),
            servers[0].succeed("kontiki kubeconfig"),
        )
        .unwrap();
        json!({"kubernetes": {
            "context": "kontiki", "namespace": "default", "labels": {"app": "db"},
            "use_endpoints": true, "pod_ip": database.address, "ports": [{"name": "postgresql", "port": 5432}],
        }})
    };
    let leads = |server: &Machine| {
        server
            .succeed("busybox ip -4 address")
            .contains(API_ADDRESS)
    };
    fail_over(&mut network, dir.path(), configure, &servers, leads);
}

fn fail_over(
    network: &mut Network,
    dir: &Path,
    configure: impl Fn(&Machine) -> Value,
    ours: &[Machine],
    leads: impl Fn(&Machine) -> bool,
) {
    let [primary, replica] = DATABASES.map(|name| Machine::boot(network, dir, name));
    start(&primary, configure(&primary));
    await_state(&primary, "primary 1");
    start(&replica, configure(&replica));
    await_state(&replica, "replica 1");

    wait_for("our leader", TIMEOUT, || {
        ours.iter().find(|machine| leads(machine))
    })
    .link
    .cut()
    .unwrap();
    assert_stays(&[(&primary, "primary 1"), (&replica, "replica 1")]);

    primary.link.cut().unwrap();
    await_state(&replica, "primary 2");
    primary.link.mend().unwrap();
    await_state(&primary, "replica 2");
    assert_stays(&[(&replica, "primary 2"), (&primary, "replica 2")]);
}

fn start(database: &Machine, mut config: Value) {
    let (name, address) = (database.succeed("hostname"), &database.address);
    let postgresql = json!({"use_pg_rewind": true, "pg_hba": ["host all all all trust", "host replication all all trust"]});
    let common = json!({
        "scope": "db",
        "name": name.trim(),
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": format!("{address}:8008")},
        "bootstrap": {
            "dcs": {"ttl": TTL_S, "loop_wait": 1, "retry_timeout": 9, "postgresql": postgresql},
            "initdb": ["no-sync"],
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": format!("{address}:5432"),
            "data_dir": "/var/lib/db",
            "bin_dir": variable("KONTIKI_POSTGRES"),
            "parameters": {"unix_socket_directories": "/run", "fsync": "off"},
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
        },
        "watchdog": {"mode": "off"},
    });
    config
        .as_object_mut()
        .unwrap()
        .extend(common.as_object().unwrap().clone());
    std::fs::write(database.path("/run/patroni.yaml"), config.to_string()).unwrap();

    // PostgreSQL refuses root, and its shared memory must not outlive the test.
    let unprivileged =
        "mount -t tmpfs tmpfs /dev/shm; KUBECONFIG=/run/kubeconfig unshare --ipc --map-user nobody";
    database.spawn(
        "patroni",
        &format!(
            "{unprivileged} {:?} -m patroni /run/patroni.yaml",
            variable("KONTIKI_PATRONI")
        ),
    );
}

/// The role and the timeline, which each fail-over increases.
fn state(database: &Machine) -> String {
    let report = database.run("curl -s --max-time 20 127.0.0.1:8008/patroni");
    let report: Value = serde_json::from_slice(&report.stdout).unwrap_or_default();
    format!(
        "{} {}",
        report["role"].as_str().unwrap_or("none"),
        report["timeline"]
    )
}

#[track_caller]
fn await_state(database: &Machine, expected: &str) {
    poll(2 * TIMEOUT, || (state(database) == expected).then_some(()));
    assert_eq!(state(database), expected);
}

#[track_caller]
fn assert_stays(expected: &[(&Machine, &str)]) {
    let other = || {
        expected
            .iter()
            .find_map(|(database, kept)| Some(state(database)).filter(|found| found != kept))
    };
    assert_eq!(poll(WATCHED, other), None);
}
