//! Runs every installed version of kubectl against the API server and a real etcd. None may report
//! an error or a warning.
//!
//! xtask: slow

use std::collections::BTreeSet;

use kontiki_harness::{Kubectl, succeed};

use crate::support::Cluster;

/// Gives each version a namespace of its own.
fn each(test: impl Fn(&Kubectl, &str)) {
    let cluster = Cluster::start(false);
    for (index, kubectl) in cluster.kubectl().versions().iter().enumerate() {
        let namespace = format!("test-{index}");
        kubectl.run(&["create", "namespace", &namespace]);
        test(
            &kubectl.with(format!("--namespace={namespace}")),
            &namespace,
        );
    }
}

const CONFIG: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {app: web}}
data: {colour: blue}
";

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: one, labels: {app: web}}
spec:
  containers: [{name: main, image: debian, command: [printenv]}]
";

const RC: &str = "
apiVersion: v1
kind: ReplicationController
metadata: {name: many}
spec:
  replicas: 1
  selector: {app: many}
  template:
    metadata: {labels: {app: many}}
    spec: {containers: [{name: main, image: debian}]}
";

#[test]
fn objects_can_be_applied_read_updated_and_deleted() {
    each(|kubectl, _| {
        assert_eq!(
            kubectl.input(CONFIG).run(&["apply", "-f", "-"]),
            "configmap/settings created\n"
        );
        assert_eq!(
            kubectl.input(CONFIG).run(&["apply", "-f", "-"]),
            "configmap/settings unchanged\n"
        );

        let green = CONFIG.replace("blue", "green");
        assert_eq!(
            kubectl.input(&green).run(&["apply", "-f", "-"]),
            "configmap/settings configured\n"
        );
        assert!(
            kubectl
                .run(&["get", "cm", "settings", "-o", "yaml"])
                .contains("colour: green")
        );
        assert!(
            kubectl
                .run(&["get", "cm", "-o", "json", "-l", "app=web"])
                .contains("\"colour\": \"green\"")
        );
        assert!(
            kubectl
                .run(&["get", "cm", "-l", "app=web"])
                .starts_with("NAME       DATA   AGE\nsettings   1      ")
        );

        kubectl.run(&["label", "cm", "settings", "tier=one"]);
        kubectl.run(&["annotate", "cm", "settings", "note=two"]);
        for (kind, patch) in [
            ("strategic", r#"{"data":{"a":"1"}}"#),
            ("merge", r#"{"data":{"b":"2"}}"#),
            ("json", r#"[{"op":"add","path":"/data/c","value":"3"}]"#),
        ] {
            kubectl.run(&["patch", "cm", "settings", "--type", kind, "-p", patch]);
        }
        let editor = "sed -i s/colour:.*/colour:\\ edited/";
        let edited = succeed(kubectl.line("edit cm settings").env("KUBE_EDITOR", editor));
        assert_eq!(edited.stderr, b"");

        let data = kubectl.run(&["get", "cm", "settings", "-o", "jsonpath={.data}"]);
        assert_eq!(data, r#"{"a":"1","b":"2","c":"3","colour":"edited"}"#);
        assert!(
            kubectl
                .run(&["describe", "cm", "settings"])
                .contains("note: two")
        );

        // Newer versions append the namespace.
        assert!(
            kubectl
                .run(&["delete", "cm", "settings"])
                .starts_with("configmap \"settings\" deleted")
        );

        kubectl.run(&["create", "configmap", "made", "--from-literal", "k=v"]);
        kubectl.run(&[
            "create",
            "secret",
            "generic",
            "hidden",
            "--from-literal",
            "k=v",
        ]);
        kubectl.run(&["delete", "cm,secret", "--all"]);
    });
}

/// Uses the patch strategies in the OpenAPI documents: an entry that is no longer applied is
/// removed, while entries of others remain.
#[test]
fn apply_merges_lists_by_key() {
    each(|kubectl, _| {
        let two = RC
            .replace(
                "containers: [",
                "containers: [{name: side, image: debian}, ",
            )
            .replace(
                "{name: main, image: debian}",
                "{name: main, image: debian, env: [{name: A, value: a}, {name: B, value: b}]}",
            );
        let one = two
            .replace("{name: side, image: debian}, ", "")
            .replace(", {name: B, value: b}", "");
        kubectl.input(&two).run(&["apply", "-f", "-"]);
        let third =
            r#"{"spec":{"template":{"spec":{"containers":[{"name":"third","image":"debian"}]}}}}"#;
        kubectl.run(&["patch", "rc", "many", "-p", third]);
        let dry = kubectl
            .input(&one)
            .run(&["apply", "--dry-run=server", "-f", "-"]);
        assert_eq!(
            dry,
            "replicationcontroller/many configured (server dry run)\n"
        );

        let containers = || {
            kubectl.run(&[
                "get",
                "rc",
                "many",
                "-o",
                "jsonpath={.spec.template.spec.containers[*].name}",
            ])
        };
        assert_eq!(containers(), "third side main");

        kubectl.input(&one).run(&["apply", "-f", "-"]);
        let names: BTreeSet<String> = containers().split(' ').map(str::to_owned).collect();
        assert_eq!(
            names,
            BTreeSet::from(["main".to_owned(), "third".to_owned()])
        );

        let path = "jsonpath={.spec.template.spec.containers[?(@.name=='main')].env[*].name}";
        assert_eq!(kubectl.run(&["get", "rc", "many", "-o", path]), "A");
    });
}

#[test]
fn pods_can_be_watched_described_and_scaled() {
    each(|kubectl, ns| {
        let mut watching = kubectl.background(&["get", "pods", "-w"]);
        kubectl.input(POD).run(&["create", "-f", "-"]);
        watching.until("Pending");
        assert!(
            kubectl
                .run(&["get", "pods", "-o", "wide"])
                .contains("<none>")
        );
        assert!(
            kubectl
                .run(&[
                    "get",
                    "pods",
                    "-A",
                    "--field-selector",
                    "status.phase=Pending"
                ])
                .contains(ns)
        );
        assert!(kubectl.run(&["describe", "pod", "one"]).contains("Status:"));

        let status =
            r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;

        // `--subresource` exists since 1.24.
        if kubectl.minor() >= 24 {
            kubectl.run(&[
                "patch",
                "pod",
                "one",
                "--subresource",
                "status",
                "--type",
                "merge",
                "-p",
                status,
            ]);
            watching.until("Running");
            kubectl.run(&["wait", "--for=condition=Ready", "pod/one", "--timeout=10s"]);
        }
        kubectl.input(RC).run(&["create", "-f", "-"]);
        kubectl.run(&["scale", "rc", "many", "--replicas=3"]);
        assert_eq!(
            kubectl.run(&["get", "rc", "many", "-o", "jsonpath={.spec.replicas}"]),
            "3"
        );

        kubectl.run(&["get", "all"]);
        kubectl.run(&["delete", "pod", "one"]);
        kubectl.run(&["delete", "rc", "many"]);
        assert!(
            kubectl
                .refused(&["get", "pod", "one"])
                .contains("(NotFound)")
        );
    });
}

#[test]
fn discovery_documentation_and_access_reviews_work() {
    each(|kubectl, ns| {
        assert!(kubectl.run(&["api-resources"]).contains("configmaps"));
        assert!(kubectl.run(&["api-versions"]).contains("batch/v1"));
        assert!(
            kubectl
                .run(&["explain", "pod.spec.containers"])
                .contains("image")
        );
        assert!(
            kubectl
                .run(&["explain", "jobs", "--recursive"])
                .contains("terminationGracePeriodSeconds")
        );
        assert!(
            kubectl
                .run(&["get", "svc,ns,nodes,events", "-A", "--ignore-not-found"])
                .contains("kubernetes")
        );
        assert!(
            kubectl
                .run(&["auth", "can-i", "create", "pods"])
                .contains("yes")
        );
        assert!(kubectl.run(&["auth", "can-i", "--list"]).contains("*.*"));

        let node = [
            "auth",
            "can-i",
            "list",
            "secrets",
            "--as",
            "system:node:n",
            "--as-group",
            "system:nodes",
        ];
        let answer = kubectl.output(&node).stdout;
        assert_eq!(
            String::from_utf8_lossy(&answer),
            "no - No Object name found\n"
        );
        assert_eq!(kubectl.run(&["get", "--raw", "/readyz"]), "ok");

        kubectl.run(&["describe", "ns", ns]);
        let version = kubectl.output(&["version"]);
        assert!(String::from_utf8_lossy(&version.stdout).contains("v1.37.0+kontiki"));
    });
}

#[test]
fn errors_match_kubernetes() {
    each(|kubectl, _| {
        let unknown = POD.replace("spec:", "spec:\n  foo: bar");
        let nameless = POD.replace("name: main, ", "");

        // Before 1.27, kubectl validates fields itself, using OpenAPI v2.
        let (unknown_field, no_name) = if kubectl.minor() >= 27 {
            (
                "unknown field \"spec.foo\"",
                "spec.containers[0].name: Required value",
            )
        } else {
            (
                "unknown field \"foo\" in io.k8s.api.core.v1.PodSpec",
                "missing required field \"name\"",
            )
        };
        assert!(
            kubectl
                .input(&unknown)
                .refused(&["create", "-f", "-"])
                .contains(unknown_field)
        );
        assert!(
            kubectl
                .input(&unknown)
                .refused(&["apply", "-f", "-"])
                .contains(unknown_field)
        );
        assert!(
            kubectl
                .input(&nameless)
                .refused(&["create", "-f", "-"])
                .contains(no_name)
        );
        assert!(
            kubectl
                .refused(&["get", "pods", "--field-selector", "spec.x=y"])
                .contains("field label not supported")
        );
        assert!(
            kubectl
                .refused(&["delete", "namespace", "default"])
                .contains("may not be deleted")
        );

        kubectl.input(CONFIG).run(&["create", "-f", "-"]);
        assert!(
            kubectl
                .input(CONFIG)
                .refused(&["create", "-f", "-"])
                .contains("(AlreadyExists)")
        );
    });
}

#[test]
fn an_object_is_the_same_without_the_empty_values_that_go_clients_omit() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let deployment = |empty: &str| {
        let template = format!(
            "{{metadata: {{labels: {{a: b}}}}, spec: {{containers: [{{{empty} name: c, image: i}}]}}}}"
        );
        let spec =
            format!("{{replicas: 0, selector: {{matchLabels: {{a: b}}}}, template: {template}}}");
        format!("apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: d}}\nspec: {spec}")
    };
    let shown = "-o=jsonpath={..generation},{.spec.replicas},{..resourceVersion}";
    let apply = || {
        kubectl
            .input(&deployment("tty: false, env: [], workingDir: '',"))
            .run(&["apply", "--server-side", "-f-", shown])
    };
    let first = apply();

    // The times of managers have whole seconds.
    let start = std::time::Instant::now();
    cluster.wait("the next second", || start.elapsed().as_secs() > 0);
    assert_eq!(apply(), first);

    let replaced = kubectl
        .input(&deployment(""))
        .run(&["replace", "-f-", shown]);
    assert!(replaced.starts_with("1,0,"), "{replaced}");
}

#[test]
fn applied_objects_are_compared_pruned_and_migrated_to_server_side_apply() {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    let large = CONFIG.replace("blue", "blue, size: large");
    kubectl
        .input(&format!(
            "{large}---{}",
            CONFIG.replace("settings", "obsolete")
        ))
        .run(&["apply", "-f-"]);

    let diff = kubectl
        .input(&large.replace("blue", "green"))
        .output(&["diff", "-f-"]);
    let shown = String::from_utf8_lossy(&diff.stdout);
    let changed: Vec<&str> = shown
        .lines()
        .filter(|line| line.starts_with("- ") || line.starts_with("+ "))
        .collect();
    assert_eq!(
        (diff.status.code(), changed),
        (Some(1), vec!["-  colour: blue", "+  colour: green"])
    );

    let pruned = kubectl.input(&large).run(&[
        "apply",
        "--prune",
        "-l",
        "app=web",
        "--prune-allowlist=core/v1/ConfigMap",
        "-f-",
    ]);
    assert_eq!(
        pruned,
        "configmap/settings unchanged\nconfigmap/obsolete pruned\n"
    );

    // Neither does the changed value conflict with the client-side manager, nor does that keep the
    // removed one.
    kubectl
        .input(&CONFIG.replace("blue", "green"))
        .run(&["apply", "--server-side", "-f-"]);
    let path = "-o=jsonpath={.data} {.metadata.managedFields[*].manager}";
    let stored = kubectl.run(&["get", "cm", "settings", "--show-managed-fields", path]);
    assert!(
        stored.starts_with(r#"{"colour":"green"} kubectl"#) && !stored.contains("client-side"),
        "{stored}"
    );
}
