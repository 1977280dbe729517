//! On which nodes the pods of a DaemonSet belong, and how they get there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, PodTemplateSpec,
    Toleration,
};
use kontiki_informers::object::Object;
use kontiki_rules::affinity;
use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_scheduler::filter::untolerated;

use super::{Changes, View, event};
use crate::cluster::nodes::Effect;
use crate::pods::Phase;
use crate::{limits, pods};

/// Conditions of a node that daemons have to live with.
const TOLERATED: [(&str, &str); 6] = [
    ("not-ready", "NoExecute"),
    ("unreachable", "NoExecute"),
    ("disk-pressure", "NoSchedule"),
    ("memory-pressure", "NoSchedule"),
    ("pid-pressure", "NoSchedule"),
    ("unschedulable", "NoSchedule"),
];
const NAME_FIELD: &str = "metadata.name";

/// Whether a new pod may start on a node, and whether an existing one may stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fit {
    pub starts: bool,
    pub stays: bool,
}

/// A pod as it would be created, but for no particular node.
pub(crate) fn probe(template: &PodTemplateSpec) -> Pod {
    let mut spec = template.spec.clone().unwrap_or_default();
    tolerate(&mut spec);
    Pod {
        spec: Some(spec),
        ..Pod::default()
    }
}

pub(crate) fn fit(probe: &Pod, node: &Node) -> Fit {
    let is_chosen = pods::node_name(probe).is_none_or(|name| name == node.name())
        && affinity::accepts(probe, node);
    let tolerates = |effect: Effect| untolerated(probe, node, &[effect.name()]).next().is_none();
    let stays = is_chosen && tolerates(Effect::NoExecute);
    Fit {
        starts: stays && tolerates(Effect::NoSchedule),
        stays,
    }
}

/// Adds the tolerations that all daemon pods have.
pub(crate) fn tolerate(spec: &mut PodSpec) {
    let network = spec
        .host_network
        .unwrap_or(false)
        .then_some(("network-unavailable", "NoSchedule"));
    let tolerations = spec.tolerations.get_or_insert_default();
    for (condition, effect) in TOLERATED.into_iter().chain(network) {
        let toleration = Toleration {
            key: Some(format!("node.kubernetes.io/{condition}")),
            operator: Some("Exists".into()),
            effect: Some(effect.into()),
            ..Toleration::default()
        };
        let is_same =
            |other: &Toleration| other.key == toleration.key && other.effect == toleration.effect;
        // Replaces a toleration with a time limit, which would get the pod evicted.
        tolerations.retain(|other| {
            !is_same(other) || other.toleration_seconds.is_none() && *other == toleration
        });
        if !tolerations.contains(&toleration) {
            tolerations.push(toleration);
        }
    }
}

/// Requires the node by its name, in place of all other requirements on nodes.
pub(crate) fn pin(spec: &mut PodSpec, node: &str) {
    let by_name = NodeSelectorRequirement {
        key: NAME_FIELD.into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm {
        match_fields: Some(vec![by_name]),
        match_expressions: None,
    };

    let affinity = spec
        .affinity
        .get_or_insert_default()
        .node_affinity
        .get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution = Some(NodeSelector {
        node_selector_terms: vec![term],
    });
}

/// The node that a pod runs on or is meant for.
pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    if let Some(node) = pods::node_name(pod) {
        return Some(node);
    }

    let affinity = pod
        .spec
        .as_ref()?
        .affinity
        .as_ref()?
        .node_affinity
        .as_ref()?;
    let terms = &affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?
        .node_selector_terms;
    let mut fields = terms
        .iter()
        .flat_map(|term| term.match_fields.iter().flatten());
    fields
        .find(|field| field.key == NAME_FIELD && SelectorOperator::In.is(&field.operator))?
        .values
        .as_ref()?
        .first()
        .map(String::as_str)
}

/// Fills nodes that lack a pod, and removes pods that are superfluous or finished.
pub(crate) fn manage(view: &View<'_>) -> Changes {
    let mut changes = Changes::default();
    let surges = super::rollout::surge(view) > 0;
    for (node, fit) in &view.nodes {
        let present = view.pods_on(node.name());
        let active = present.iter().filter(|pod| !pod.is_terminating());
        if !fit.stays {
            changes.delete.extend(active.cloned());
        } else if present.is_empty() {
            changes
                .create_on
                .extend(fit.starts.then(|| node.name().to_owned()));
        } else {
            let (finished, running): (Vec<_>, Vec<_>) =
                active.partition(|pod| pods::is_finished(pod));
            for pod in finished {
                replace_finished(view, pod, node.name(), &mut changes);
            }
            prune(view, &running, node.name(), *fit, surges, &mut changes);
        }
    }

    let is_known = |name: &str| {
        view.nodes
            .binary_search_by(|(node, _)| node.name().cmp(name))
            .is_ok()
    };
    // Nobody else would delete pods that wait for a deleted node.
    let waiting = view
        .pods
        .iter()
        .filter(|(node, _)| !is_known(node))
        .flat_map(|(_, pods)| pods);
    changes.delete.extend(
        waiting
            .filter(|pod| pods::node_name(pod).is_none() && !pod.is_terminating())
            .cloned(),
    );
    changes
}

fn replace_finished(view: &View<'_>, pod: &Arc<Pod>, node: &str, changes: &mut Changes) {
    let has_failed = pods::phase(pod) == Phase::Failed;
    let kept_until = pod
        .created_at()
        .map(|at| at + limits::FAILED_DAEMON_POD_KEPT);
    // Otherwise a pod that its node rejects would be replaced in a tight loop.
    if has_failed && let Some(at) = kept_until.filter(|at| *at > view.now) {
        changes.wake_at = Some(changes.wake_at.map_or(at, |other| other.min(at)));
        return;
    }

    let namespace = pod.namespace();
    let name = pod.name();
    changes.events.push(if has_failed {
        let message = format!(
            "Found failed daemon pod {namespace}/{name} on node {node}, will try to kill it"
        );
        event(view.set, true, "FailedDaemonPod", message)
    } else {
        let message = format!(
            "Found succeeded daemon pod {namespace}/{name} on node {node}, will try to delete it"
        );
        event(view.set, false, "SucceededDaemonPod", message)
    });
    changes.delete.push(Arc::clone(pod));
}

/// Leaves one running pod on a node, or an old and a new one while the new one starts.
fn prune(
    view: &View<'_>,
    running: &[&Arc<Pod>],
    node: &str,
    fit: Fit,
    surges: bool,
    changes: &mut Changes,
) {
    if !surges {
        changes
            .delete
            .extend(running.iter().skip(1).map(|pod| Arc::clone(pod)));
        return;
    }

    if running.is_empty() && fit.starts && view.pods_on(node).iter().all(|pod| pod.is_terminating())
    {
        changes.create_on.push(node.to_owned());
    }

    let (new, old): (Vec<_>, Vec<_>) = running
        .iter()
        .copied()
        .partition(|pod| view.is_updated(pod));
    let duplicates = new.iter().skip(1).chain(old.iter().skip(1));
    changes.delete.extend(duplicates.map(|pod| Arc::clone(pod)));
    if let (Some(new), Some(old)) = (new.first(), old.first())
        && (!pods::is_ready(old) || view.is_available(new))
    {
        changes.delete.push(Arc::clone(old));
    }
}
