//! What a node does when one of its processes hangs, or its agent is away for long.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{poll, wait_for};

pub(super) const INGRESS: &str = "create ingress web --rule 'web.example/*=web:80'";
/// A data plane waits 12 s for its agent.
const QUIET_TIME: Duration = Duration::from_secs(16);

/// Whether the Ingress port refuses or resets a connection, instead of answering.
fn is_refused(machine: &Machine) -> bool {
    let ask = || {
        let mut stream = TcpStream::connect((machine.address.as_str(), 80))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_exact(&mut [0])
    };
    ask().is_err()
}

#[track_caller]
pub(super) fn await_refusal(machine: &Machine, is_wanted: bool) {
    wait_for("the Ingress port to change", TIMEOUT, || {
        (is_refused(machine) == is_wanted).then_some(())
    });
}

#[track_caller]
fn assert_stays_open(machine: &Machine) {
    assert_eq!(poll(QUIET_TIME, || is_refused(machine).then_some(())), None);
}

#[test]
fn a_node_without_its_agent_refuses_clients_only_while_others_can_serve_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [server, node] =
        ["server", "node"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let join = server.create_cluster("").swap_remove(1);
    node.spawn_agent(&join);
    server.await_node("node");
    server.kubectl(INGRESS);
    await_refusal(&node, false);

    // The cluster has no other node.
    node.signal("agent", "STOP");
    assert_stays_open(&node);
    node.signal("agent", "CONT");

    server.spawn_agent(&join);
    await_refusal(&server, false);
    server.await_status(0, |report| report["nodes"][1]["isReady"] == true);
    node.signal("agent", "STOP");
    await_refusal(&node, true);
    node.signal("agent", "CONT");
    await_refusal(&node, false);

    // Neither of two agents that hang can replace the other.
    server.await_status(0, |_| true);
    let signal_both = |signal| {
        node.signal("agent", signal);
        server.signal("agent", signal);
    };
    signal_both("STOP");
    assert_stays_open(&node);
    signal_both("CONT");
    server.await_status(0, |_| true);

    node.kill("agent");
    await_refusal(&node, true);

    // Without a server, the routes do not grow older. A new agent cannot take over then.
    server.stop("server");
    node.spawn_agent("kontiki node-agent");
    await_refusal(&node, false);
    assert_stays_open(&node);

    node.signal("agent", "STOP");
    server.spawn("server", "kontiki server");
    await_refusal(&node, true);
    node.signal("agent", "CONT");
    await_refusal(&node, false);
    assert!(!is_refused(&server));
}

#[test]
fn a_data_plane_and_a_zygote_that_hang_are_replaced_and_a_shim_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    let image = busybox_image(dir.path());
    machine.spawn_up(&format!("kontiki up --image busybox={}", image.display()));
    machine.join_commands("up");
    machine.await_node("only");
    let run = |name: &str| {
        machine.kubectl(&format!(
            "run {name} --image busybox --image-pull-policy Never -- sleep 7777"
        ));
        machine.kubectl(&format!(
            "wait --for condition=Ready --timeout 60s pod/{name}"
        ));
    };
    run("old");

    let shim = machine.succeed("cut -d' ' -f4 /proc/$(busybox pidof sleep)/stat");
    let data_plane = machine.pids("data-plane");
    let zygote = "$(grep -l kontiki-zygote /proc/*/comm | cut -d/ -f3)";
    machine.succeed(&format!("kill -STOP {} {zygote} {shim}", data_plane[0]));

    // The first pod gets the spare sandbox, and the second needs the zygote.
    run("spare");
    run("new");
    let lookup = "exec new -- nslookup -type=a kubernetes.default.svc.cluster.local";
    wait_for("DNS", TIMEOUT, || {
        let output = machine.run(&format!("KUBECONFIG={KUBECONFIG} kubectl {lookup}"));
        output.status.success().then_some(())
    });
    assert_ne!(machine.pids("data-plane"), data_plane);

    let fault = "a pod's shim has failed: it does not answer for default/old: delete that pod";
    machine.await_status(1, |report| report["nodes"][0]["faults"][0] == fault);

    // A new agent takes the pod over as it is.
    let sleeps = machine.succeed("busybox pidof sleep");
    machine.stop("up");
    machine.spawn_up("kontiki up");
    wait_for("the new agent to find the shim", TIMEOUT, || {
        machine.logged("up").contains("a shim hangs").then_some(())
    });
    machine.await_status(1, |report| report["nodes"][0]["faults"][0] == fault);
    assert_eq!(machine.succeed("busybox pidof sleep"), sleeps);

    machine.kubectl("delete pod old --grace-period 1 --timeout 90s");
    machine.await_status(0, |_| true);
}
