//! A stopping agent announces its restart in its Lease, so that its pods are not replaced.
//!
//! xtask: slow

use super::upgrade::found_three;
use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::wait_for;

/// Prints the seconds between renewals that each version of the first node's Lease states.
const WATCH_PACE: &str = "get lease first --namespace kube-node-lease --watch \
     -o 'jsonpath={.metadata.annotations.kontiki/renew-seconds}{\"\\n\"}'";

#[test]
fn the_notice_reaches_another_server_if_the_agents_own_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machines =
        ["first", "second", "third"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let [first, second, _] = &machines;
    found_three(&machines);

    let watch = format!("kubectl --kubeconfig {KUBECONFIG} {WATCH_PACE}");
    second.spawn("pace", &watch);
    let await_pace = |what, seconds| {
        wait_for(what, TIMEOUT, || {
            let printed = second.printed("pace");
            printed.lines().any(|line| line == seconds).then_some(())
        });
    };
    await_pace("a renewal", "1");

    let server = first.pids("server").join(" ");
    let agent = first.pids("node-agent").join(" ");
    first.succeed(&format!("kill -STOP {server}; kill -TERM {agent}"));

    await_pace("the notice", "3");

    // The machine's clean-up would wait a minute for a stopped server.
    first.succeed(&format!("kill -CONT {server}"));
}
