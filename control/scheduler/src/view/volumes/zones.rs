//! Zones and regions that a volume states in labels instead of a node affinity.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_informers::object::Object;

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";

/// Each label, and its current name.
const LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];

/// Whether the volume's labels exclude the node. A node without any such label takes all volumes.
pub(super) fn conflict(volume: &PersistentVolume, node: &Node) -> bool {
    let excludes = |(label, current): &(&str, &str)| {
        let Some(allowed) = volume.label(label) else {
            return false;
        };
        let own = node.label(label).or_else(|| node.label(current));
        // A malformed list is ignored.
        !allowed
            .split("__")
            .any(|zone| zone.is_empty() || Some(zone) == own)
    };

    LABELS.iter().any(excludes) && LABELS.iter().any(|(label, _)| node.label(label).is_some())
}
