//! Removes deleted pods that no agent will confirm as stopped.
//!
//! Upstream leaves this to an administrator, because the container may still be running on a
//! partitioned node. For most pods it is safe here, because an agent that reconnects stops all pods
//! that the API no longer has. Pods of a StatefulSet must never run twice, so they are removed only
//! after their node has [fenced](kontiki_rules::fencing) them. So are pods with a device that
//! other nodes can reach, since their removal gives it to the next pod. Other single writers
//! stay for as long as they tolerate the silence, so that a rollout or a drain does not shorten it.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Toleration};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::annotations::ENDS_PODS;
use kontiki_rules::fencing;
use kontiki_rules::kubelet::is_kubelet;
use kontiki_rules::taints::{DEFAULT_TOLERATION_S, no_execute, tolerates};

use super::eviction::{failure_toleration_s, is_tied_to};
use super::single_writer::holds_successor_back;
use super::{OUT_OF_SERVICE, UNREACHABLE, failed_at};
use crate::cluster::devices::has_remote_device;
use crate::cluster::nodes::{evicts, is_ready, is_unknown, taints_of};
use crate::cluster::{Cluster, NODE_LEASES};
use crate::limits;

/// When to remove a terminating pod, if ever. `wait` applies to those that may run twice; `None`
/// keeps all.
pub(super) fn removal_at(
    cluster: &Cluster,
    pod: &Pod,
    node: &Node,
    wait: Option<Duration>,
    now: Timestamp,
) -> Option<Timestamp> {
    if is_out_of_service(node) {
        return Some(now);
    }

    let wait = wait?;
    if !is_unknown(node) {
        return None;
    }
    let taint = taints_of(node)
        .iter()
        .find(|taint| taint.key == UNREACHABLE && evicts(taint))?;

    let is_stateful = pod
        .owners()
        .iter()
        .any(|owner| owner.kind == Resource::STATEFUL_SET.kind);
    let due = if is_stateful || has_remote_device(cluster, pod) {
        fenced_at(cluster, pod, node)?
    } else {
        let since = taint.time_added.as_ref().map_or(now, |time| time.0);
        let deleted = pod
            .metadata
            .deletion_timestamp
            .as_ref()
            .map_or(now, |time| time.0);

        // The successor of a pod with a local volume waits for the same node anyway.
        let is_held = holds_successor_back(cluster, pod) && !is_tied_to(cluster, pod, node);
        let held_s = if is_held {
            failure_toleration_s(cluster, pod, taint)?
        } else {
            0
        };
        let tolerated = object::seconds_after(since, held_s);
        deleted.max(tolerated).checked_add(wait).ok()?
    };
    Some(due.max(failed_at(cluster, node, now)?))
}

pub(super) fn is_out_of_service(node: &Node) -> bool {
    let mut taints = taints_of(node).iter();
    !is_ready(node) && taints.any(|taint| taint.key == OUT_OF_SERVICE)
}

/// When an unreachable node has stopped a pod of a StatefulSet; `None` if it never does.
pub(super) fn fenced_at(cluster: &Cluster, pod: &Pod, node: &Node) -> Option<Timestamp> {
    // A kubelet that has replaced an agent leaves its annotations on the Lease.
    if is_kubelet(node) {
        return None;
    }

    let lease = cluster.leases.get(&Key::new(NODE_LEASES, node.name()))?;
    let delay = match lease.annotation(ENDS_PODS)? {
        fencing::ON_REQUEST => fencing::delay(pod)?,
        fencing::ALL if fencing::is_exclusive(pod) => Duration::ZERO,
        _ => return None,
    };

    let expiry = cluster.heartbeats.lease_end(lease)?;
    (!may_have_local_volume(cluster, pod)).then(|| expiry + delay + limits::POD_END_TIME)
}

/// Nodes do not fence such pods, so an unknown volume counts as local.
fn may_have_local_volume(cluster: &Cluster, pod: &Pod) -> bool {
    volumes::claims_of(pod).any(|(_, claim)| {
        let spec =
            crate::cluster::bound_to(cluster, &claim).and_then(|volume| volume.spec.as_ref());
        spec.is_none_or(|spec| spec.local.is_some())
    })
}

/// Writes a cluster-wide short toleration into a new pod of a StatefulSet. Its node has to know it,
/// to fence the pod.
pub(crate) fn ask_for_fencing(spec: &mut PodSpec, toleration_s: Option<i64>) {
    let Some(seconds) = toleration_s.filter(|seconds| *seconds < DEFAULT_TOLERATION_S) else {
        return;
    };

    let tolerations = spec.tolerations.get_or_insert_default();
    let taint = no_execute(UNREACHABLE);
    if !tolerations
        .iter()
        .any(|toleration| tolerates(toleration, &taint))
    {
        tolerations.push(Toleration {
            key: Some(taint.key),
            operator: Some("Exists".to_owned()),
            effect: Some(taint.effect),
            toleration_seconds: Some(seconds),
            value: None,
        });
    }
}
