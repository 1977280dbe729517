//! Checks whether the node can run a pod that was bound to it.
//!
//! The scheduler's view may have been stale, or the pod may have been bound by hand. Reasons and
//! messages are those of a kubelet.

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use kontiki_rules::containers::host_ports;
use kontiki_rules::keywords::{Keyword, TaintEffect};
use kontiki_rules::sysctls::SAFE_SYSCTLS;
use kontiki_rules::{affinity, taints};
use kube::ResourceExt as _;

use super::preemption;
use super::room::{Grant, Room};
use crate::eviction::is_critical_or_static;
use crate::spec::spec_of;

/// The start of the message of a rejected pod.
pub(crate) const REJECTED: &str = "Pod was rejected: ";
const OS: &str = "linux";

/// Reason and message.
pub(crate) type Rejection = (&'static str, String);

/// Admits a new pod beside the `others`, and returns those that must make room for it. Labels and
/// taints are checked only if there is a `node`.
pub(crate) fn decide<'a>(
    pod: &Pod,
    others: &[&'a Grant],
    capacity: &Room,
    node: Option<&Node>,
) -> Result<Vec<&'a Grant>, Rejection> {
    check_os(pod)?;

    let shortages = Room::of_pod(pod).shortages(others, capacity);
    let may_preempt = is_critical_or_static(pod) && pod.metadata.deletion_timestamp.is_none();
    if !may_preempt && let Some(shortage) = shortages.first() {
        return Err(rejection(shortage.resource.reason(), &shortage.to_string()));
    }

    // Before preemption, which cannot help with these.
    let failed = |name, why| {
        Err(rejection(
            name,
            &format!("Predicate {name} failed: node(s) {why}"),
        ))
    };
    if node.is_some_and(|node| !affinity::accepts(pod, node)) {
        return failed("NodeAffinity", "didn't match Pod's node affinity/selector");
    }
    if has_port_conflict(pod, others) {
        return failed(
            "NodePorts",
            "didn't have free ports for the requested pod ports",
        );
    }
    if node.is_some_and(|node| !tolerates(pod, node)) {
        return failed("TaintToleration", "had taints that the pod didn't tolerate");
    }

    if shortages.is_empty() {
        return Ok(Vec::new());
    }
    preemption::victims(pod, others, &shortages).map_err(|deficit| {
        let missing: String = deficit
            .iter()
            .map(|(resource, amount)| format!("(res: {}, q: {amount}), ", resource.name()))
            .collect();
        let why = format!(
            "Unexpected error while attempting to recover from admission failure: preemption: \
             error finding a set of pods to preempt: no set of running pods found to reclaim \
             resources: [{missing}]"
        );
        rejection("UnexpectedAdmissionError", &why)
    })
}

/// Whether the node's labels and taints allow the pod.
pub(crate) fn matches(pod: &Pod, node: &Node) -> bool {
    affinity::accepts(pod, node) && tolerates(pod, node)
}

pub(crate) fn rejection(reason: &'static str, why: &str) -> Rejection {
    (reason, format!("{REJECTED}{why}"))
}

/// The other effects concern only the scheduler.
fn tolerates(pod: &Pod, node: &Node) -> bool {
    let all = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten());
    all.filter(|taint| TaintEffect::NoExecute.is(&taint.effect))
        .all(|taint| taints::matching(pod, taint).next().is_some())
}

fn check_os(pod: &Pod) -> Result<(), Rejection> {
    if pod
        .labels()
        .get("kubernetes.io/os")
        .is_some_and(|os| os != OS)
    {
        let why = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Err(rejection("PodOSSelectorNodeLabelDoesNotMatch", why));
    }
    if spec_of(pod).os.as_ref().is_some_and(|os| os.name != OS) {
        let why = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(rejection("PodOSNotSupported", why));
    }
    Ok(())
}

