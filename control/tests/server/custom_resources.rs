//! Custom resources with kubectl, a real etcd and the API server: from the definition to the
//! removal of the last object.
//!
//! xtask: slow

use crate::support::Cluster;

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

fn with_widgets() -> Cluster {
    let cluster = Cluster::start(false);
    let kubectl = cluster.kubectl();
    kubectl.input(WIDGETS).run(&["create", "-f", "-"]);
    kubectl.run(&[
        "wait",
        "--for=condition=Established",
        "crd/widgets.test.io",
        "--timeout=60s",
    ]);
    cluster
}

#[test]
fn a_custom_resource_lives_like_a_built_in_one() {
    let cluster = with_widgets();
    let kubectl = cluster.kubectl();
    let mut watching = kubectl.background(&["get", "widgets", "-w"]);
    assert_eq!(
        kubectl.input(WIDGET).run(&["apply", "-f", "-"]),
        "widget.test.io/one created\n"
    );

    watching.until("one    red");
    assert_eq!(
        kubectl.input(WIDGET).run(&["apply", "-f", "-"]),
        "widget.test.io/one unchanged\n"
    );
    assert_eq!(
        kubectl.run(&["get", "wd"]),
        "NAME   COLOUR   REPLICAS\none    red      1\n"
    );

    kubectl.run(&[
        "patch",
        "widget",
        "one",
        "--type",
        "merge",
        "-p",
        r#"{"spec":{"replicas":2}}"#,
    ]);
    kubectl.run(&["scale", "widget", "one", "--replicas=3"]);
    watching.until("red      3");
    let status = r#"{"status":{"replicas":3},"spec":{"replicas":4}}"#;
    kubectl.run(&[
        "patch",
        "widget",
        "one",
        "--subresource",
        "status",
        "--type",
        "merge",
        "-p",
        status,
    ]);
    let shown = "jsonpath={.metadata.generation} {.spec.replicas} {.status.replicas}";
    assert_eq!(kubectl.run(&["get", "widget", "one", "-o", shown]), "3 3 3");
    assert!(kubectl.run(&["get", "all"]).contains("widget.test.io/one"));

    let blue = [
        "get",
        "widgets",
        "--field-selector",
        "spec.colour=blue",
        "-o",
        "name",
    ];
    assert_eq!(kubectl.run(&blue), "");

    kubectl.run(&["delete", "widget", "one"]);
    assert!(
        kubectl
            .refused(&["get", "widget", "one"])
            .contains("(NotFound)")
    );
}

#[test]
fn the_schema_is_enforced() {
    let cluster = with_widgets();
    let kubectl = cluster.kubectl();
    let create = |spec: &str| {
        kubectl
            .input(&WIDGET.replace("{colour: red}", spec))
            .refused(&["create", "-f", "-"])
    };
    assert!(create("{colour: green}").contains(r#"spec.colour: Unsupported value: "green""#));
    assert!(create("{}").contains("spec.colour: Required value"));
    assert!(create("{colour: red, replicas: 6}").contains("too many"));
    assert!(create("{colour: red, size: 6}").contains(r#"unknown field "spec.size""#));

    let unchecked = WIDGET.replace("red", "red, size: 6");
    kubectl
        .input(&unchecked)
        .run(&["create", "--validate=ignore", "-f", "-"]);
    assert_eq!(
        kubectl.run(&["get", "widget", "one", "-o", "jsonpath={.spec}"]),
        r#"{"colour":"red","replicas":1}"#
    );

    let patch = |kind: &str, patch: &str| {
        kubectl.refused(&["patch", "widget", "one", "--type", kind, "-p", patch])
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
    let cluster = with_widgets();
    let kubectl = cluster.kubectl();
    kubectl.input(WIDGET).run(&["create", "-f", "-"]);
    let held = WIDGET.replace("{name: one}", "{name: two, finalizers: [test.io/hold]}");
    kubectl.input(&held).run(&["create", "-f", "-"]);
    kubectl.run(&["delete", "crd", "widgets.test.io", "--wait=false"]);
    kubectl.run(&["wait", "--for=delete", "widget/one", "--timeout=60s"]);
    assert!(
        kubectl
            .input(WIDGET)
            .refused(&["create", "-f", "-"])
            .contains("definition is terminating")
    );

    kubectl.run(&[
        "patch",
        "widget",
        "two",
        "--type",
        "merge",
        "-p",
        r#"{"metadata":{"finalizers":null}}"#,
    ]);
    kubectl.run(&[
        "wait",
        "--for=delete",
        "crd/widgets.test.io",
        "--timeout=60s",
    ]);

    // kubectl may remember that there was such a kind.
    let unknown = [
        "the server doesn't have a resource type",
        "the server could not find the requested resource",
    ];
    let refused = kubectl.refused(&["get", "widgets"]);
    assert!(
        unknown.iter().any(|message| refused.contains(message)),
        "{refused}"
    );

    // Nothing is left for the next definition of the same name.
    kubectl.input(WIDGETS).run(&["create", "-f", "-"]);
    kubectl.run(&[
        "wait",
        "--for=condition=Established",
        "crd/widgets.test.io",
        "--timeout=60s",
    ]);
    assert_eq!(kubectl.run(&["get", "widgets", "-o", "name"]), "");
}

#[test]
fn a_new_version_sees_the_objects_of_the_old_one() {
    let cluster = with_widgets();
    let kubectl = cluster.kubectl();
    kubectl.input(WIDGET).run(&["create", "-f", "-"]);
    let output = kubectl.output(&["get", "widgets.v1beta1.test.io", "one", "-o", "yaml"]);

    assert!(String::from_utf8_lossy(&output.stdout).contains("apiVersion: test.io/v1beta1"));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("test.io/v1beta1 Widget is deprecated")
    );
    assert!(
        kubectl
            .run(&["explain", "widget.spec"])
            .contains("What it looks like.")
    );
}
