//! Turns a pod's status into a strategic merge patch.
//!
//! Controllers write conditions too, such as those of readiness gates and `DisruptionTarget`. This
//! agent's copy of them may be stale, so the patch holds only its own. It has no other memory:
//! every patch has all that the agent owns.

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Map, Value, json};

use super::status::TRANSIENT;

/// The fields that are replaced as a whole.
const REPLACED: [&str; 13] = [
    "observedGeneration",
    "phase",
    "reason",
    "message",
    "hostIP",
    "podIP",
    "startTime",
    "qosClass",
    "allocatedResources",
    "resources",
    "initContainerStatuses",
    "containerStatuses",
    "ephemeralContainerStatuses",
];

/// `own_types` are the conditions to write, and `stored` is the status that was last seen in the
/// API.
pub(crate) fn of(status: &PodStatus, own_types: &[&str], stored: Option<&PodStatus>) -> Value {
    let mut new = serde_json::to_value(status).expect("invariant: a status is JSON");
    let mut patch = Map::from_iter(REPLACED.map(|name| (name.to_owned(), new[name].take())));
    let default = PodStatus::default();
    let stored = stored.unwrap_or(&default);

    let mut conditions = items(new["conditions"].take());
    conditions.retain(|condition| own_types.iter().any(|own| condition["type"] == *own));
    for condition in &mut conditions {
        for cleared in ["reason", "message"] {
            // Turns an absent field into `null`, which deletes the stored one.
            condition[cleared] = condition[cleared].take();
        }
    }
    let stored_types = stored
        .conditions
        .iter()
        .flatten()
        .map(|condition| condition.type_.as_str());
    let transient = stored_types.filter(|type_| TRANSIENT.contains(type_));
    patch.insert(
        "conditions".to_owned(),
        merged(conditions, "type", transient),
    );

    // These lists are merged by key, so a former address has to be deleted explicitly.
    let host_ips = stored
        .host_ips
        .iter()
        .flatten()
        .map(|host| host.ip.as_str());
    patch.insert(
        "hostIPs".to_owned(),
        merged(items(new["hostIPs"].take()), "ip", host_ips),
    );
    let pod_ips = stored.pod_ips.iter().flatten().map(|pod| pod.ip.as_str());
    patch.insert(
        "podIPs".to_owned(),
        merged(items(new["podIPs"].take()), "ip", pod_ips),
    );
    Value::Object(patch)
}

/// The request's body. The uid makes the API reject it for another pod of the same name.
pub(crate) fn body(uid: &str, patch: &Value) -> Value {
    json!({"metadata": {"uid": uid}, "status": patch})
}

fn items(list: Value) -> Vec<Value> {
    if let Value::Array(items) = list {
        items
    } else {
        Vec::new()
    }
}

/// The patch of a list that merges by `key`. It deletes those of the `stored` keys that are no
/// longer `wanted`.
fn merged<'a>(mut wanted: Vec<Value>, key: &str, stored: impl Iterator<Item = &'a str>) -> Value {
    if wanted.is_empty() {
        return Value::Null;
    }

    let stale: Vec<_> = stored
        .filter(|name| wanted.iter().all(|item| item[key] != *name))
        .collect();
    wanted.extend(
        stale
            .into_iter()
            .map(|name| json!({key: name, "$patch": "delete"})),
    );
    Value::Array(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(status: Value, stored: Value) -> Value {
        let stored = serde_json::from_value(stored).unwrap();
        of(
            &serde_json::from_value(status).unwrap(),
            &["Ready"],
            Some(&stored),
        )
    }

    #[test]
    fn conditions_of_other_writers_are_left_alone() {
        let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "example.com/gate", "status": "False"}]);
        let patch = patch(
            json!({"conditions": conditions}),
            json!({"conditions": conditions}),
        );
        assert_eq!(
            patch["conditions"],
            json!([{"type": "Ready", "status": "True", "reason": null, "message": null}])
        );
    }

    #[test]
    fn the_names_of_claims_are_left_alone() {
        let patch = patch(json!({}), json!({"resourceClaimStatuses": [{"name": "a"}]}));
        assert_eq!(patch.get("resourceClaimStatuses"), None);
        assert_eq!(patch.get("extendedResourceClaimStatus"), None);
    }

    #[test]
    fn what_is_over_is_deleted() {
        let stored = json!({
            "conditions": [{"type": "PodResizePending", "status": "True"}],
            "podIPs": [{"ip": "10.0.0.2"}], "hostIPs": [{"ip": "192.0.2.1"}], "reason": "Old",
        });
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "podIPs": [{"ip": "10.0.0.3"}]});
        let patch = patch(status, stored);

        assert_eq!(
            patch["conditions"][1],
            json!({"type": "PodResizePending", "$patch": "delete"})
        );
        assert_eq!(
            patch["podIPs"],
            json!([{"ip": "10.0.0.3"}, {"ip": "10.0.0.2", "$patch": "delete"}])
        );
        assert_eq!(
            [patch.get("hostIPs"), patch.get("reason")],
            [Some(&Value::Null); 2]
        );
    }
}
