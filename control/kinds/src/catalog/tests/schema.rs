//! Stored objects match the schema of their kind: converting them to the typed object and back
//! changes nothing.

use k8s_openapi::api::{batch::v1 as batch, core::v1 as core};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::catalog::core::pod;
use crate::catalog::testing::{context, object};
use crate::catalog::{Kind, Ranges, kind};
use crate::verbs;

fn stored(kind: &Kind, manifest: &str) -> Value {
    let namespace = kind.namespaced.then_some("default");
    let mut made =
        verbs::create(kind, namespace, object(manifest), &context()).expect("a valid manifest");
    kind.strategy
        .allocate(&mut made, &[], &Ranges::default(), &context())
        .expect("nothing is allocated yet");
    verbs::drop_absent(kind, &mut made);
    made
}

fn survives<T: DeserializeOwned + Serialize>(kind: &Kind, manifest: &str) {
    let made = stored(kind, manifest);
    let typed: T = serde_json::from_value(made.clone()).expect("an object of the schema's types");
    let again = serde_json::to_value(typed).expect("typed objects can be written as JSON");
    assert_eq!(again, made, "{}", kind.kind);
}

const CONTAINER: &str = "{name: a, image: b, ports: [{containerPort: 80}], resources: {limits: {cpu: 1}},
  env: [{name: E, valueFrom: {fieldRef: {fieldPath: metadata.name}}}], livenessProbe: {httpGet: {port: 80}},
  readinessProbe: {grpc: {port: 1}}}";

#[test]
fn stored_objects_match_their_schema() {
    let template = |policy: &str| {
        format!(
            "{{metadata: {{labels: {{app: a}}}}, spec: {{restartPolicy: {policy}, containers: [{CONTAINER}]}}}}"
        )
    };
    let volumes = "[{name: e}, {name: s, secret: {secretName: s}}, {name: h, hostPath: {path: /x}}, {name: p, projected: {sources:
      [{serviceAccountToken: {path: t}}, {downwardAPI: {items: [{path: p, fieldRef: {fieldPath: metadata.name}}]}}]}}]";
    survives::<core::ConfigMap>(
        kind("", "configmaps"),
        "{metadata: {name: a}, data: {k: v}}",
    );
    survives::<core::Secret>(
        kind("", "secrets"),
        "{metadata: {name: a}, stringData: {k: v}}",
    );
    survives::<core::Namespace>(kind("", "namespaces"), "{metadata: {name: a}}");
    survives::<core::Node>(
        kind("", "nodes"),
        "{metadata: {name: a}, status: {capacity: {cpu: 2000m}}}",
    );
    survives::<core::Pod>(
        kind("", "pods"),
        &format!(
            "{{metadata: {{name: a}}, spec: {{serviceAccountName: default, volumes: {volumes}, schedulingGates: [{{name: g}}], containers: [{CONTAINER}]}}}}"
        ),
    );
    survives::<core::Service>(
        kind("", "services"),
        "{metadata: {name: a}, spec: {type: LoadBalancer, sessionAffinity: ClientIP, selector: {a: b}, ports: [{port: 80}]}}",
    );
    survives::<batch::Job>(
        kind("batch", "jobs"),
        &format!(
            "{{metadata: {{name: a}}, spec: {{template: {}}}}}",
            template("Never")
        ),
    );
    survives::<core::ReplicationController>(
        kind("", "replicationcontrollers"),
        &format!(
            "{{metadata: {{name: a}}, spec: {{template: {}}}}}",
            template("Always")
        ),
    );
}

#[test]
fn the_token_volume_matches_its_schema() {
    let mut spec = object("{containers: [{name: a, image: b}]}");
    crate::admission::service_account::mount_token(&mut spec, "x7k2p");
    pod::defaults::pod_spec(&mut kontiki_schema::typed::core_v1::PodSpec::edit(
        &mut spec,
    ));
    let typed: core::PodSpec =
        serde_json::from_value(spec.clone()).expect("a spec of the schema's types");
    assert_eq!(serde_json::to_value(typed).expect("JSON"), spec);
}
