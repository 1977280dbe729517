//! No client can make a strategy panic. Replaces every part of a complete object of each kind by
//! junk of every JSON type, and calls all methods with the result.
//!
//! xtask: slow

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_schema::table::{Element, Field, Message, Shape, Table};
use serde_json::{Value, json};

use crate::catalog::core::pod;
use crate::catalog::testing::{NOW, context, object};
use crate::catalog::{Kind, Ranges, kinds};

const POD_SPEC: &str = "{securityContext: {sysctls: [{name: a.b}]}, nodeName: node-1, restartPolicy: Always, hostNetwork: true, serviceAccount: a, nodeSelector: {a: b},
  schedulingGates: [{name: g}], readinessGates: [{conditionType: c}],
  tolerations: [{key: k, operator: Exists, effect: NoExecute, tolerationSeconds: 3}],
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions:
    [{key: k, operator: In, values: [a]}], matchFields: [{key: metadata.name, operator: In, values: [node-1]}]}]}}},
  volumes: [{name: v, hostPath: {path: /x}}, {name: w, projected: {sources: [{serviceAccountToken: {path: t}},
    {downwardAPI: {items: [{path: p, fieldRef: {fieldPath: metadata.name}}]}}]}},
    {name: s, secret: {secretName: s, items: [{key: k, path: p, mode: 3}]}}],
  initContainers: [{name: i, image: x, restartPolicy: Always}],
  containers: [{name: a, image: b, env: [{name: E, valueFrom: {fieldRef: {fieldPath: metadata.name}}}],
    envFrom: [{configMapRef: {name: m}}], ports: [{name: web, containerPort: 80, hostPort: 80}],
    volumeMounts: [{name: v, mountPath: /v}], resources: {limits: {cpu: 1}, requests: {memory: 1Gi}},
    securityContext: {runAsUser: 1}, livenessProbe: {httpGet: {port: 80}}, lifecycle: {preStop: {exec: {command: [a]}}}}]}";

