//! Runs every installed version of kubectl against the API server and a real etcd. None may report
//! an error or a warning.

use std::collections::BTreeSet;
use std::path::Path;

use crate::support::{Cluster, kubectls, minor};

fn each(test: impl Fn(&Cluster, &Path, &str)) {
    let cluster = Cluster::start(false);
    for (index, kubectl) in kubectls().iter().enumerate() {
        let namespace = format!("test-{index}");
        cluster.ok(kubectl, &["create", "namespace", &namespace], "");
        test(&cluster, kubectl, &namespace);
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
    each(|cluster, kubectl, ns| {
        let ok = |arguments: &[&str], stdin: &str| {
            let mut all = vec!["-n", ns];
            all.extend(arguments);
            cluster.ok(kubectl, &all, stdin)
        };
        assert_eq!(
            ok(&["apply", "-f", "-"], CONFIG),
            "configmap/settings created\n"
        );
        assert_eq!(
            ok(&["apply", "-f", "-"], CONFIG),
            "configmap/settings unchanged\n"
        );
        let green = CONFIG.replace("blue", "green");
        assert_eq!(
            ok(&["apply", "-f", "-"], &green),
            "configmap/settings configured\n"
        );
        assert!(ok(&["get", "cm", "settings", "-o", "yaml"], "").contains("colour: green"));
        assert!(
            ok(&["get", "cm", "-o", "json", "-l", "app=web"], "").contains("\"colour\": \"green\"")
        );
        assert!(
            ok(&["get", "cm", "-l", "app=web"], "")
                .starts_with("NAME       DATA   AGE\nsettings   1      ")
        );
        ok(&["label", "cm", "settings", "tier=one"], "");
        ok(&["annotate", "cm", "settings", "note=two"], "");
        for (kind, patch) in [
            ("strategic", r#"{"data":{"a":"1"}}"#),
            ("merge", r#"{"data":{"b":"2"}}"#),
            ("json", r#"[{"op":"add","path":"/data/c","value":"3"}]"#),
        ] {
            ok(
                &["patch", "cm", "settings", "--type", kind, "-p", patch],
                "",
            );
        }
        ok(&["edit", "cm", "settings"], "");
        let data = ok(&["get", "cm", "settings", "-o", "jsonpath={.data}"], "");
        assert_eq!(data, r#"{"a":"1","b":"2","c":"3","colour":"edited"}"#);
        assert!(ok(&["describe", "cm", "settings"], "").contains("note: two"));
        // Newer versions append the namespace.
        assert!(
            ok(&["delete", "cm", "settings"], "").starts_with("configmap \"settings\" deleted")
        );
        ok(
            &["create", "configmap", "made", "--from-literal", "k=v"],
            "",
        );
        ok(
            &[
                "create",
                "secret",
                "generic",
                "hidden",
                "--from-literal",
                "k=v",
            ],
            "",
        );
        ok(&["delete", "cm,secret", "--all"], "");
    });
}

/// Uses the patch strategies in the OpenAPI documents: an entry that is no longer applied is
/// removed, while entries of others remain.
#[test]
fn apply_merges_lists_by_key() {
    each(|cluster, kubectl, ns| {
        let ok = |arguments: &[&str], stdin: &str| {
            let mut all = vec!["-n", ns];
            all.extend(arguments);
            cluster.ok(kubectl, &all, stdin)
        };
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
        ok(&["apply", "-f", "-"], &two);
        let third =
            r#"{"spec":{"template":{"spec":{"containers":[{"name":"third","image":"debian"}]}}}}"#;
        ok(&["patch", "rc", "many", "-p", third], "");
        let dry = ok(&["apply", "--dry-run=server", "-f", "-"], &one);
        assert_eq!(
            dry,
            "replicationcontroller/many configured (server dry run)\n"
        );
        let containers = || {
            ok(
                &[
                    "get",
                    "rc",
                    "many",
                    "-o",
                    "jsonpath={.spec.template.spec.containers[*].name}",
                ],
                "",
            )
        };
        assert_eq!(containers(), "third side main");
        ok(&["apply", "-f", "-"], &one);
        let names: BTreeSet<String> = containers().split(' ').map(str::to_owned).collect();
        assert_eq!(
            names,
            BTreeSet::from(["main".to_owned(), "third".to_owned()])
        );
        let path = "jsonpath={.spec.template.spec.containers[?(@.name=='main')].env[*].name}";
        assert_eq!(ok(&["get", "rc", "many", "-o", path], ""), "A");
    });
}

#[test]
fn pods_can_be_watched_described_and_scaled() {
    each(|cluster, kubectl, ns| {
        let ok = |arguments: &[&str], stdin: &str| {
            let mut all = vec!["-n", ns];
            all.extend(arguments);
            cluster.ok(kubectl, &all, stdin)
        };
        let mut watching = cluster.background(kubectl, &["-n", ns, "get", "pods", "-w"]);
        ok(&["create", "-f", "-"], POD);
        watching.until("Pending");
        assert!(ok(&["get", "pods", "-o", "wide"], "").contains("<none>"));
        assert!(
            ok(
                &[
                    "get",
                    "pods",
                    "-A",
                    "--field-selector",
                    "status.phase=Pending"
                ],
                ""
            )
            .contains(ns)
        );
        assert!(ok(&["describe", "pod", "one"], "").contains("Status:"));
        let status =
            r#"{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}"#;
        // `--subresource` exists since 1.24.
        if minor(kubectl) >= 24 {
            ok(
                &[
                    "patch",
                    "pod",
                    "one",
                    "--subresource",
                    "status",
                    "--type",
                    "merge",
                    "-p",
                    status,
                ],
                "",
            );
            watching.until("Running");
            ok(
                &["wait", "--for=condition=Ready", "pod/one", "--timeout=10s"],
                "",
            );
        }
        ok(&["create", "-f", "-"], RC);
        ok(&["scale", "rc", "many", "--replicas=3"], "");
        assert_eq!(
            ok(
                &["get", "rc", "many", "-o", "jsonpath={.spec.replicas}"],
                ""
            ),
            "3"
        );
        ok(&["get", "all"], "");
        ok(&["delete", "pod", "one"], "");
        ok(&["delete", "rc", "many"], "");
        assert!(
            cluster
                .refused(kubectl, &["-n", ns, "get", "pod", "one"], "")
                .contains("(NotFound)")
        );
    });
}

#[test]
fn discovery_documentation_and_access_reviews_work() {
    each(|cluster, kubectl, ns| {
        assert!(
            cluster
                .ok(kubectl, &["api-resources"], "")
                .contains("configmaps")
        );
        assert!(
            cluster
                .ok(kubectl, &["api-versions"], "")
                .contains("batch/v1")
        );
        assert!(
            cluster
                .ok(kubectl, &["explain", "pod.spec.containers"], "")
                .contains("image")
        );
        assert!(
            cluster
                .ok(kubectl, &["explain", "jobs", "--recursive"], "")
                .contains("terminationGracePeriodSeconds")
        );
        assert!(
            cluster
                .ok(
                    kubectl,
                    &["get", "svc,ns,nodes,events", "-A", "--ignore-not-found"],
                    ""
                )
                .contains("kubernetes")
        );
        assert!(
            cluster
                .ok(kubectl, &["auth", "can-i", "create", "pods"], "")
                .contains("yes")
        );
        assert!(
            cluster
                .ok(kubectl, &["auth", "can-i", "--list"], "")
                .contains("*.*")
        );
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
        let answer = cluster.run(kubectl, &node, "").stdout;
        assert_eq!(
            String::from_utf8_lossy(&answer),
            "no - No Object name found\n"
        );
        assert_eq!(cluster.ok(kubectl, &["get", "--raw", "/readyz"], ""), "ok");
        cluster.ok(kubectl, &["describe", "ns", ns], "");
        let version = cluster.run(kubectl, &["version"], "");
        assert!(String::from_utf8_lossy(&version.stdout).contains("v1.37.0+kontiki"));
    });
}

#[test]
fn errors_match_kubernetes() {
    each(|cluster, kubectl, ns| {
        let refused = |arguments: &[&str], stdin: &str| {
            let mut all = vec!["-n", ns];
            all.extend(arguments);
            cluster.refused(kubectl, &all, stdin)
        };
        let unknown = POD.replace("spec:", "spec:\n  foo: bar");
        let nameless = POD.replace("name: main, ", "");
        // Before 1.27, kubectl validates fields itself, using OpenAPI v2.
        let (unknown_field, no_name) = if minor(kubectl) >= 27 {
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
        assert!(refused(&["create", "-f", "-"], &unknown).contains(unknown_field));
        assert!(refused(&["apply", "-f", "-"], &unknown).contains(unknown_field));
        assert!(refused(&["create", "-f", "-"], &nameless).contains(no_name));
        assert!(
            refused(&["get", "pods", "--field-selector", "spec.x=y"], "")
                .contains("field label not supported")
        );
        assert!(refused(&["delete", "namespace", "default"], "").contains("may not be deleted"));
        cluster.ok(kubectl, &["-n", ns, "create", "-f", "-"], CONFIG);
        assert!(refused(&["create", "-f", "-"], CONFIG).contains("(AlreadyExists)"));
    });
}

#[test]
fn an_object_is_the_same_without_the_empty_values_that_go_clients_omit() {
    let (cluster, kubectl) = (Cluster::start(false), kubectls().pop().unwrap());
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
        cluster.ok(
            &kubectl,
            &["apply", "--server-side", "-f-", shown],
            &deployment("tty: false, env: [], workingDir: '',"),
        )
    };
    let first = apply();
    // The times of managers have whole seconds.
    let start = std::time::Instant::now();
    cluster.wait("the next second", || start.elapsed().as_secs() > 0);
    assert_eq!(apply(), first);
    let replaced = cluster.ok(&kubectl, &["replace", "-f-", shown], &deployment(""));
    assert!(replaced.starts_with("1,0,"), "{replaced}");
}

#[test]
fn applied_objects_are_compared_pruned_and_migrated_to_server_side_apply() {
    let (cluster, kubectl) = (Cluster::start(false), kubectls().pop().unwrap());
    let ok = |arguments: &[&str], stdin: &str| cluster.ok(&kubectl, arguments, stdin);
    let large = CONFIG.replace("blue", "blue, size: large");
    ok(
        &["apply", "-f-"],
        &format!("{large}---{}", CONFIG.replace("settings", "obsolete")),
    );

    let diff = cluster.run(&kubectl, &["diff", "-f-"], &large.replace("blue", "green"));
    let shown = String::from_utf8_lossy(&diff.stdout);
    let changed: Vec<&str> = shown
        .lines()
        .filter(|line| line.starts_with("- ") || line.starts_with("+ "))
        .collect();
    assert_eq!(
        (diff.status.code(), changed),
        (Some(1), vec!["-  colour: blue", "+  colour: green"])
    );

    let pruned = ok(
        &[
            "apply",
            "--prune",
            "-l",
            "app=web",
            "--prune-allowlist=core/v1/ConfigMap",
            "-f-",
        ],
        &large,
    );
    assert_eq!(
        pruned,
        "configmap/settings unchanged\nconfigmap/obsolete pruned\n"
    );

    // Neither does the changed value conflict with the client-side manager, nor does that keep the
    // removed one.
    ok(
        &["apply", "--server-side", "-f-"],
        &CONFIG.replace("blue", "green"),
    );
    let path = "-o=jsonpath={.data} {.metadata.managedFields[*].manager}";
    let stored = ok(
        &["get", "cm", "settings", "--show-managed-fields", path],
        "",
    );
    assert!(
        stored.starts_with(r#"{"colour":"green"} kubectl"#) && !stored.contains("client-side"),
        "{stored}"
    );
}
