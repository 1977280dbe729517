//! Which pods a node stops when it has lost contact with the cluster.
//!
//! A pod of a StatefulSet must never run twice, so it is replaced only once it has certainly
//! stopped. A node that cannot report that can still promise it: it stops the pod a known time
//! after its Lease has expired. The agent keeps the promise and the control plane relies on it, so
//! both take the rule from here. Pods with a local volume are exempt, which each of them looks up
//! by itself.

use std::time::Duration;

pub use k8s_openapi::api::core::v1::Pod;

use crate::annotations::UNFENCED;
use crate::keywords::{Keyword, KindName};
use crate::taints::{self, DEFAULT_TOLERATION_S, UNREACHABLE};

/// Value of [`ENDS_PODS`](crate::annotations::ENDS_PODS): the node follows [`delay`]. Servers that
/// know only [`ALL`] then wait for the node, which is safe.
pub const ON_REQUEST: &str = "on-request";
/// Older agents state this value. They stop every pod of a StatefulSet, without a delay.
pub const ALL: &str = "true";

/// Whether the pod must never run twice.
pub fn is_exclusive(pod: &Pod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.any(|owner| KindName::StatefulSet.is(&owner.kind) && owner.controller == Some(true))
}

/// How long the pod outlives its node's Lease; `None` if it is not fenced.
pub fn delay(pod: &Pod) -> Option<Duration> {
    let is_unfenced = pod
        .metadata
        .annotations
        .as_ref()
        .is_some_and(|all| all.contains_key(UNFENCED));
    if !is_exclusive(pod) || is_unfenced {
        return None;
    }

    let seconds = taints::toleration_s(pod, &taints::no_execute(UNREACHABLE))?;
    (seconds < DEFAULT_TOLERATION_S).then(|| Duration::from_secs(seconds.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::taints::NOT_READY;

    #[test]
    fn only_pods_of_stateful_sets_that_ask_for_less_than_the_default_are_fenced() {
        let table = [
            ("StatefulSet", UNREACHABLE, Some(0), Some(0)),
            ("StatefulSet", UNREACHABLE, Some(-7), Some(0)),
            ("StatefulSet", UNREACHABLE, Some(299), Some(299)),
            ("StatefulSet", "", Some(5), Some(5)),
            ("StatefulSet", UNREACHABLE, Some(300), None),
            ("StatefulSet", UNREACHABLE, None, None),
            ("StatefulSet", NOT_READY, Some(5), None),
            ("ReplicaSet", UNREACHABLE, Some(0), None),
        ];
        for (kind, key, seconds, expected) in table {
            let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": "s", "uid": "s", "controller": true});
            let tolerations = json!([
                {"key": key, "operator": "Exists", "tolerationSeconds": seconds},
                {"key": UNREACHABLE, "operator": "Exists"},
            ]);
            let spec = json!({"containers": [], "tolerations": tolerations});
            let pod = serde_json::from_value(
                json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}),
            )
            .unwrap();
            assert_eq!(
                delay(&pod),
                expected.map(Duration::from_secs),
                "{kind} {key} {seconds:?}"
            );
        }
    }
}
