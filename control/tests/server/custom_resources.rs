//! Custom resources with kubectl, a real etcd and the API server: from the definition to the
//! removal of the last object.

use std::path::PathBuf;

use crate::support::{Cluster, kubectls};

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.test.io}
spec:
  group: test.io
  scope: Namespaced
  names: {plural: widgets, singular: widget, kind: Widget, shortNames: [wd], categories: [all]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}
    selectableFields: [{jsonPath: .spec.colour}]
    additionalPrinterColumns:
    - {name: Colour, type: string, jsonPath: .spec.colour}
    - {name: Replicas, type: integer, jsonPath: .spec.replicas}
    schema:
      openAPIV3Schema:
        type: object
        description: A thing with a colour.
        properties:
          spec:
            type: object
            required: [colour]
            x-kubernetes-validations:
            - {rule: self.replicas <= 5, message: too many}
            - {rule: self.colour == oldSelf.colour, message: colour is immutable}
            properties:
              colour: {type: string, enum: [red, blue], description: What it looks like.}
              replicas: {type: integer, default: 1}
          status:
            type: object
            properties:
              replicas: {type: integer}
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
";

const WIDGET: &str = "
apiVersion: test.io/v1
kind: Widget
metadata: {name: one}
spec: {colour: red}
";

struct Kubectl {
    cluster: Cluster,
    program: PathBuf,
}

impl Kubectl {
    fn with_widgets() -> Self {
        let program = kubectls().pop().expect("kubectl is installed");
        let kubectl = Self {
            cluster: Cluster::start(false),
            program,
        };
        kubectl.ok(&["create", "-f", "-"], WIDGETS);
        kubectl.ok(
            &[
                "wait",
                "--for=condition=Established",
                "crd/widgets.test.io",
                "--timeout=60s",
            ],
            "",
        );
        kubectl
    }

    fn ok(&self, arguments: &[&str], stdin: &str) -> String {
        self.cluster.ok(&self.program, arguments, stdin)
    }

    fn refused(&self, arguments: &[&str], stdin: &str) -> String {
        self.cluster.refused(&self.program, arguments, stdin)
    }
}

