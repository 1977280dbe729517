//! Three API servers act as one: limits hold across them, and kubectl survives the loss of any.
//!
//! xtask: slow

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, Process, signal, wait_for};
use futures::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};

#[tokio::test]
async fn concurrent_writes_never_exceed_a_quota_or_share_a_node_port() {
    let mut dev = Dev::start(3, 0);
    let clients =
        join_all(["server-1", "server-2", "server-3"].map(|server| dev.client(Some(server)))).await;
    dev.kubectl()
        .run(&["create", "quota", "few", "--hard=count/podtemplates=5"]);
    for client in &clients {
        // A list waits until the server's cache has the quota.
        client
            .request_text(
                http::Request::get("/api/v1/resourcequotas")
                    .body(Vec::new())
                    .unwrap(),
            )
            .await
            .unwrap();
    }
    let template =
        json!({"template": {"spec": {"containers": [{"name": "c", "image": "busybox"}]}}});
    assert_eq!(
        race(&clients, "podtemplates", template, "exceeded quota").await,
        5
    );

    for port in 30000..30003 {
        let service =
            json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}});
        assert_eq!(
            race(&clients, "services", service, "already allocated").await,
            1
        );
    }
    dev.stop();
}

/// Creates an object many times at once through all servers, and returns how often that succeeded.
async fn race(clients: &[kube::Client], resource: &str, mut object: Value, refusal: &str) -> usize {
    object["metadata"] = json!({"generateName": "racer-"});
    let path = format!("/api/v1/namespaces/default/{resource}");
    let request = http::Request::post(path)
        .body(object.to_string().into_bytes())
        .unwrap();
    let results = join_all(
        clients
            .iter()
            .cycle()
            .take(18)
            .map(|client| client.request_text(request.clone())),
    )
    .await;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(error.to_string().contains(refusal), "{error}");
    }
    results.iter().flatten().count()
}

// xtask: guard
#[test]
fn an_apply_loses_at_most_the_request_in_flight_when_its_server_dies() {
    let mut dev = Dev::start(3, 0);
    let kubectl = dev.kubectl();
    let object = |n| {
        format!(
            "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{n}, labels: {{a: b}}}}\n"
        )
    };
    let manifest = kubectl.manifest(&(0..200).map(object).collect::<String>());
    let mut command = kubectl.command(&[
        "apply",
        "--server-side",
        "-f",
        manifest.path().to_str().unwrap(),
    ]);
    let mut apply = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut applied = BufReader::new(apply.stdout.take().unwrap()).lines();
    applied.nth(20).unwrap().unwrap();
    dev.kill("server-1");
    applied.for_each(drop);
    apply.wait().unwrap();
    let stored = kubectl
        .run(&["get", "configmaps", "-l", "a=b", "-o", "name"])
        .lines()
        .count();
    assert!(stored >= 199, "only {stored} of 200 objects are stored");
    dev.stop();
}

#[test]
fn the_proxy_finds_the_other_servers_and_leaves_a_frozen_one() {
    let mut dev = Dev::start(3, 0);
    let kubectl = dev.kubectl();
    let first_server = kubectl.manifest(&kubectl.run(&[
        "config",
        "view",
        "--raw",
        "--minify",
        "--context=kontiki-2",
    ]));
    let (mut command, log) = (Command::new(KONTIKI), dev.dir.path().join("proxy.log"));
    command
        .args(["proxy", "--listen=127.0.0.1:0", "--kubeconfig"])
        .arg(first_server.path());
    let _proxy = Process::spawn("proxy", &mut command, &log);
    let printed = wait_for("the proxy to find two more servers", TIMEOUT, || {
        std::fs::read_to_string(&log)
            .ok()
            .filter(|log| log.matches("found another API server").count() == 2)
    });
    let url = printed
        .split_whitespace()
        .find(|word| word.starts_with("https://"))
        .unwrap();
    signal(dev.pid("server-1"), Signal::STOP);
    wait_for("another server to answer", TIMEOUT, || {
        let mut get = kubectl.command(&[
            "--server",
            url,
            "--request-timeout=2s",
            "get",
            "--raw=/api/v1/namespaces",
        ]);
        get.output().unwrap().status.success().then_some(())
    });
    dev.kill("server-1");
    dev.stop();
}

/// A frozen server looks like one that has lost power: its connections stay open.
#[test]
fn an_agent_leaves_a_frozen_server_and_starts_new_pods() {
    let mut dev = Dev::start(3, 1);
    let kubectl = dev.kubectl();

    // The agent uses one of the three.
    for (frozen, context) in [
        ("server-1", "kontiki-3"),
        ("server-2", "kontiki-4"),
        ("server-3", "kontiki-2"),
    ] {
        signal(dev.pid(frozen), Signal::STOP);
        kubectl.run(&["config", "use-context", context]);
        // A write that is forwarded to a frozen leader can only time out. Reads succeed once there
        // is a new one.
        kubectl.run(&["get", "namespace", "default"]);
        kubectl.run(&[
            "run",
            frozen,
            "--image=busybox",
            "--image-pull-policy=Never",
            "--",
            "sleep",
            "999",
        ]);
        // Without failover, the agent's watch would stay silent for a minute.
        kubectl.run(&[
            "wait",
            "--for=condition=Ready",
            "pod",
            frozen,
            "--timeout=30s",
        ]);
        signal(dev.pid(frozen), Signal::CONT);
    }
    dev.stop();
}

#[test]
fn idle_servers_slow_their_heartbeats_and_still_remove_a_dead_one_early() {
    let mut dev = Dev::start(3, 0);
    let etcdctl = dev.etcdctl();
    let json = |arguments: &[&str]| -> Value {
        serde_json::from_str(&etcdctl.run(&[arguments, &["-w", "json"]].concat())).unwrap()
    };
    let servers = wait_for("three servers to register", TIMEOUT, || {
        Some(json(&["get", "--prefix", "/kontiki/servers/"])).filter(|it| it["count"] == 3)
    });
    for server in servers["kvs"].as_array().unwrap() {
        let lease = format!("{:x}", server["lease"].as_i64().unwrap());
        wait_for("a pause of three seconds in a heartbeat", TIMEOUT, || {
            let left = json(&["lease", "timetolive", &lease]);
            (left["granted-ttl"].as_i64()? - left["ttl"].as_i64()? > 3).then_some(())
        });
    }

    dev.kill("server-3");

    // The expiry of the lease would leave no such line.
    wait_for("another server to remove the address", TIMEOUT, || {
        let logs = ["server-1", "server-2"].map(|name| {
            std::fs::read_to_string(dev.dir.path().join(format!("data/logs/{name}.log"))).unwrap()
        });
        logs.concat()
            .contains("removing a dead server")
            .then_some(())
    });
    dev.stop();
}
