//! Locking out a user, a node and a server, and what the node logs and counts on the way.

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  containers:
  - name: c
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, 'trap \"touch /data/stopped; exit\" TERM; echo started; sleep 1000000 & wait']
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, hostPath: {path: /var/lib/data}}]
";

#[test]
fn a_user_a_server_and_a_node_lose_their_access() {
    let dir = tempfile::tempdir().unwrap();
    let image = busybox_image(dir.path());
    let mut network = Network::enter().unwrap();
    let [first, second] =
        &["first", "second"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let lines = first.create_cluster("");
    second.spawn_agent(&format!("{} --image busybox={}", lines[1], image.display()));
    first.await_node("second");
    wait_for("the default account", TIMEOUT, || {
        first
            .kubectl("get serviceaccounts")
            .contains("default")
            .then_some(())
    });
    first.apply(POD);
    first.kubectl("wait --for=condition=Ready pod/db --timeout=60s");

    nobody_is_locked_out_of_a_cluster_that_was_not_meant(first);
    a_revoked_administrator_loses_the_api_and_the_nodes(first, second);
    an_outage_is_two_lines(first, second);
    a_server_replaces_its_revoked_kubeconfig(first);
    a_deleted_node_stops_its_pods_and_needs_a_new_token(first, second, &lines[1]);
    a_removed_server_loses_its_kubeconfig(first, second, &lines[0]);
}

#[track_caller]
fn await_refusal(machine: &Machine, line: &str, why: &str) {
    wait_for(&format!("{line}: {why}"), TIMEOUT, || {
        text(&machine.run(line).stderr).contains(why).then_some(())
    });
}

fn nobody_is_locked_out_of_a_cluster_that_was_not_meant(server: &Machine) {
    server.succeed(
        "kubectl config set-cluster other --server https://127.0.0.1:1 && \
         kubectl config set-context other --cluster other && kubectl config use-context other",
    );
    let errors = |line: &str| text(&server.run(&format!("kontiki {line}")).stderr);

    for line in ["token delete abcdef", "undo pod/db --yes"] {
        let errors = errors(line);
        assert!(
            errors.starts_with("Cluster: https://127.0.0.1:1, context other in "),
            "{errors}"
        );
    }
    for line in [
        "kubeconfig revoke --user nobody",
        "member remove nobody",
        "rotate",
    ] {
        let unclear = errors(line);
        assert!(unclear.contains("but kubectl uses another"), "{unclear}");
        let meant = errors(&format!("{line} --data-dir /var/lib/kontiki/server"));
        assert!(
            meant.contains(", the server in /var/lib/kontiki/server\n"),
            "{meant}"
        );
    }
    server.succeed("rm ~/.kube/config");
}

fn a_revoked_administrator_loses_the_api_and_the_nodes(server: &Machine, node: &Machine) {
    server.succeed(
        "kontiki kubeconfig --user ann --group system:masters --group dev --ttl 1h --out ann",
    );
    let port = format!(
        "--server https://{}:10250 --insecure-skip-tls-verify",
        node.address
    );
    let on_node = |path: &str| format!("kubectl --kubeconfig ann {port} get --raw '{path}'");
    let metrics = server.succeed(&on_node("/metrics"));
    assert!(
        metrics
            .contains("kubelet_runtime_operations_total{operation_type=\"start_container\"} 1\n"),
        "{metrics}"
    );
    let follow = on_node("/containerLogs/default/db/c?follow=true");
    server.spawn("follow", &format!("({follow}; echo ended)"));
    wait_for("the log", TIMEOUT, || {
        server.printed("follow").contains("started").then_some(())
    });

    server.succeed("kontiki kubeconfig revoke --user ann");
    wait_for("the log to be cut", TIMEOUT, || {
        server.printed("follow").contains("ended").then_some(())
    });
    await_refusal(
        server,
        "kubectl --kubeconfig ann get --raw /version",
        "has been revoked",
    );
    await_refusal(server, &on_node("/pods"), "must be logged in");
    let listed = server.succeed("kontiki kubeconfig list");
    assert!(
        listed.contains(" revoked ") && listed.ends_with("ann   system:masters,dev\n"),
        "{listed}"
    );
    await_refusal(
        server,
        &format!("kontiki kubeconfig revoke --file {KUBECONFIG}"),
        "a server's admin.kubeconfig",
    );
}

fn an_outage_is_two_lines(server: &Machine, node: &Machine) {
    let before = node.logged("agent").len();
    server.stop("server");
    await_refusal(
        server,
        "kontiki kubeconfig --out spare",
        "this kubeconfig is not listed",
    );
    let logged = |words: &str| node.logged("agent")[before..].contains(words).then_some(());
    wait_for("the outage", TIMEOUT, || {
        logged("cannot use the API server")
    });
    server.spawn("server", "kontiki server");
    wait_for("its end", TIMEOUT, || logged("the API is back after"));
    assert_eq!(
        (logged("cannot renew"), logged("client error")),
        (None, None),
        "{}",
        node.logged("agent")
    );
    server.succeed("kubectl --kubeconfig spare get --raw /version");
    await_refusal(
        server,
        "kubectl --kubeconfig ann get --raw /version",
        "has been revoked",
    );
}

fn a_server_replaces_its_revoked_kubeconfig(server: &Machine) {
    server.succeed(&format!("cp {KUBECONFIG} copy"));
    server.succeed("kontiki kubeconfig revoke --user kubernetes-admin");
    server.kubectl("get --raw /version");

    // The spare one is from the outage, so neither is listed.
    for file in ["copy", "spare"] {
        let line = format!("kubectl --kubeconfig {file} get --raw /version");
        await_refusal(server, &line, "kubernetes-admin has been revoked");
    }
}

fn a_deleted_node_stops_its_pods_and_needs_a_new_token(
    server: &Machine,
    node: &Machine,
    join: &str,
) {
    node.succeed("cp /var/lib/kontiki/node-agent/agent.kubeconfig old");
    server.kubectl("delete node second");
    wait_for("the agent to leave", TIMEOUT, || {
        node.logged("agent")
            .contains("this node is locked out")
            .then_some(())
    });
    node.succeed("test -e /var/lib/data/stopped");
    assert!(
        !node.logged("agent").contains("ERROR"),
        "{}",
        node.logged("agent")
    );
    node.spawn_agent(join);
    wait_for("the agent to leave again", TIMEOUT, || {
        let log = node.logged("agent");
        let (_, refused) = log.split_once("ended with a deleted Node")?;
        refused.contains("this node is locked out").then_some(())
    });

    node.spawn_agent(server.succeed("kontiki token create").trim());
    server.await_node("second");
    await_refusal(
        node,
        "kubectl --kubeconfig old get --raw /version",
        "the Node second was deleted",
    );
    server.succeed(
        "kontiki kubeconfig --node second --out new && kubectl --kubeconfig new get node second",
    );
}

fn a_removed_server_loses_its_kubeconfig(first: &Machine, second: &Machine, join: &str) {
    second.spawn("server", join);
    let version = format!(
        "kubectl --kubeconfig {KUBECONFIG} --server https://{}:6443 get --raw /version",
        first.address
    );
    wait_for("the second server", TIMEOUT, || {
        second.run(&version).status.success().then_some(())
    });
    let id = "$(etcdctl member list | grep ', second,' | cut -d, -f1)";
    let remove = format!(". /var/lib/kontiki/server/etcdctl.env && etcdctl member remove {id}");
    wait_for("the removal", TIMEOUT, || {
        first.run(&remove).status.success().then_some(())
    });
    await_refusal(second, &version, "was removed from the cluster");
    first.kubectl("get --raw /version");
}
