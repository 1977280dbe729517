//! A user with a role in one namespace, who works from another machine.
//!
//! xtask: guard

use std::process::Output;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{await_eq, text, wait_for};

const LEVEL: &str = "pod-security.kubernetes.io/enforce";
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
const RESTRICTED_BY_DEFAULT: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: restricted}
";
const LIMIT_RANGE: &str = "
apiVersion: v1
kind: LimitRange
metadata: {name: pods}
spec: {limits: [{type: Pod, min: {cpu: 100m}}]}
";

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
    assert_eq!(level_of(&server, "shop"), "baseline");

    the_own_namespace_is_open(&laptop, &own);
    the_rest_of_the_cluster_is_closed(&laptop, &foreign);
}

#[test]
fn the_command_says_who_can_become_root_and_a_new_role_replaces_the_earlier_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let server = Machine::boot(&mut network, dir.path(), "server");
    server.create_cluster("");
    server.kubectl("create namespace shop");
    let issue = |flags: &str| {
        server.succeed(&format!(
            "kontiki kubeconfig --user ann -n shop --out config {flags} 2>&1"
        ))
    };
    let may = |action: &str| {
        let asked = as_ann(&server, &format!("kubectl auth can-i {action}"));
        asked.status.success().to_string()
    };
    wait_for("the aggregated role", TIMEOUT, || {
        server
            .kubectl("get clusterrole edit -o yaml")
            .contains("pods")
            .then_some(())
    });

    let told = issue("--role view --group system:masters");
    assert!(told.contains("pods in every namespace"), "{told}");

    wait_for("a privileged pod", TIMEOUT, || {
        let run =
            format!("kubectl --kubeconfig {KUBECONFIG} -n shop run old --image x --privileged");
        server.run(&run).status.success().then_some(())
    });
    wait_for("the server to name the pod", TIMEOUT, || {
        let label = format!("label namespace shop {LEVEL}=baseline --dry-run=server 2>&1");
        server.kubectl(&label).contains("old: ").then_some(())
    });
    for (namespace, reason) in [("shop", "old: privileged"), ("kube-system", "credentials")] {
        let refused = server.run(&format!("kontiki kubeconfig --user ann -n {namespace}"));
        assert!(
            text(&refused.stderr).contains(reason) && refused.stdout.is_empty(),
            "{refused:?}"
        );
        assert_eq!(level_of(&server, namespace), "");
    }
    let bindings = server.kubectl("-n shop get rolebindings -o name");
    assert!(!bindings.contains("ann-edit"), "{bindings}");

    issue("--pod-security privileged");
    let told = issue("");
    assert!(told.contains("ann can become root"), "{told}");

    let told = issue("--pod-security baseline");
    assert!(told.contains("warning: old: privileged"), "{told}");
    assert!(!told.contains("become root"), "{told}");
    wait_for("a privileged pod to be refused", TIMEOUT, || {
        let refused = as_ann(
            &server,
            "kubectl run x --image x --privileged --dry-run=server",
        );
        text(&refused.stderr)
            .contains("violates PodSecurity")
            .then_some(())
    });

    let told = issue("--role cluster-admin");
    assert!(
        told.contains("may change the namespace's Pod Security level"),
        "{told}"
    );

    // This binding is not the command's to delete.
    server.kubectl("-n shop create role logs --verb get --resource pods/log");
    server.kubectl("-n shop create rolebinding by-hand --role logs --user ann");
    let told = issue("--role view");
    assert!(
        told.contains("replaces the earlier role cluster-admin"),
        "{told}"
    );
    assert!(
        told.contains("also has the role logs, through the RoleBinding by-hand"),
        "{told}"
    );
    await_eq(|| may("get secrets"), "false");
    await_eq(|| may("get pods"), "true");
}

#[test]
fn the_command_does_not_lower_the_servers_default_level() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let server = Machine::boot(&mut network, dir.path(), "server");
    let file = dir.path().join("admission.yaml");
    std::fs::write(&file, RESTRICTED_BY_DEFAULT).unwrap();
    server.create_cluster(&format!(
        "--admission-control-config-file {}",
        file.display()
    ));
    server.kubectl("create namespace shop");

    let told = server.succeed("kontiki kubeconfig --user ann -n shop --out config 2>&1");

    assert!(!told.contains("become root"), "{told}");
    assert_eq!(level_of(&server, "shop"), "");

    // This refuses the command's pod before Pod Security sees it.
    server.kubectl("create namespace bank");
    server.kubectl(&format!("-n bank apply -f - <<'END'\n{LIMIT_RANGE}\nEND"));
    wait_for("the LimitRange", TIMEOUT, || {
        let run = "kubectl -n bank run p --image none --dry-run=server";
        let refusal = server.succeed(&format!(
            "export KUBECONFIG={KUBECONFIG}; {run} 2>&1 || true"
        ));
        refusal.contains("minimum").then_some(())
    });

    let told = server.succeed("! kontiki kubeconfig --user ann -n bank --out other 2>&1");

    assert!(
        told.contains("Choose a level with --pod-security"),
        "{told}"
    );
    assert_eq!(level_of(&server, "bank"), "");
}

fn level_of(server: &Machine, namespace: &str) -> String {
    let label = LEVEL.replace('.', r"\.");
    server.kubectl(&format!(
        "get namespace {namespace} -o 'jsonpath={{.metadata.labels.{label}}}'"
    ))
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
    // She may not read the nodes, so it is unknown whether the pods fit.
    let plan = shown(&format!(
        "kontiki plan -f - <<'END'; test $? = 5\n{scaled}\nEND"
    ));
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
