//! Runs the commands of `docs/guide/application.md` on three machines.
//!
//! xtask: slow, needs redis-tools

use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};
use crate::support::visits::{commands, deploy};
use crate::support::{await_eq, text, wait_for};

const NAMES: [&str; 3] = ["first", "second", "third"];

#[test]
fn the_count_survives_a_new_database_pod_and_a_drain() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machines = NAMES.map(|name| Machine::boot(&mut network, dir.path(), name));
    start_cluster(&machines);

    let first = &machines[0];

    let mut last_count = 0;
    let mut visit_each_node = || {
        for node in &machines {
            let count = visit(first, node);
            assert!(count > last_count, "visit {count} follows {last_count}");
            last_count = count;
        }
    };

    deploy(&machines);
    visit_each_node();

    first.succeed(&commands("Restart the database"));
    visit_each_node();

    let budget = "get pdb web -o 'jsonpath={.status.disruptionsAllowed} of {.status.expectedPods}'";
    await_eq(|| first.kubectl(budget), "1 of 3");

    let nodes_of = |app: &str| {
        first.kubectl(&format!(
            "get pods -l app={app} -o 'jsonpath={{.items[*].spec.nodeName}}'"
        ))
    };
    let database_node = nodes_of("database");
    let web_nodes = nodes_of("web");
    let node = web_nodes.split(' ').find(|node| *node != database_node);
    let node = node.expect("the web servers are spread");

    let drained = first.succeed(&format!("NODE={node}; {}", commands("Drain a node")));
    assert!(drained.contains("evicting pod default/web-"), "{drained}");
    visit_each_node();

    first.succeed(&commands("Remove"));
    await_eq(|| first.kubectl("get pods,pv -o name"), "");
}

fn start_cluster(machines: &[Machine; 3]) {
    // The timers allow for the load of other tests.
    let flags = "--heartbeat-interval 100 --election-timeout 2000";

    let first = &machines[0];
    first.spawn_up(&format!("kontiki up --node-grace 300 {flags}"));
    let join = &first.join_commands("up")[0];
    first.await_node(NAMES[0]);

    for (machine, name) in machines.iter().zip(NAMES).skip(1) {
        machine.spawn_up(&format!("{join} {flags}"));
        first.await_node(name);
    }
}

/// Returns the page's count. A node may not know the latest endpoints yet.
pub(super) fn visit(visitor: &Machine, node: &Machine) -> u32 {
    let script = format!("ADDRESS={}; {}", node.address, commands("Visit"));

    wait_for(&format!("the page at {}", node.address), TIMEOUT, || {
        let page = text(&visitor.run(&script).stdout);
        let (count, _) = page
            .strip_prefix("Visit ")?
            .split_once(", served by web-")?;
        count.parse().ok()
    })
}
