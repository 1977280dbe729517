//! Containers that share a PID namespace.

use kontiki_node_agent::runtime::Stage;
use kontiki_node_agent::runtime::plan::ContainerPlan;

use crate::support::{Node, on_a_node, sandbox};

/// A container that lists the processes that it sees, and the first one's root directory.
fn observer(node: &Node, pod_uid: &str) -> ContainerPlan {
    let script =
        "for pid in /proc/[0-9]*; do tr '\\0' ' ' < $pid/cmdline; echo; done; ls /proc/1/root 2>&1";
    let mut plan = node.shell(pod_uid, script);
    plan.name = "observer".to_owned();
    plan
}

#[test]
fn an_ephemeral_container_sees_the_processes_of_its_target() {
    on_a_node(|mut node| async move {
        node.create(sandbox("debugged")).await;
        let target = node.container("debugged", &["sleep", "1000"]);
        let mut plan = observer(&node, "debugged");
        plan.pid_namespace_of = Some("c".to_owned());
        let error = node.start_error("debugged", plan.clone()).await;
        assert_eq!(
            (error.stage, &*error.message),
            (Stage::Plan, "container \"c\" is not running")
        );

        node.start("debugged", target).await;
        node.start("debugged", plan).await;
        let (key, exit) = node.exit().await;
        let log = node.log("debugged");
        assert_eq!((&*key.name, exit.code), ("observer", 0), "{log}");
        assert!(
            log.starts_with("sleep 1000 \n") && log.contains("\nbin\n"),
            "{log}"
        );
    });
}

#[test]
fn the_containers_of_a_pod_can_share_their_processes() {
    on_a_node(|mut node| async move {
        let mut pod = sandbox("shared");
        pod.share_pids = true;
        node.create(pod).await;
        node.start("shared", node.container("shared", &["sleep", "1000"]))
            .await;
        node.start("shared", observer(&node, "shared")).await;
        let (key, exit) = node.exit().await;
        let log = node.log("shared");

        // The first process belongs to no container, and has nothing of the node.
        assert!(
            log.contains("\nsleep 1000 \n") && log.contains("/proc/1/root: Permission denied"),
            "{log}"
        );
        assert_eq!((&*key.name, exit.code), ("observer", 1), "{log}");

        node.kill("shared", "c").await;
        assert_eq!(node.exit().await.0.name, "c");
    });
}