fn complete_object(kind: &Kind) -> Value {
    let metadata = "{name: x, namespace: d, uid: u, labels: {a: b}, annotations: {c: d}, creationTimestamp: '2026-01-01T00:00:00Z'}";
    let template = format!("{{metadata: {{labels: {{app: a}}}}, spec: {POD_SPEC}}}");
    let body = match kind.kind.as_str() {
        "ConfigMap" => "data: {a: b}, binaryData: {c: eA==}, immutable: true".to_owned(),
        "Secret" => "type: Opaque, data: {a: YQ==}, stringData: {b: c}".to_owned(),
        "Namespace" => "spec: {finalizers: [kubernetes]}, status: {phase: Active}".to_owned(),
        "Pod" => format!(
            "spec: {POD_SPEC}, status: {{phase: Running, podIPs: [{{ip: 10.0.0.1}}],
             conditions: [{{type: Ready, status: 'True'}}], initContainerStatuses: [{{name: i, restartCount: 1, state: {{running: {{}}}}}}],
             containerStatuses: [{{name: a, restartCount: 2, lastState: {{terminated: {{finishedAt: '2026-01-01T00:00:00Z'}}}},
             state: {{terminated: {{exitCode: 1}}}}}}]}}"
        ),
        "Node" => "spec: {taints: [{key: a, effect: NoSchedule}], podCIDR: 10.0.0.0/24}, status: {capacity: {cpu: 1},
             conditions: [{type: Ready, status: 'True'}], addresses: [{type: InternalIP, address: 10.0.0.1}]}"
            .to_owned(),
        "Lease" => "spec: {holderIdentity: h, leaseDurationSeconds: 3, leaseTransitions: 1}".to_owned(),
        "Event" => "involvedObject: {kind: Pod, name: p, namespace: d}, series: {count: 2}, source: {component: c}".to_owned(),
        "Service" => "spec: {type: NodePort, clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], externalIPs: [1.2.3.4], selector: {a: b},
             ports: [{name: w, port: 80, nodePort: 30080}]}, status: {loadBalancer: {ingress: [{ip: 1.2.3.4}]}}"
            .to_owned(),
        "Endpoints" => "subsets: [{addresses: [{ip: 10.0.0.1}], ports: [{name: w, port: 80}]}]".to_owned(),
        "EndpointSlice" => "addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}], ports: [{name: w, port: 80}]".to_owned(),
        "ServiceAccount" => "secrets: [{name: s}]".to_owned(),
        "ReplicationController" => format!("spec: {{replicas: 3, selector: {{app: a}}, template: {template}}}, status: {{replicas: 1}}"),
        "Job" => format!(
            "spec: {{completions: 3, selector: {{matchLabels: {{app: a}}, matchExpressions: [{{key: k, operator: In, values: [v]}}]}},
             template: {template}}}, status: {{startTime: '2026-01-01T00:00:00Z', conditions: [{{type: Failed, status: 'True'}}]}}"
        ),
        // A generated pod template has thousands of fields.
        "PodTemplate" => format!("template: {template}"),
        "CronJob" => format!(
            "spec: {{schedule: '@daily', timeZone: UTC, jobTemplate: {{spec: {{template: {template}}}}}}}, status: {{active: [{{}}]}}"
        ),
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" => format!(
            "spec: {{replicas: 3, selector: {{matchLabels: {{app: a}}}}, template: {template}, serviceName: s, ordinals: {{start: 1}},
             strategy: {{rollingUpdate: {{maxSurge: 1, maxUnavailable: 25%}}}}, updateStrategy: {{type: RollingUpdate,
               rollingUpdate: {{partition: 1, maxSurge: 1, maxUnavailable: 25%}}}}, revisionHistoryLimit: 3,
             volumeClaimTemplates: [{{metadata: {{name: v}}, spec: {{accessModes: [ReadWriteOnce], volumeMode: Block,
               resources: {{requests: {{storage: 1Gi}}}}}}}}]}}, status: {{replicas: 1, collisionCount: 1}}"
        ),
        _ => return generated(kind),
    };
    object(&format!("{{metadata: {metadata}, {body}}}"))
}

/// An object with a value in every field, down to a depth at which real objects have their lists.
fn generated(kind: &Kind) -> Value {
    let message = Table::get()
        .kind(&kind.gvk())
        .unwrap_or_else(|| panic!("{} has no schema", kind.kind));
    let mut object = filled(message, 0);
    object["metadata"] = json!({"name": "x", "namespace": "d", "uid": "u"});
    object
}

fn filled(message: &Message, depth: usize) -> Value {
    let element = |element: Element| match element {
        Element::String | Element::Bytes | Element::IntOrString | Element::Quantity => json!("1"),
        Element::Int32 | Element::Int64 | Element::Double => json!(1),
        Element::Bool => json!(true),
        Element::Time | Element::MicroTime => json!("2026-01-01T00:00:00Z"),
        Element::Raw | Element::Fields | Element::SchemaOr(..) => json!({}),
        Element::Message(_) if depth == 4 => json!({}),
        Element::Message(id) => filled(Table::get().message(id), depth + 1),
    };
    let field = |field: &Field| match field.shape {
        Shape::One => element(field.element),
        Shape::List => json!([element(field.element)]),
        Shape::Map => json!({"a": element(field.element)}),
        Shape::MapOfLists => json!({"a": [element(field.element)]}),
    };
    message
        .fields()
        .iter()
        .map(|each| (each.name.to_owned(), field(each)))
        .collect()
}