/// Reason and message for a pod with a sysctl that is neither safe nor `allowed`. Patterns may end
/// in `*`.
pub(crate) fn forbidden_sysctl(pod: &Pod, allowed: &[String]) -> Option<Rejection> {
    let is_allowed = |name: &str| {
        // Names may have dots or slashes as separators.
        let name = name.replace('/', ".");
        let patterns = SAFE_SYSCTLS
            .iter()
            .map(|(safe, _)| *safe)
            .chain(allowed.iter().map(String::as_str));
        let mut dotted = patterns.map(|pattern| pattern.replace('/', "."));
        dotted.any(|pattern| {
            pattern
                .strip_suffix('*')
                .map_or(pattern == name, |prefix| name.starts_with(prefix))
        })
    };

    let sysctls = pod
        .spec
        .as_ref()?
        .security_context
        .as_ref()?
        .sysctls
        .as_ref()?;
    let name = &sysctls
        .iter()
        .find(|sysctl| !is_allowed(&sysctl.name))?
        .name;

    let message = format!(
        "Pod was rejected: forbidden sysctl: {name:?} not allowlisted by --allowed-unsafe-sysctls"
    );
    Some(("SysctlForbidden", message))
}

pub(super) fn has_port_conflict(pod: &Pod, others: &[&Grant]) -> bool {
    // Indexed, because a pod can list tens of thousands.
    let mut wanted: HashMap<_, HashSet<_>> = HashMap::new();
    for port in host_ports(pod) {
        wanted
            .entry((port.host_port, port.protocol.clone()))
            .or_default()
            .insert(host_ip(port));
    }
    if wanted.is_empty() {
        return false;
    }

    let collides = |taken: &ContainerPort| {
        let ips = wanted.get(&(taken.host_port, taken.protocol.clone()));
        let ip = host_ip(taken);
        ips.is_some_and(|ips| ip.is_none() || ips.contains(&None) || ips.contains(&ip))
    };

    others
        .iter()
        .flat_map(|other| host_ports(&other.pod))
        .any(collides)
}

/// `None` is every address of the node.
fn host_ip(port: &ContainerPort) -> Option<&str> {
    port.host_ip
        .as_deref()
        .filter(|ip| !matches!(*ip, "" | "0.0.0.0"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::pod::room::tests::{node, pod};

    /// The number of victims or the reason, for a pod that wants CPU on a full node.
    fn outcome(metadata: &Value, mut spec: Value, taint: &str) -> Result<usize, &'static str> {
        spec["containers"] = json!(spec_of(&pod("cpu", "1")).containers);
        let new = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        let tainted =
            from_value(json!({"spec": {"taints": [{"key": "k", "effect": taint}]}})).unwrap();
        let filler = Grant::new(pod("cpu", "2"));

        let decision = decide(&new, &[&filler], &node(), Some(&tainted));
        decision
            .map(|victims| victims.len())
            .map_err(|(reason, _)| reason)
    }

    #[test]
    fn only_a_critical_pod_that_can_then_run_preempts() {
        let critical = json!({"priority": 2_000_000_000});
        let tolerant = json!({"priority": 2_000_000_000, "tolerations": [{"key": "k"}]});
        let selective = json!({"priority": 2_000_000_000, "nodeSelector": {"a": "b"}});

        for (spec, taint, expected) in [
            (
                json!({"priority": 1_000_000_000}),
                "NoExecute",
                Err("OutOfcpu"),
            ),
            (critical.clone(), "NoSchedule", Ok(1)),
            (critical.clone(), "NoExecute", Err("TaintToleration")),
            (tolerant, "NoExecute", Ok(1)),
            (selective, "NoExecute", Err("NodeAffinity")),
        ] {
            assert_eq!(outcome(&json!({}), spec, taint), expected);
        }

        for (metadata, expected) in [
            (json!({"labels": {"kubernetes.io/os": "linux"}}), Ok(1)),
            (
                json!({"labels": {"kubernetes.io/os": "windows"}}),
                Err("PodOSSelectorNodeLabelDoesNotMatch"),
            ),
            (
                json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}),
                Err("OutOfcpu"),
            ),
        ] {
            assert_eq!(outcome(&metadata, critical.clone(), "NoSchedule"), expected);
        }
    }

    #[test]
    fn a_static_pod_that_exceeds_the_node_is_rejected() {
        let mut huge = pod("cpu", "3");
        crate::eviction::set_static(Arc::make_mut(&mut huge), true);

        let (reason, message) = decide(&huge, &[], &node(), None).unwrap_err();
        assert_eq!(reason, "UnexpectedAdmissionError");
        assert!(message.ends_with("[(res: cpu, q: 1000), ]"), "{message}");
    }
}
