//! What users' pods see of `kontiki dev kill`, `pause`, `partition` and `heal`.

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
        crate::support::dev::signal(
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