fn pointers(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, member) in map {
                let pointer = format!("{at}/{}", key.replace('~', "~0").replace('/', "~1"));
                found.push(pointer.clone());
                pointers(member, &pointer, found);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let pointer = format!("{at}/{index}");
                found.push(pointer.clone());
                pointers(item, &pointer, found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Calls every method of the strategy.
fn exercise(kind: &Kind, sent: &Value, stored: &Value) {
    let (rules, ctx) = (&kind.strategy, context());
    let mut new = sent.clone();
    rules.default(&mut new);
    rules.prepare_for_create(&mut new, &ctx);
    rules.validate(&new);
    rules.validate_create(&new);
    rules.warnings(&new);
    let _ = rules.allocate(&mut new, &[stored, sent], &Ranges::default(), &ctx);
    for (old, sent) in [(stored, sent), (sent, stored)] {
        let mut new = sent.clone();
        rules.prepare_for_update(&mut new, old, &ctx);
        rules.default(&mut new);
        rules.validate(&new);
        rules.validate_update(&new, old);
        rules.validate_subresource_update(&new, old, "status");
        rules.bumps_generation(&new, old);
        let mut new = sent.clone();
        rules.prepare_for_status_update(&mut new, old, &ctx);
        rules.validate_subresource_update(&new, old, "status");
        for subresource in ["approval", "ephemeralcontainers", "resize"] {
            let mut new = sent.clone();
            rules.prepare_for_subresource_update(&mut new, old, subresource, &ctx);
            rules.default(&mut new);
            rules.validate_subresource_update(&new, old, subresource);
        }
        let _ = rules.apply_scale(&mut new, sent);
        let _ = pod::binding::bind(old, sent, &ctx);
    }
    rules.prepare_for_delete(&mut new, &ctx);
    rules.holds_deletion(sent);
    rules.grace_period_s(sent, None);
    let _ = rules.check_delete(sent);
    rules.scale(sent);
    rules.convert_from_storage(&mut sent.clone());
    rules.convert_to_storage(&mut sent.clone());
    rules.row_conditions(sent);
    rules.selectable_fields(sent);
    assert_eq!(rules.cells(sent, NOW).len(), rules.columns().len());
}

#[test]
fn malformed_objects_never_cause_a_panic() {
    let next = AtomicUsize::new(0);
    let work = || {
        std::iter::from_fn(|| kinds().get(next.fetch_add(1, Ordering::Relaxed)))
            .flat_map(panics)
            .collect()
    };
    let panicked: Vec<String> = std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let running: Vec<_> = (0..threads)
            .map(|_| scope.spawn(|| -> Vec<String> { work() }))
            .collect();
        running
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });

    assert!(panicked.is_empty(), "{panicked:#?}");
}

/// The malformed objects of a kind that cause a panic.
fn panics(kind: &Arc<Kind>) -> Vec<String> {
    let junk = [
        json!(null),
        json!("x"),
        json!(-1),
        json!(["x"]),
        json!({"x": 1}),
    ];
    let mut panicked = Vec::new();
    let stored = complete_object(kind);
    let mut all = Vec::new();
    pointers(&stored, "", &mut all);
    for pointer in all {
        for junk in &junk {
            let mut sent = stored.clone();
            if let Some(part) = sent.pointer_mut(&pointer) {
                part.clone_from(junk);
            }
            let run = || exercise(kind, &sent, &stored);
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).is_err() {
                panicked.push(format!("{} with {junk} at {pointer}", kind.kind));
            }
        }
    }
    panicked
}

#[test]
fn kinds_are_unique_and_always_list_the_same_selectable_fields() {
    for (index, kind) in kinds().iter().enumerate() {
        let same = |other: &&Arc<Kind>| {
            other.api_version() == kind.api_version()
                && (other.resource == kind.resource || other.kind == kind.kind)
        };
        assert_eq!(kinds().iter().filter(same).count(), 1, "{}", kind.kind);
        // Only versions of the same resource share their objects.
        let apart = |other: &Arc<Kind>| {
            other.storage_prefix != kind.storage_prefix || other.resource == kind.resource
        };
        assert!(
            kinds()[..index]
                .iter()
                .all(|other| !kind.is_stored() || apart(other)),
            "{}",
            &kind.kind
        );
        let names = |object: &Value| {
            kind.strategy
                .selectable_fields(object)
                .iter()
                .map(|(name, _)| name.clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            names(&Value::Null),
            names(&complete_object(kind)),
            "{}",
            kind.kind
        );
    }
}
