//! What a single machine goes on serving while its agent, its server or its data plane is away.
//! `compatibility/rolling_upgrade.rs` restarts three.
//!
//! xtask: guard

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::slice;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::visits::{self, Visitor};
use crate::support::{await_eq, wait_for};

/// The grace is long, so that a replica that a loaded machine starts late does not move.
const UP: &str = "kontiki up --node-grace 300";
const HEALTH_PORT: u16 = 30999;
const GATEWAY_PORT: u16 = 30998;
/// The statuses of these two ports.
const STATUSES: &str = "200 404";
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// A response that lasts until `/tmp/go` exists, a load balancer with a health check, and a Gateway
/// without routes, as its controller hands it to the nodes.
const EXTRAS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: slow, labels: {app: slow}}
spec:
  containers:
  - name: c
    image: busybox:1.37
    command:
    - sh
    - -c
    - |
      mkdir /tmp/cgi-bin; cd /tmp/cgi-bin
      echo '#!/bin/sh' >index.cgi; chmod +x index.cgi
      echo 'printf "\r\nbegun\n"; until test -e /tmp/go; do sleep 0.1; done; echo ended' >>index.cgi
      exec httpd -f -h /tmp
    readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: slow}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 30999
  selector: {app: slow}
  ports: [{port: 8000, targetPort: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: slow}
spec:
  rules:
  - host: slow
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: slow, port: {number: 8000}}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec: {type: NodePort, ports: [{port: 80, nodePort: 30998}]}
---
apiVersion: v1
kind: Secret
metadata: {namespace: kube-system, name: gateway}
type: kontiki/gateway
stringData:
  gateway.json: '{"service": ["default", "gateway"], "ports": {"80": [{"hostname": "", "rules": []}]}}'
"#;

#[test]
fn requests_go_on_while_the_agent_is_stopped_killed_or_without_a_server() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    let machines = slice::from_ref(&machine);
    machine.spawn_up(UP);
    machine.join_commands("up");
    machine.await_node("only");
    visits::deploy(machines);
    machine.apply(EXTRAS);

    let visitor = Visitor::start(machines);
    let long_request = wait_for("a response to begin", TIMEOUT, || begin_request(&machine));
    let first = machine.pids("data-plane");
    await_eq(|| statuses(&machine.address), STATUSES);
    let (stop_probing, stopped) = mpsc::channel();
    let address = machine.address.clone();
    let probing = std::thread::spawn(move || probe(&address, &stopped));

    machine.stop("up");
    visitor.await_visits();

    // This agent finds no server, and so can take nothing over.
    machine.spawn_agent("kontiki node-agent");
    wait_for("the agent to miss its server", TIMEOUT, || {
        machine.logged("agent").contains("WARN").then_some(())
    });
    visitor.await_visits();
    machine.kill("agent");

    machine.spawn_up(UP);
    let second = await_successor(&machine, &first);
    machine.succeed(&format!(
        "kill -KILL {}",
        machine.pids("node-agent").join(" ")
    ));
    let third = await_successor(&machine, &[first, second].concat());

    machine.kubectl("exec slow -- touch /tmp/go");
    assert!(long_request.lines().any(|line| line.unwrap() == "ended"));
    await_eq(|| machine.pids("data-plane").join(" "), &third.join(" "));
    println!("{}", visitor.assert_none_failed());
    drop(stop_probing);
    assert_eq!(probing.join().unwrap(), [""; 0]);

    // The agent holds the sockets, so a new connection only waits.
    machine.succeed(&format!(
        "kill -KILL {0}; while kill -0 {0}; do sleep 0.01; done",
        third[0]
    ));
    assert_eq!(statuses(&machine.address), STATUSES);

    machine.succeed("kontiki reset --keep-data --yes");
    assert_eq!(machine.pids("data-plane"), [""; 0]);
}

/// Waits until a data plane that is not among the `earlier` pids is in charge. Returns the new pids.
fn await_successor(machine: &Machine, earlier: &[String]) -> Vec<String> {
    wait_for("a new data plane", TIMEOUT, || {
        let mut new = machine.pids("data-plane");
        new.retain(|pid| !earlier.contains(pid));

        // The data plane in charge has the listener at which the next agent finds it.
        let listeners = machine.succeed("ss --unix --listening --processes");
        let is_in_charge = listeners.contains(&format!("pid={},", new.first()?));
        is_in_charge.then_some(new)
    })
}

fn get(address: &str, port: u16) -> Option<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect((address, port)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream
        .write_all(b"GET / HTTP/1.0\r\nHost: slow\r\n\r\n")
        .ok()?;
    Some(BufReader::new(stream))
}

fn begin_request(machine: &Machine) -> Option<BufReader<TcpStream>> {
    let mut response = get(&machine.address, 80)?;
    let has_begun = (&mut response)
        .lines()
        .map_while(Result::ok)
        .any(|line| line == "begun");
    has_begun.then_some(response)
}

fn statuses(address: &str) -> String {
    let status = |port| -> Option<String> {
        let line = get(address, port)?.lines().next()?.ok()?;
        Some(line.split(' ').nth(1)?.to_owned())
    };
    [HEALTH_PORT, GATEWAY_PORT]
        .map(|port| status(port).unwrap_or_else(|| "none".to_owned()))
        .join(" ")
}

/// Returns the answers that were not [`STATUSES`].
fn probe(address: &str, stopped: &Receiver<()>) -> Vec<String> {
    let mut wrong = Vec::new();
    while stopped.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        wrong.extend(Some(statuses(address)).filter(|found| found != STATUSES));
    }
    wrong
}
