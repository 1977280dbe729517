//! A node keeps its pods while its server has other data or lacks their key:
//! `docs/guide/runbooks.md`.

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

const SERVER: &str = "/var/lib/kontiki/server";
const KEYS: &str = "{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [{resources: \
                    [pods, secrets], providers: [{aesgcm: {keys: [{name: NAME, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]}";

fn await_success(machine: &Machine, line: &str) {
    wait_for(line, TIMEOUT, || {
        machine.run(line).status.success().then_some(())
    });
}

fn restart_server(machine: &Machine, meanwhile: &str, flags: &str) {
    machine.stop("server");
    machine.succeed(meanwhile);
    machine.spawn("server", &format!("kontiki server {flags}"));
    await_success(
        machine,
        &format!("KUBECONFIG={KUBECONFIG} kubectl --request-timeout 5s get namespace kube-system"),
    );
}

/// Starts a server, an agent and a pod. Returns a command that succeeds while that very process
/// runs.
fn start_pod(machine: &Machine, image: &std::path::Path, flags: &str) -> String {
    let join = machine.create_cluster(flags).swap_remove(1);
    machine.spawn_agent(&format!("{join} --image busybox={}", image.display()));
    machine.await_node("first");

    let overrides = r#"'{"spec":{"terminationGracePeriodSeconds":0}}'"#;
    machine.kubectl(&format!(
        "run sleeper --image busybox --image-pull-policy Never --overrides {overrides} -- sleep 7777"
    ));
    let find = "busybox ps -o pid,args | awk '$2 == \"sleep\" && $3 == 7777 {print $1}'";
    let pid = wait_for("the pod", TIMEOUT, || {
        Some(machine.succeed(find)).filter(|pid| !pid.is_empty())
    });
    format!("kill -0 {pid}")
}

fn await_refusal(machine: &Machine, cause: &str) {
    wait_for(cause, TIMEOUT, || {
        machine.logged("agent").contains(cause).then_some(())
    });
}

#[test]
fn a_node_follows_neither_a_new_cluster_with_the_old_keys_nor_an_earlier_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = &Machine::boot(&mut network, dir.path(), "first");
    let pod_runs = start_pod(machine, &busybox_image(dir.path()), "");
    let agrees = format!("cmp {SERVER}/cluster /var/lib/kontiki/node-agent/cluster");
    await_success(machine, &agrees);
    machine.succeed("kontiki backup save last.backup");

    // Elsewhere, so that the agent beside it is no trace.
    let copy_keys = format!("mkdir other && cp -r {SERVER}/pki other");
    restart_server(
        machine,
        &copy_keys,
        &format!("--data-dir other --kubeconfig {KUBECONFIG}"),
    );
    await_refusal(machine, "the server belongs to the cluster");
    assert_eq!(machine.kubectl("get nodes -o name"), "");
    machine.succeed(&pod_runs);

    restart_server(
        machine,
        &format!("cp -a {SERVER} earlier && kontiki backup restore last.backup --yes"),
        "",
    );
    await_success(
        machine,
        &format!("{agrees} && ! cmp {SERVER}/cluster earlier/cluster"),
    );

    restart_server(
        machine,
        "true",
        &format!("--data-dir earlier --kubeconfig {KUBECONFIG}"),
    );
    machine.kubectl("delete pod sleeper --force");
    await_refusal(machine, "the server is from before a restore");
    machine.succeed(&pod_runs);

    // The remedy that the agent prints.
    machine.stop("agent");
    machine.succeed("rm /var/lib/kontiki/node-agent/cluster");
    machine.spawn_agent("kontiki node-agent");
    await_success(machine, &format!("! {pod_runs}"));
}

#[test]
fn a_missing_key_fails_lists_joins_and_the_verification_of_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second] =
        &["first", "second"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let [right, wrong] = ["right", "wrong"].map(|name| {
        std::fs::write(dir.path().join(name), KEYS.replace("NAME", name)).unwrap();
        format!(
            "--encryption-provider-config {}",
            dir.path().join(name).display()
        )
    });
    let pod_runs = start_pod(first, &busybox_image(dir.path()), &right);
    let refusal = |machine: &Machine, line: &str| {
        let output = machine.run(line);
        assert!(!output.status.success(), "{line}");
        text(&output.stderr)
    };

    let join = first.join_commands("server").swap_remove(0);
    assert!(
        refusal(second, &join).contains("give this server the same --encryption-provider-config")
    );
    assert!(refusal(second, &format!("{join} {wrong}")).contains("has other keys or resources"));

    first.succeed("kontiki backup save");
    assert!(refusal(first, "kontiki backup verify").contains("need the encryption key \"right\""));
    let verified = first.succeed(&format!("kontiki backup verify {right}"));
    assert!(
        verified.contains(" 1  pods\n") && verified.contains("The backup restores"),
        "{verified}"
    );

    restart_server(first, "true", &wrong);
    let listed = refusal(first, &format!("KUBECONFIG={KUBECONFIG} kubectl get pods"));
    assert!(
        listed.contains("InternalError") && listed.contains("key \"right\" is missing"),
        "{listed}"
    );
    first.await_status(2, |report| {
        report["problems"]
            .to_string()
            .contains("/registry/pods/default/sleeper")
    });

    // The first start has printed its tokens.
    first.succeed(
        "cat ../server.out >>../server.err; kontiki status --bundle bundle.tar.gz; test $? = 2",
    );
    let bundle = first.succeed("tar -xzOf bundle.tar.gz");
    assert!(
        bundle.contains("CRITICAL")
            && bundle.contains("--token REDACTED")
            && bundle.contains("ca.key"),
        "{bundle}"
    );
    assert!(!bundle.contains(join.rsplit(' ').next().unwrap()) && !bundle.contains("PRIVATE KEY"));

    restart_server(first, "true", &right);
    await_success(
        first,
        &format!("KUBECONFIG={KUBECONFIG} kubectl exec sleeper -- true"),
    );
    first.succeed(&pod_runs);
}
