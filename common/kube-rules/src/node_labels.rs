//! The labels that a node may give itself.

/// Labels in Kubernetes' own namespaces that an agent may set on its node. They describe the
/// machine and isolate no workloads.
const AGENT_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
];

/// Label namespaces reserved for agents.
const AGENT_PREFIXES: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Namespace of labels that isolate workloads on trusted nodes. Agents must not set them.
const RESTRICTED_PREFIX: &str = "node-restriction.kubernetes.io";

/// Whether an agent may set this label on its node: labels that describe the machine, and all
/// outside Kubernetes' namespaces.
pub fn is_agent_label(key: &str) -> bool {
    let Some((prefix, _)) = key.split_once('/') else {
        return true;
    };
    let is_below = |domain: &str| {
        prefix == domain
            || prefix
                .strip_suffix(domain)
                .is_some_and(|sub| sub.ends_with('.'))
    };

    let is_kubernetes = is_below("kubernetes.io") || is_below("k8s.io");
    !is_below(RESTRICTED_PREFIX)
        && (!is_kubernetes
            || AGENT_LABELS.contains(&key)
            || AGENT_PREFIXES.iter().any(|domain| is_below(domain)))
}
