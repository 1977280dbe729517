//! The score `VolumeBinding`: prefers nodes where a pod's new volumes leave most storage free.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kontiki_informers::object::Object;
use kontiki_informers::{capacity, volumes};

use super::{PodVolumes, Source, Storage};

/// The usage of one storage class on one node. Sums of sizes that users choose need the wide type.
#[derive(Default)]
struct Usage {
    requested_bytes: i128,
    capacity_bytes: i128,
}

impl Usage {
    fn free_percent(&self) -> i64 {
        let used = (100 * self.requested_bytes).checked_div(self.capacity_bytes);
        used.map_or(0, |used| 100 - used.clamp(0, 100) as i64)
    }
}

impl Storage {
    /// Returns the share of storage that the pod's waiting claims would leave free on the node, as a
    /// mean over their classes. It is 0 if no capacity is known.
    pub(crate) fn free_percent(&self, found: &PodVolumes<'_>, node: &Node) -> i64 {
        let mut existing: BTreeMap<&str, Usage> = BTreeMap::new();
        let mut provisioned: BTreeMap<&str, Usage> = BTreeMap::new();

        let sources = self.sources(&found.waiting, node).unwrap_or_default();
        for (claim, source) in found.waiting.iter().zip(sources) {
            let size = volumes::requested_size(claim);
            if let Source::Existing(volume) = source {
                let usage = existing.entry(volumes::class_name(volume)).or_default();
                usage.requested_bytes += i128::from(size);
                usage.capacity_bytes += i128::from(volumes::capacity(volume));
            } else if let Some(class) = self.class_with_capacity(claim) {
                // The claims of one class share its free space.
                let free = capacity::free_bytes(&self.capacities, class.name(), size, node);
                let usage = provisioned.entry(class.name()).or_default();
                usage.requested_bytes += i128::from(size);
                usage.capacity_bytes = free.unwrap_or(0).into();
            }
        }

        // As upstream, provisioned volumes count only where the pod gets no existing volume.
        let classes = if existing.is_empty() {
            provisioned
        } else {
            existing
        };

        // The mean is rounded to the nearest percent.
        let count = classes.len().max(1) as i64;
        let sum: i64 = classes.values().map(Usage::free_percent).sum();
        (sum + count / 2) / count
    }
}
