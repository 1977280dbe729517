//! Scopes: quotas for some of the pods and claims only.

use serde_json::{Value, json};

use crate::catalog::checks::strings;
use crate::catalog::core::pod::qos;
use crate::catalog::json_fields::{integer, is_set, items, text};

/// Whether the object is in all scopes of the quota.
pub(super) fn match_all(quota: &Value, resource: &str, object: &Value) -> bool {
    let scopes = strings(quota, "/spec/scopes").into_iter();
    let scopes = scopes.map(|scope| json!({"scopeName": scope, "operator": "Exists"}));
    let selectors = items(quota, "/spec/scopeSelector/matchExpressions").iter().cloned();
    scopes.chain(selectors).all(|selector| match resource {
        "pods" => matches_pod(&selector, &object["spec"]),
        "persistentvolumeclaims" => matches_claim(&selector, object),
        _ => false,
    })
}

fn matches_pod(selector: &Value, spec: &Value) -> bool {
    let is_terminating = integer(spec, "/activeDeadlineSeconds").is_some_and(|deadline| deadline >= 0);
    match text(selector, "/scopeName") {
        "Terminating" => is_terminating,
        "NotTerminating" => !is_terminating,
        "BestEffort" => qos::class(spec) == "BestEffort",
        "NotBestEffort" => qos::class(spec) != "BestEffort",
        "PriorityClass" => has_value(selector, &[text(spec, "/priorityClassName")]),
        "CrossNamespacePodAffinity" => reaches_other_namespaces(spec),
        _ => false,
    }
}

fn matches_claim(selector: &Value, claim: &Value) -> bool {
    let classes = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    text(selector, "/scopeName") == "VolumeAttributesClass"
        && has_value(selector, &classes.map(|pointer| text(claim, pointer)))
}

fn has_value(selector: &Value, values: &[&str]) -> bool {
    let wanted = strings(selector, "/values");
    let values: Vec<&&str> = values.iter().filter(|value| !value.is_empty()).collect();
    match text(selector, "/operator") {
        "Exists" => !values.is_empty(),
        "DoesNotExist" => values.is_empty(),
        "In" => values.into_iter().any(|value| wanted.contains(value)),
        "NotIn" => values.is_empty() || values.into_iter().any(|value| !wanted.contains(value)),
        _ => false,
    }
}

fn reaches_other_namespaces(spec: &Value) -> bool {
    let reaches = |term: &Value| is_set(term, "/namespaces") || term.get("namespaceSelector").is_some();
    ["podAffinity", "podAntiAffinity"].into_iter().any(|kind| {
        let list = |list: &str| items(spec, &format!("/affinity/{kind}/{list}"));
        list("requiredDuringSchedulingIgnoredDuringExecution").iter().any(reaches)
            || list("preferredDuringSchedulingIgnoredDuringExecution")
                .iter()
                .any(|term| reaches(&term["podAffinityTerm"]))
    })
}