#[test]
fn a_custom_resource_lives_like_a_built_in_one() {
    let kubectl = Kubectl::with_widgets();
    let mut watching = kubectl
        .cluster
        .background(&kubectl.program, &["get", "widgets", "-w"]);
    assert_eq!(
        kubectl.ok(&["apply", "-f", "-"], WIDGET),
        "widget.test.io/one created\n"
    );
    watching.until("one    red");
    assert_eq!(
        kubectl.ok(&["apply", "-f", "-"], WIDGET),
        "widget.test.io/one unchanged\n"
    );
    assert_eq!(
        kubectl.ok(&["get", "wd"], ""),
        "NAME   COLOUR   REPLICAS\none    red      1\n"
    );
    kubectl.ok(
        &[
            "patch",
            "widget",
            "one",
            "--type",
            "merge",
            "-p",
            r#"{"spec":{"replicas":2}}"#,
        ],
        "",
    );
    kubectl.ok(&["scale", "widget", "one", "--replicas=3"], "");
    watching.until("red      3");
    let status = r#"{"status":{"replicas":3},"spec":{"replicas":4}}"#;
    kubectl.ok(
        &[
            "patch",
            "widget",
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
    let shown = "jsonpath={.metadata.generation} {.spec.replicas} {.status.replicas}";
    assert_eq!(
        kubectl.ok(&["get", "widget", "one", "-o", shown], ""),
        "3 3 3"
    );
    assert!(
        kubectl
            .ok(&["get", "all"], "")
            .contains("widget.test.io/one")
    );
    let blue = [
        "get",
        "widgets",
        "--field-selector",
        "spec.colour=blue",
        "-o",
        "name",
    ];
    assert_eq!(kubectl.ok(&blue, ""), "");
    kubectl.ok(&["delete", "widget", "one"], "");
    assert!(
        kubectl
            .refused(&["get", "widget", "one"], "")
            .contains("(NotFound)")
    );
}

#[test]
fn the_schema_is_enforced() {
    let kubectl = Kubectl::with_widgets();
    let create = |spec: &str| {
        kubectl.refused(
            &["create", "-f", "-"],
            &WIDGET.replace("{colour: red}", spec),
        )
    };
    assert!(create("{colour: green}").contains(r#"spec.colour: Unsupported value: "green""#));
    assert!(create("{}").contains("spec.colour: Required value"));
    assert!(create("{colour: red, replicas: 6}").contains("too many"));
    assert!(create("{colour: red, size: 6}").contains(r#"unknown field "spec.size""#));
    let unchecked = WIDGET.replace("red", "red, size: 6");
    kubectl.ok(&["create", "--validate=ignore", "-f", "-"], &unchecked);
    assert_eq!(
        kubectl.ok(&["get", "widget", "one", "-o", "jsonpath={.spec}"], ""),
        r#"{"colour":"red","replicas":1}"#
    );
    let patch = |kind: &str, patch: &str| {
        kubectl.refused(&["patch", "widget", "one", "--type", kind, "-p", patch], "")
    };
    assert!(patch("merge", r#"{"spec":{"colour":"blue"}}"#).contains("colour is immutable"));
    let refused = patch("strategic", r#"{"spec":{"replicas":2}}"#);
    assert!(
        refused.contains("strategic-merge-patch+json is not supported by test.io/v1, Kind=Widget"),
        "{refused}"
    );
}

#[test]
fn deleting_a_definition_removes_its_objects() {
    let kubectl = Kubectl::with_widgets();
    kubectl.ok(&["create", "-f", "-"], WIDGET);
    let held = WIDGET.replace("{name: one}", "{name: two, finalizers: [test.io/hold]}");
    kubectl.ok(&["create", "-f", "-"], &held);
    kubectl.ok(&["delete", "crd", "widgets.test.io", "--wait=false"], "");
    kubectl.ok(&["wait", "--for=delete", "widget/one", "--timeout=60s"], "");
    assert!(
        kubectl
            .refused(&["create", "-f", "-"], WIDGET)
            .contains("definition is terminating")
    );
    kubectl.ok(
        &[
            "patch",
            "widget",
            "two",
            "--type",
            "merge",
            "-p",
            r#"{"metadata":{"finalizers":null}}"#,
        ],
        "",
    );
    kubectl.ok(
        &[
            "wait",
            "--for=delete",
            "crd/widgets.test.io",
            "--timeout=60s",
        ],
        "",
    );
    // kubectl may remember that there was such a kind.
    let unknown = [
        "the server doesn't have a resource type",
        "the server could not find the requested resource",
    ];
    let refused = kubectl.refused(&["get", "widgets"], "");
    assert!(
        unknown.iter().any(|message| refused.contains(message)),
        "{refused}"
    );
    // Nothing is left for the next definition of the same name.
    kubectl.ok(&["create", "-f", "-"], WIDGETS);
    kubectl.ok(
        &[
            "wait",
            "--for=condition=Established",
            "crd/widgets.test.io",
            "--timeout=60s",
        ],
        "",
    );
    assert_eq!(kubectl.ok(&["get", "widgets", "-o", "name"], ""), "");
}

#[test]
fn a_new_version_sees_the_objects_of_the_old_one() {
    let kubectl = Kubectl::with_widgets();
    kubectl.ok(&["create", "-f", "-"], WIDGET);
    let output = kubectl.cluster.run(
        &kubectl.program,
        &["get", "widgets.v1beta1.test.io", "one", "-o", "yaml"],
        "",
    );
    assert!(String::from_utf8_lossy(&output.stdout).contains("apiVersion: test.io/v1beta1"));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("test.io/v1beta1 Widget is deprecated")
    );
    assert!(
        kubectl
            .ok(&["explain", "widget.spec"], "")
            .contains("What it looks like.")
    );
}
