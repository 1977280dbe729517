//! What users' pods and `kontiki status` see of the faults of `kontiki dev`, and of `heal`.
//!
//! xtask: needs nftables

use std::time::{Duration, Instant};

use super::*;
use crate::support::dev::TIMEOUT;
use crate::support::wait_for;

#[test]
fn a_node_takes_its_pods_along_and_comes_back() {
    let desk = Desk::new();
    let ready = desk.start("--servers=1");
    desk.serve("here", "node-1");
    desk.serve("there", "node-2");
    let address = || desk.kubectl("get pod there -ojsonpath={.status.podIP}");
    let reaches = || desk.reaches("here", &format!("http://{}:8000/etc/group", address()));
    let is_ready = r#"get node node-2 -ojsonpath={.status.conditions[?(@.type=="Ready")].status}"#;

    for (fault, state) in [
        ("partition", "partitioned"),
        ("pause", "paused"),
        ("kill", "killed"),
    ] {
        wait_for("an answer", TIMEOUT, || reaches().then_some(()));
        for _ in 0..2 {
            desk.kontiki(&format!("dev {fault} node-2"));
        }
        assert!(!reaches(), "{fault}");
        assert_eq!(desk.list()[0]["faults"][0], format!("node-2 {state}"));

        desk.await_kubectl(is_ready, "Unknown");
        desk.kontiki("dev heal");
        desk.await_kubectl(is_ready, "True");
    }
    assert!(
        desk.refused("dev kill node-3")
            .contains("only server-1, node-1, node-2")
    );

    // Whichever node has the port. A dead agent's pod soon leaves the endpoints, so each node has one.
    desk.serve("web", "node-1");
    desk.serve("spare", "node-2");
    desk.kubectl("label --overwrite pod spare run=web");
    desk.kubectl("create ingress web --rule=/*=web:8000");
    desk.kubectl("expose pod web --name=balanced --type=LoadBalancer");
    desk.await_ingress(&ready);
    for process in ready["agents"].as_array().unwrap() {
        let name = process["name"].as_str().unwrap();
        let pid = desk.start("")["agents"]
            .as_array()
            .unwrap()
            .iter()
            .find(|now| now["name"] == name)
            .unwrap()["pid"]
            .clone();
        crate::support::signal(
            pid.as_i64().unwrap().try_into().unwrap(),
            rustix::process::Signal::KILL,
        );
        desk.await_ingress(&ready);
        await_eq(
            || desk.list()[0]["faults"][0].to_string(),
            &format!("\"{name} killed\""),
        );
        desk.kontiki(&format!("dev heal {name}"));
    }
    assert_eq!(
        desk.kubectl(
            "get events --field-selector=type=Warning,involvedObject.name=balanced -oname"
        ),
        ""
    );
}

#[test]
fn a_fault_can_be_aimed_at_the_leader() {
    let desk = Desk::new();
    desk.start("--agents=0");

    // The second leader is found beside a server that does not answer.
    for count in 1..=2 {
        desk.kontiki("dev pause leader");
        assert_eq!(desk.kontiki("dev status").matches(" paused").count(), count);
    }

    let why = desk.refused("dev kill leader");
    assert!(why.contains("no server leads the store"), "{why}");
}

#[test]
fn a_partitioned_server_loses_the_others() {
    let desk = Desk::new();
    let ready = desk.start("--agents=0");
    let through = |server: usize, verb: &str| {
        let url = ready["servers"][server]["api_url"].as_str().unwrap();
        let line = format!("--server={url} --request-timeout=2s {verb} configmap one");
        desk.at_home(client("kubectl"), &line)
            .output()
            .unwrap()
            .status
            .success()
    };

    desk.kontiki("dev partition server-1");
    wait_for("a write", TIMEOUT, || {
        (through(1, "create") || through(1, "get")).then_some(())
    });
    desk.kontiki("dev kill server-3");
    assert!(!through(1, "delete"), "a majority needs server-1");

    desk.kontiki("dev heal server-1");
    wait_for("a majority", TIMEOUT, || {
        through(0, "delete --ignore-not-found").then_some(())
    });
}

#[test]
fn an_impaired_network_hits_only_its_victim_and_leaves_no_rules() {
    let desk = Desk::new();
    desk.start("--servers=1");
    desk.serve("here", "node-1");
    desk.serve("there", "node-2");
    let address = desk.kubectl("get pod there -ojsonpath={.status.podIP}");
    let small = format!("http://{address}:8000/etc/group");
    let large = format!("{small}?{}", "a".repeat(1400));
    let await_answer = |url: &str| {
        wait_for("an answer", TIMEOUT, || {
            desk.reaches("here", url).then_some(())
        })
    };
    let tables = || text(&succeed(&mut desk.at_home("nft", "list tables")).stdout);
    await_answer(&large);

    // A request takes two round trips.
    desk.kontiki("dev delay node-2 250ms");
    let begun = Instant::now();
    await_answer(&small);
    assert!(begun.elapsed() >= Duration::from_secs(1));

    desk.kontiki("dev delay node-2 1ms");
    desk.kontiki("dev mtu node-2");
    assert!(!desk.reaches("here", &large));
    await_answer(&small);

    desk.kontiki("dev loss node-2 100%");
    assert!(!desk.reaches("here", &small));
    desk.kontiki("dev loss node-2 5");
    await_answer(&small);
    assert_eq!(
        desk.list()[0]["faults"],
        serde_json::json!(["node-2 delay 1ms", "node-2 loss 5%", "node-2 mtu 1300"])
    );

    desk.kontiki("dev heal");
    await_answer(&large);
    assert!(
        ["delay", "loss", "mtu"]
            .iter()
            .all(|kind| !tables().contains(kind))
    );
    assert!(
        desk.refused("dev stall-disk node-2")
            .contains("only a server's")
    );
}

#[test]
fn status_sees_a_stalled_disk_until_it_is_healed() {
    let desk = Desk::new();
    desk.start("--agents=0");
    // Each survey through the API also writes.
    let await_status = |words: &str| {
        wait_for(words, TIMEOUT, || {
            let output = desk.command("status --cluster=default").output().unwrap();
            Some(text(&output.stdout)).filter(|said| said.contains(words))
        })
    };
    await_status("No problems");

    desk.kontiki("dev stall-disk server-2");
    let said = await_status("the disk of server server-2 hangs");
    assert!(
        said.contains("server-2 stall-disk\n  Fix: run `kontiki dev heal`"),
        "{said}"
    );
    desk.kontiki("dev heal");
    await_status("No problems");

    // The tracer must not keep the dead process from being reaped.
    desk.kontiki("dev stall-disk server-1");
    desk.kontiki("dev kill server-1");
    await_status("injected faults: server-1 killed\n");
}
