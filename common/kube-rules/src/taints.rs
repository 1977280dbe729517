//! Taints, and how long pods tolerate them.

use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};

/// This taint is on a node that reports a problem.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// This taint is on a node that has gone silent.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// An administrator's word that a node is switched off.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// Toleration of nodes that are not ready or unreachable, added to pods that do not set their own.
pub const DEFAULT_TOLERATION_S: i64 = 300;

/// The taint with this key that evicts pods.
pub fn no_execute(key: &str) -> Taint {
    Taint {
        key: key.to_owned(),
        effect: "NoExecute".to_owned(),
        ..Taint::default()
    }
}

/// Whether the toleration matches the taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let set = |field: &Option<String>| {
        field
            .as_deref()
            .filter(|f| !f.is_empty())
            .map(str::to_owned)
    };
    if set(&toleration.effect).is_some_and(|effect| effect != taint.effect) {
        return false;
    }
    if set(&toleration.key).is_some_and(|key| key != taint.key) {
        return false;
    }

    match toleration.operator.as_deref().unwrap_or("Equal") {
        "Exists" => true,
        "" | "Equal" => {
            // An empty key matches all taints only with the operator Exists.
            set(&toleration.key).is_some()
                && toleration.value.as_deref().unwrap_or_default()
                    == taint.value.as_deref().unwrap_or_default()
        }
        _ => false,
    }
}

/// The pod's tolerations that match the taint.
pub fn matching<'a>(pod: &'a Pod, taint: &'a Taint) -> impl Iterator<Item = &'a Toleration> {
    let all = pod
        .spec
        .iter()
        .flat_map(|spec| spec.tolerations.iter().flatten());
    all.filter(move |toleration| tolerates(toleration, taint))
}

/// How long the pod stays on a node with a NoExecute taint; `None` is forever.
pub fn toleration_s(pod: &Pod, taint: &Taint) -> Option<i64> {
    if matching(pod, taint).next().is_none() {
        return Some(0);
    }
    matching(pod, taint)
        .filter_map(|toleration| toleration.toleration_seconds)
        .min()
        .map(|seconds| seconds.max(0))
}
