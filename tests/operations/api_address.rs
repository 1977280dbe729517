//! `--api-address` stays with a server that has a quorum.

use std::time::Duration;

use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

const API_ADDRESS: &str = "10.0.0.200";

fn holds_address(machine: &Machine) -> bool {
    machine
        .succeed("busybox ip -4 address")
        .contains(&format!("{API_ADDRESS}/32"))
}

fn await_holder<'a>(machines: &[&'a Machine]) -> &'a Machine {
    wait_for("exactly one server to hold the address", TIMEOUT, || {
        let holders = Vec::from_iter(
            machines
                .iter()
                .copied()
                .filter(|machine| holds_address(machine)),
        );
        (holders.len() == 1).then(|| holders[0])
    })
}

#[test]
fn kubectl_keeps_one_address_while_servers_fail() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second, third, laptop] = &["first", "second", "third", "laptop"]
        .map(|name| Machine::boot(&mut network, dir.path(), name));

    let own = first.run(&format!(
        "kontiki server --data-dir own --api-address {}",
        first.address
    ));
    assert!(
        text(&own.stderr).contains("is this machine's own"),
        "{}",
        text(&own.stderr)
    );

    let join = first
        .create_cluster(&format!("--api-address {API_ADDRESS}"))
        .swap_remove(0);
    second.spawn("server", &join);
    third.spawn("server", &join);
    let mut servers = vec![first, second, third];
    servers
        .iter()
        .for_each(|server| server.await_status(0, |report| report["votersUp"] == 3));

    // Both the servers' own kubeconfigs and the issued ones name the address.
    assert!(
        third
            .succeed(&format!("cat {KUBECONFIG}"))
            .contains(API_ADDRESS)
    );
    std::fs::write(
        laptop.path("/run/kubeconfig"),
        second.succeed("kontiki kubeconfig"),
    )
    .unwrap();
    let create = |name: &str| {
        let kubectl = "kubectl --kubeconfig /run/kubeconfig --request-timeout 2s";
        let line = format!("{kubectl} get configmap {name} || {kubectl} create configmap {name}");
        wait_for(&line, TIMEOUT, || {
            laptop.run(&line).status.success().then_some(())
        });
    };
    create("before");

    // The benchmark needs no flags on a server, and judges a store that others write to.
    let report = second.succeed("kontiki bench failover --duration 2s --output json");
    assert!(report.contains(r#""verdict": "linearizable""#), "{report}");

    // A killed server cannot remove the address: it expires.
    let leader = await_holder(&servers);
    leader.kill("server");
    servers.retain(|server| server.address != leader.address);
    wait_for("the address to leave the killed server", TIMEOUT, || {
        (!holds_address(leader)).then_some(())
    });
    create("after");

    let leader = await_holder(&servers);
    servers
        .iter()
        .find(|server| server.address != leader.address)
        .unwrap()
        .link
        .cut()
        .unwrap();
    let has_given_up = || (!holds_address(leader)).then_some(());
    wait_for(
        "a server without a quorum to give the address up",
        Duration::from_secs(30),
        has_given_up,
    );
}
