//! A user with a role in one namespace, who works from another machine.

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
    for (namespace, name) in [("shop", "web"), ("bank", "vault")] {
        server.kubectl(&format!("create namespace {namespace}"));
        let manifest = DEPLOYMENT.replace("NAME", name);
        server.kubectl(&format!(
            "-n {namespace} apply -f - <<'END'\n{manifest}\nEND"
        ));
        server.kubectl(&format!("-n {namespace} rollout status deployment/{name}"));
    }
    let pod_in = |namespace: &str| {
        server.kubectl(&format!(
            "-n {namespace} get pods -o 'jsonpath={{.items[0].metadata.name}}'"
        ))
    };
    let (own, foreign) = (pod_in("shop"), pod_in("bank"));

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
    let file = laptop.home().join("config");
    for _ in 0..2 {
        server.succeed(&format!(
            "kontiki kubeconfig --user ann -n shop --out '{}'",
            file.display()
        ));
    }
    assert_eq!(
        server
            .kubectl("-n shop get rolebindings -o name")
            .lines()
            .count(),
        1
    );

    let as_ann = |line: &str| laptop.run(&format!("export KUBECONFIG=config; {line}"));
    let shown = |line: &str| {
        let output = as_ann(line);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(
            output.status.success() && !all.contains("vault"),
            "{line}: {all}"
        );
        all
    };

    wait_for("the pod's metrics", TIMEOUT, || {
        text(&as_ann("kubectl top pods").stdout)
            .contains(&own)
            .then_some(())
    });
    assert!(shown("kontiki why").contains("nothing wrong in the namespace shop"));
    assert!(shown(&format!("kontiki why {own}")).contains("nothing wrong with Pod"));
    assert!(shown(&format!("kontiki trace pod {own}")).contains("c: running"));

    let scaled = DEPLOYMENT
        .replace("NAME", "web")
        .replace("replicas: 1", "replicas: 3");
    let plan = shown(&format!("kontiki plan -f - <<'END'\n{scaled}\nEND"));
    assert_eq!(plan.matches("on some node").count(), 2, "{plan}");

    for line in [
        "kubectl top pods -n bank".to_owned(),
        "kubectl top nodes".to_owned(),
        format!("kontiki why -n bank {foreign}"),
        format!("kontiki trace pod -n bank {foreign}"),
        format!(
            "kubectl get --raw '/api/v1/namespaces/bank/pods/{foreign}/log?kontiki/timeline=true'"
        ),
    ] {
        let refused = as_ann(&line);
        assert!(
            text(&refused.stderr).contains("forbidden"),
            "{line}: {refused:?}"
        );
    }
    assert!(!text(&as_ann("kontiki why -A").stdout).contains("vault"));
}
