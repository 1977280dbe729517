//! A user with a role in one namespace, who works from another machine.

use std::process::Output;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{text, wait_for};

const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  replicas: 1
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      priorityClassName: usual
      containers: [{name: c, image: busybox, imagePullPolicy: Never, command: [sleep, "9999"]}]
"#;

#[test]
fn one_command_opens_one_namespace_to_top_why_trace_and_plan() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [server, laptop] =
        ["server", "laptop"].map(|name| Machine::boot(&mut network, dir.path(), name));
    server.spawn_up(&format!(
        "kontiki up --image busybox={}",
        busybox_image(dir.path()).display()
    ));
    server.join_commands("up");
    server.await_node("server");

    server.kubectl("create priorityclass usual --value 5");
    let own = deploy(&server, "shop", "web");
    let foreign = deploy(&server, "bank", "vault");

    a_mistyped_namespace_or_role_gets_no_kubeconfig(&server);

    // The second run adds no binding.
    let file = laptop.home().join("config");
    let line = format!(
        "kontiki kubeconfig --user ann -n shop --out '{}'",
        file.display()
    );
    server.succeed(&line);
    server.succeed(&line);
    let bindings = server.kubectl("-n shop get rolebindings -o name");
    assert_eq!(bindings.lines().count(), 1, "{bindings}");

    the_own_namespace_is_open(&laptop, &own);
    the_rest_of_the_cluster_is_closed(&laptop, &foreign);
}

/// Runs a Deployment in a new namespace, and returns the name of its pod.
fn deploy(server: &Machine, namespace: &str, name: &str) -> String {
    server.kubectl(&format!("create namespace {namespace}"));
    let kubectl = |arguments: &str| server.kubectl(&format!("-n {namespace} {arguments}"));

    let manifest = DEPLOYMENT.replace("NAME", name);
    kubectl(&format!("apply -f - <<'END'\n{manifest}\nEND"));
    kubectl(&format!("rollout status deployment/{name}"));
    kubectl("get pods -o 'jsonpath={.items[0].metadata.name}'")
}

fn as_ann(laptop: &Machine, line: &str) -> Output {
    laptop.run(&format!("export KUBECONFIG=config; {line}"))
}

fn a_mistyped_namespace_or_role_gets_no_kubeconfig(server: &Machine) {
    for (flags, reason) in [
        ("-n shp", "namespace shp does not"),
        ("-n shop --role edti", "edti does not"),
    ] {
        let refused = server.run(&format!("kontiki kubeconfig --user ann {flags}"));
        assert!(
            text(&refused.stderr).contains(reason) && refused.stdout.is_empty(),
            "{refused:?}"
        );
    }
}

/// `own` is a pod in the user's namespace.
fn the_own_namespace_is_open(laptop: &Machine, own: &str) {
    let shown = |line: &str| {
        let output = as_ann(laptop, line);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(
            output.status.success() && !all.contains("vault"),
            "{line}: {all}"
        );
        all
    };

    wait_for("the pod's metrics", TIMEOUT, || {
        let listed = text(&as_ann(laptop, "kubectl top pods").stdout);
        listed.contains(own).then_some(())
    });
    assert!(shown("kontiki why").contains("nothing wrong in the namespace shop"));
    assert!(shown(&format!("kontiki why {own}")).contains("nothing wrong with Pod"));
    assert!(shown(&format!("kontiki trace pod {own}")).contains("c: running"));

    let scaled = DEPLOYMENT
        .replace("NAME", "web")
        .replace("replicas: 1", "replicas: 3");
    let plan = shown(&format!("kontiki plan -f - <<'END'\n{scaled}\nEND"));
    assert_eq!(plan.matches("on some node").count(), 2, "{plan}");
}

/// `foreign` is a pod in another namespace.
fn the_rest_of_the_cluster_is_closed(laptop: &Machine, foreign: &str) {
    for line in [
        "kubectl top pods -n bank".to_owned(),
        "kubectl top nodes".to_owned(),
        format!("kontiki why -n bank {foreign}"),
        format!("kontiki trace pod -n bank {foreign}"),
        format!(
            "kubectl get --raw '/api/v1/namespaces/bank/pods/{foreign}/log?kontiki/timeline=true'"
        ),
    ] {
        let refused = as_ann(laptop, &line);
        assert!(
            text(&refused.stderr).contains("forbidden"),
            "{line}: {refused:?}"
        );
    }
    assert!(!text(&as_ann(laptop, "kontiki why -A").stdout).contains("vault"));
}
