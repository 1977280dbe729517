//! The scheduler's filters, with upstream's order and messages.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ISCSIVolumeSource, Node, Pod, Taint, Toleration};
use kontiki_informers::object::Object;
use kontiki_rules::taints::tolerates;

use super::devices::extended;
use super::resources::Request;
use super::selection::Selection;
use super::view::node::{HostPort, NodeView, host_ports};
use super::view::{Candidate, ClusterView};
use crate::refusal::Refusal;

/// A pod with precomputed input of the filters and scores.
#[derive(Debug)]
pub(crate) struct PodInfo<'a> {
    pub pod: &'a Pod,
    pub request: Request,
    pub selection: Selection<'a>,
    ports: Vec<HostPort>,
    /// Whether the pod only reads, by the IQN of each inline iSCSI volume.
    iscsi_targets: BTreeMap<&'a str, bool>,
    /// The extended resources that a DeviceClass provides.
    provided: Vec<String>,
}

impl<'a> PodInfo<'a> {
    pub(crate) fn of(pod: &'a Pod, view: &'a ClusterView) -> Self {
        let request = Request::of(pod);
        let provided = extended::provided(&request.amounts, &view.devices)
            .map(|(name, _)| name.to_owned())
            .collect();

        let mut iscsi_targets = BTreeMap::new();
        for disk in iscsi_disks(pod) {
            *iscsi_targets.entry(disk.iqn.as_str()).or_insert(true) &= disk.read_only == Some(true);
        }

        Self {
            pod,
            request,
            provided,
            selection: Selection::of(pod, view),
            ports: host_ports(pod),
            iscsi_targets,
        }
    }

    /// What the pod needs of the node's allocatable resources. DRA supplies the rest.
    pub(crate) fn needs(&self, node: &NodeView) -> impl Iterator<Item = (&str, i64)> {
        self.request.amounts.iter().filter(|(name, amount)| {
            let is_provided = self.provided.iter().any(|provided| provided == name);
            *amount > 0 && !(is_provided && node.allocatable.get(name) == 0)
        })
    }
}

/// Why the pod cannot run on the node, apart from its claims and other pods.
pub(crate) fn refusal(info: &PodInfo<'_>, found: Candidate<'_>) -> Option<Refusal> {
    let Candidate { node, view, .. } = found;
    let spec = info.pod.spec.as_ref()?;

    if view.is_restricted {
        if node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true)
            && !tolerates_unschedulable(info)
        {
            return Some(Refusal::always("node(s) were unschedulable"));
        }
        if untolerated(info.pod, node, &["NoSchedule", "NoExecute"])
            .next()
            .is_some()
        {
            return Some(Refusal::always("node(s) had untolerated taint(s)"));
        }
    }

    if spec
        .node_name
        .as_deref()
        .is_some_and(|name| !name.is_empty() && name != node.name())
    {
        return Some(Refusal::always(
            "node(s) didn't match the requested node name",
        ));
    }
    if !info.selection.accepts(found) {
        return Some(Refusal::always(
            "node(s) didn't match Pod's node affinity/selector",
        ));
    }

    if info
        .ports
        .iter()
        .any(|port| view.ports().any(|taken| taken.conflicts(port)))
    {
        return Some(Refusal::for_now(
            "node(s) didn't have free ports for the requested pod ports",
        ));
    }

    shortages(info, view).or_else(|| disk_conflict(info, view))
}

/// Pods on one node share an iSCSI target only if all of them just read, whatever their LUNs.
fn disk_conflict(info: &PodInfo<'_>, view: &NodeView) -> Option<Refusal> {
    if info.iscsi_targets.is_empty() {
        return None;
    }

    let conflicts = |disk: &ISCSIVolumeSource| {
        let wanted = info.iscsi_targets.get(disk.iqn.as_str());
        wanted.is_some_and(|&only_reads| !only_reads || disk.read_only != Some(true))
    };
    view.pods()
        .flat_map(|placed| iscsi_disks(&placed.pod))
        .any(conflicts)
        .then(|| Refusal::for_now("node(s) had no available disk"))
}

fn iscsi_disks(pod: &Pod) -> impl Iterator<Item = &ISCSIVolumeSource> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
        .filter_map(|volume| volume.iscsi.as_ref())
}

fn tolerations(pod: &Pod) -> impl Iterator<Item = &Toleration> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.tolerations.iter().flatten())
}

fn tolerates_unschedulable(info: &PodInfo<'_>) -> bool {
    let taint = Taint {
        key: "node.kubernetes.io/unschedulable".into(),
        effect: "NoSchedule".into(),
        ..Taint::default()
    };
    tolerations(info.pod).any(|t| tolerates(t, &taint))
}

/// Taints with these effects that the pod does not tolerate.
pub fn untolerated<'a>(
    pod: &'a Pod,
    node: &'a Node,
    effects: &'a [&str],
) -> impl Iterator<Item = &'a Taint> {
    let taints = node
        .spec
        .as_ref()
        .and_then(|s| s.taints.as_deref())
        .unwrap_or_default();
    taints
        .iter()
        .filter(|taint| effects.contains(&taint.effect.as_str()))
        .filter(|taint| !tolerations(pod).any(|t| tolerates(t, taint)))
}

/// One message for each resource that the node lacks.
fn shortages(info: &PodInfo<'_>, view: &NodeView) -> Option<Refusal> {
    let mut refusal = Refusal {
        reasons: Vec::new(),
        is_final: false,
    };

    let pods = i64::try_from(view.pod_count()).unwrap_or(i64::MAX);
    if pods + 1 > view.allocatable.get("pods") {
        refusal.reasons.push("Too many pods".into());
    }

    for (name, amount) in info.needs(view) {
        let has = view.allocatable.get(name);
        if amount > has - view.requested.get(name) {
            refusal.reasons.push(format!("Insufficient {name}").into());
            // No preemption helps if even the empty node is too small.
            refusal.is_final |= amount > has;
        }
    }
    (!refusal.reasons.is_empty()).then_some(refusal)
}
