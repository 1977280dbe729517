//! The nodes in a report, and their problems.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kontiki_node_agent::health;
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeAddressType};
use serde::{Deserialize, Serialize};

use super::{Member, Problem, SKEW, warning};
use crate::version::Version;

/// Further ones are only counted.
const NAMES_MAX: usize = 5;
/// Conditions of a Node, and what it is short of.
const PRESSURES: [(&str, &str); 3] = [
    ("DiskPressure", "disk space"),
    ("MemoryPressure", "memory"),
    ("PIDPressure", "process IDs"),
];
/// Conditions of a Node that say why its pods lack something, although it is ready.
const FAULTS: [&str; 3] = [
    health::CONDITION,
    "NetworkUnavailable",
    "FirewallBlocksPods",
];

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeRow {
    pub name: String,
    pub address: Option<String>,
    pub is_ready: bool,
    /// The conditions among `DiskPressure`, `MemoryPressure` and `PIDPressure` that the node
    /// reports.
    pub pressures: Vec<String>,
    /// `None` for another kubelet than Kontiki's.
    pub release: Option<String>,
    /// What the node says of the parts on which its pods depend, if any has failed.
    #[serde(default)]
    pub faults: Vec<String>,
    /// Whether the node's agent checks these parts.
    #[serde(default)]
    pub checks_parts: bool,
}

pub(super) fn unready(nodes: &[NodeRow]) -> Option<Problem> {
    let names = listed(
        nodes
            .iter()
            .filter(|node| !node.is_ready)
            .map(|node| node.name.as_str()),
    )?;
    let remedy = "start the machine, or run `kontiki check` there; if it is lost, run `kubectl delete node NAME`";
    Some(warning(
        format!("nodes that are not ready: {names}"),
        remedy,
    ))
}

pub(super) fn under_pressure(nodes: &[NodeRow]) -> impl Iterator<Item = Problem> {
    PRESSURES.into_iter().filter_map(|(condition, resource)| {
        // The other conditions of a silent node are stale.
        let short = nodes
            .iter()
            .filter(|node| node.is_ready && node.pressures.iter().any(|it| it == condition));
        let names = listed(short.map(|node| node.name.as_str()))?;
        Some(warning(
            format!("nodes that evict pods for lack of {resource}: {names}"),
            format!("free {resource} there"),
        ))
    })
}

/// Returns a problem for each fault, with the nodes that have it.
pub(super) fn degraded(nodes: &[NodeRow]) -> impl Iterator<Item = Problem> {
    let mut names_by_fault = BTreeMap::<&str, Vec<&str>>::new();
    for node in nodes.iter().filter(|node| node.is_ready) {
        for fault in &node.faults {
            names_by_fault.entry(fault).or_default().push(&node.name);
        }
    }

    names_by_fault.into_iter().filter_map(|(fault, names)| {
        Some(warning(
            format!("on {}: {fault}", listed(names.into_iter())?),
            "read the node agent's log there, and run `kontiki check`; after an upgrade, run \
             `kontiki upgrade --rollback`",
        ))
    })
}

pub(super) fn unchecked(nodes: &[NodeRow]) -> Option<String> {
    let silent = nodes
        .iter()
        .filter(|node| node.is_ready && node.release.is_some() && !node.checks_parts);
    let names = listed(silent.map(|node| node.name.as_str()))?;
    Some(format!(
        "Not checked: DNS, Ingresses, Services and the container runtime of {names}, whose release \
         does not report on them."
    ))
}

pub(super) fn skew(
    members: &[Member],
    nodes: &[NodeRow],
    installed: Option<&str>,
) -> Option<Problem> {
    let servers = members
        .iter()
        .filter_map(|member| Some((&member.name, member.release.as_ref()?)));
    let mut all: Vec<_> = servers
        .chain(
            nodes
                .iter()
                .filter_map(|node| Some((&node.name, node.release.as_ref()?))),
        )
        .collect();

    // This program may have been installed, but not started yet. Commits have no order, so it also
    // wins among builds of the same release, by coming last.
    let releases = all.iter().map(|(_, release)| release.as_str());
    let newest = releases.chain(installed).max_by_key(|release| {
        let version = Version::parse(release);
        (version.release, version.commit.is_some())
    })?;

    let wanted = Version::parse(newest);
    all.retain(|(_, release)| !Version::parse(release).matches(&wanted));
    let are_older = all
        .iter()
        .all(|(_, release)| Version::parse(release).release < wanted.release);

    all.sort();
    all.dedup_by_key(|(name, _)| *name);
    let names = listed(all.iter().map(|(name, _)| name.as_str()))?;
    let message = if are_older {
        format!("{SKEW}: a release before {newest} runs on {names}")
    } else {
        format!("{SKEW}: a build other than {newest} runs on {names}")
    };
    Some(warning(
        message,
        "install the new release there and restart it, one machine at a time",
    ))
}

/// `None` for none.
fn listed<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let (shown, further) = names.split_at(names.len().min(NAMES_MAX));
    let further = if further.is_empty() {
        String::new()
    } else {
        format!(" and {} more", further.len())
    };
    (!shown.is_empty()).then(|| format!("{}{further}", shown.join(", ")))
}

impl NodeRow {
    pub fn of(node: &Node) -> Self {
        let status = node.status.as_ref();
        let mut addresses = status
            .and_then(|status| status.addresses.as_ref())
            .into_iter()
            .flatten();
        let conditions = status
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        let holds = |name: &str| {
            conditions
                .iter()
                .any(|it| it.type_ == name && ConditionStatus::True.is(&it.status))
        };
        let runtime = status
            .and_then(|status| status.node_info.as_ref())
            .map(|info| &info.container_runtime_version);

        // After a downgrade, the older agent leaves this condition as it was.
        let condition = |name: &str| conditions.iter().find(|it| it.type_ == name);
        let reported_at = |name| condition(name).map(|it| &it.last_heartbeat_time);
        let checks_parts =
            reported_at(health::CONDITION).is_some_and(|time| Some(time) == reported_at("Ready"));
        let is_fault = |it: &&NodeCondition| {
            let is_current = checks_parts || it.type_ != health::CONDITION;
            FAULTS.contains(&it.type_.as_str())
                && ConditionStatus::True.is(&it.status)
                && is_current
        };
        let faults = conditions.iter().filter(is_fault);

        Self {
            name: node.metadata.name.clone().unwrap_or_default(),
            address: addresses
                .find(|address| NodeAddressType::InternalIp.is(&address.type_))
                .map(|address| address.address.clone()),
            is_ready: holds("Ready"),
            pressures: PRESSURES
                .iter()
                .filter(|(name, _)| holds(name))
                .map(|(name, _)| (*name).to_owned())
                .collect(),
            release: runtime
                .and_then(|runtime| runtime.strip_prefix(kontiki_rules::kubelet::AGENT_RUNTIME))
                .map(str::to_owned),
            faults: faults
                .map(|it| it.message.as_ref().unwrap_or(&it.type_).clone())
                .collect(),
            checks_parts,
        }
    }
}
