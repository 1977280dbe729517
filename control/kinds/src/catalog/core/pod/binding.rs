//! The `binding` subresource, through which a scheduler assigns a pod to a node.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_encodings::names;
use kontiki_rules::keywords::{ConditionStatus, Keyword, KindName, PodConditionType};
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, Entries, Setter, core_v1, metadata};
use serde_json::{Value, json};

use super::{annotations, claim_name};
use crate::catalog::Context;

/// Assigns the pod to the node of the binding, merges the binding's labels and annotations, and
/// sets the condition PodScheduled. The caller must write the result only if the stored pod is
/// still the same, and otherwise call this again.
pub fn bind(pod: &Value, binding: &Value, ctx: &Context) -> Result<Value, ApiError> {
    bind_into(pod.clone(), binding, ctx)
}

/// Like [`bind`], for a caller that has made its own copy of the pod.
pub fn bind_into(mut bound: Value, binding: &Value, ctx: &Context) -> Result<Value, ApiError> {
    let pod = core_v1::Pod::of(&bound);
    let binding = core_v1::Binding::of(binding);
    let name = pod.metadata().name();
    let node = binding.target().name();
    let errors = target_errors(binding);
    if !errors.is_empty() {
        // Upstream returns them as they are, not as a Status.
        let texts: Vec<String> = errors
            .iter()
            .map(|error| format!("{}: {}", error.field, error.message))
            .collect();
        let message = if let [one] = texts.as_slice() {
            one.clone()
        } else {
            format!("[{}]", texts.join(", "))
        };
        return Err(ApiError::new(500, "", message));
    }

    let conflict = |why: &str| Err(ApiError::conflict("", "pods/binding", name, why));
    let wanted = binding.metadata();
    let stored = pod.metadata();
    for (what, wanted, stored) in [
        ("UID", wanted.uid(), stored.uid()),
        (
            "ResourceVersion",
            wanted.resource_version(),
            stored.resource_version(),
        ),
    ] {
        if !wanted.is_empty() && wanted != stored {
            return conflict(&format!(
                "Precondition failed: {what} in precondition: {wanted}, {what} in object meta: {stored}"
            ));
        }
    }

    if pod.metadata().deletion_timestamp().is_some() {
        return conflict(&format!(
            "pod {name} is being deleted, cannot be assigned to a host"
        ));
    }
    let assigned = pod.spec().node_name();
    if !assigned.is_empty() {
        return conflict(&format!(
            "pod {name} is already assigned to node {assigned:?}"
        ));
    }
    if !pod.spec().scheduling_gates().is_empty() {
        return conflict(&format!("pod {name} has non-empty .spec.schedulingGates"));
    }

    check_annotations(pod, binding)?;

    let mut pod = core_v1::Pod::edit(&mut bound);
    pod.spec().node_name().set(node);
    merge(pod.metadata().create().annotations(), wanted.annotations());
    merge(pod.metadata().labels(), wanted.labels());
    set_scheduled(&mut bound, &ctx.now);
    Ok(bound)
}

/// The names of the pod's PersistentVolumeClaims.
pub fn claims(pod: &Value) -> BTreeSet<String> {
    let pod = core_v1::Pod::of(pod);
    let volumes = pod.spec().volumes().iter();
    volumes
        .filter_map(|volume| claim_name(pod.metadata().name(), volume))
        .collect()
}

/// Checks one of the [`claims`] for a binding that requires them.
///
/// # Errors
/// A conflict if the claim is missing or is being deleted.
pub fn check_claim(pod: &str, name: &str, claim: Option<&Value>) -> Result<(), ApiError> {
    let state = match claim {
        None => "not found",
        Some(claim) if metadata(claim).deletion_timestamp().is_some() => "is being deleted",
        Some(_) => return Ok(()),
    };
    let why = format!("persistentvolumeclaim {name:?} {state}");
    Err(ApiError::conflict("", "pods/binding", pod, &why))
}

/// A binding may not set the annotations that an update of the pod may not set. Pod Security has
/// judged the pod without them.
fn check_annotations(pod: core_v1::Pod<'_>, binding: core_v1::Binding<'_>) -> Result<(), ApiError> {
    let added = binding.metadata().annotations();
    if added.is_empty() {
        return Ok(());
    }

    let node = binding.target().name();
    let mut merged = json!({"metadata": {"annotations": {}}, "spec": {"nodeName": node}});
    for annotations in [pod.metadata().annotations(), added] {
        merge(typed::edit_metadata(&mut merged).annotations(), annotations);
    }
    let merged = core_v1::Pod::of(&merged);

    let errors = annotations::changes(merged, pod);
    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid("", "Binding", "", &errors))
    }
}

fn target_errors(binding: core_v1::Binding<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let kind = binding.target().kind();
    if !kind.is_empty() && !KindName::Node.is(kind) {
        errors.push(FieldError::not_supported(
            "target.kind",
            kind,
            &["Node", "<empty>"],
        ));
    }

    let name = binding.target().name();
    if name.is_empty() {
        errors.push(FieldError::required("target.name", ""));
    } else if errors.is_empty()
        && let Some(why) = names::dns1123_subdomain(name)
    {
        errors.push(FieldError::invalid("target.name", &json!(name), &why));
    }
    errors
}

fn merge(into: Setter<'_, BTreeMap<String, String>>, from: Entries<'_, &str>) {
    let Some(from) = from.json().as_object().filter(|map| !map.is_empty()) else {
        return;
    };
    if let Some(Value::Object(into)) = into.create().json_mut() {
        into.extend(from.clone());
    }
}

fn set_scheduled(pod: &mut Value, now: &str) {
    let scheduled = PodConditionType::PodScheduled;
    let condition = json!({
        "type": scheduled.name(),
        "status": ConditionStatus::True.name(),
        "lastTransitionTime": now,
    });

    let mut pod = core_v1::Pod::edit(pod);
    let mut status = pod.status().create();
    status.nominated_node_name().remove();
    if let Some(conditions) = status.conditions().create_items() {
        conditions.retain(|other| !scheduled.is(core_v1::PodCondition::of(other).type_()));
        conditions.push(condition);
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::testing::{context, object, yaml};

    const BINDING: &str =
        "{metadata: {name: p, annotations: {a: b}}, target: {kind: Node, name: n1}}";

    fn refusal(pod: &str, binding: &str) -> String {
        let error = bind(&object(pod), &object(binding), &context()).unwrap_err();
        format!("{} {}", error.code, error.message)
    }

    #[test]
    fn binding_sets_the_node_and_the_condition() {
        let pod = object(
            "{metadata: {name: p}, spec: {}, status: {nominatedNodeName: n2, conditions: [{type: PodScheduled, status: 'False'}]}}",
        );
        expect![[r#"
            metadata:
              name: p
              annotations:
                a: b
            spec:
              nodeName: n1
            status:
              conditions:
              - type: PodScheduled
                status: "True"
                lastTransitionTime: "2026-01-01T00:05:00Z"
        "#]]
        .assert_eq(&yaml(&bind(&pod, &object(BINDING), &context()).unwrap()));
    }

    #[test]
    fn a_binding_sets_no_annotation_that_an_update_may_not_set() {
        let annotated = |annotation: &str| {
            format!(
                "{{metadata: {{name: p, annotations: {{{annotation}}}}}, target: {{name: n1}}}}"
            )
        };
        let apparmor = "container.apparmor.security.beta.kubernetes.io/c";
        let confined = annotated(&format!("{apparmor}: runtime/default"));
        let unconfined = annotated(&format!("{apparmor}: unconfined"));
        let mirror = annotated("kubernetes.io/config.mirror: x");
        let plain = annotated("");

        for (pod, binding, reason) in [
            (&plain, &unconfined, "may not add AppArmor"),
            (&confined, &unconfined, "may not remove or update AppArmor"),
            (&plain, &mirror, "may not add mirror pod"),
        ] {
            let refusal = refusal(pod, binding);
            assert!(
                refusal.starts_with("422") && refusal.contains(reason),
                "{refusal}"
            );
        }

        for binding in [confined.as_str(), BINDING] {
            assert!(bind(&object(&confined), &object(binding), &context()).is_ok());
        }
    }

    #[test]
    fn the_target_has_the_name_of_a_node() {
        let refusal = refusal("{metadata: {name: p}}", "{target: {name: Bad_Node}}");
        assert!(refusal.contains("target.name: Invalid value"), "{refusal}");
    }

    #[test]
    fn only_an_unassigned_pod_that_is_not_terminating_can_be_bound() {
        expect![[r#"409 Operation cannot be fulfilled on pods/binding "p": pod p is already assigned to node "n2""#]]
            .assert_eq(&refusal("{metadata: {name: p}, spec: {nodeName: n2}}", BINDING));
        expect![[r#"409 Operation cannot be fulfilled on pods/binding "p": pod p is being deleted, cannot be assigned to a host"#]]
            .assert_eq(&refusal("{metadata: {name: p, deletionTimestamp: x}, spec: {}}", BINDING));
        expect!["500 target.name: Required value"]
            .assert_eq(&refusal("{metadata: {name: p}, spec: {}}", "{target: {}}"));
    }
}
