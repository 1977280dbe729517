//! CSIStorageCapacity: how large a volume a driver can still provision, and for which nodes.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::CSIStorageCapacity;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::selector::LabelSelector;

use crate::cache::{Index, ObjectCache};
use crate::object::Object as _;

/// Files an object so that its nodes find it. Drivers of local disks publish one for each node.
pub fn index(capacity: &CSIStorageCapacity) -> Vec<Index> {
    // Without a topology, no node reaches the storage.
    let Some(topology) = &capacity.node_topology else {
        return Vec::new();
    };

    let (keys, values) = topology.match_labels.clone().into_iter().flatten().unzip();
    vec![Index::Selector {
        // Nodes have no namespace.
        namespace: String::new(),
        keys,
        values,
    }]
}

/// Whether a volume of this class and size fits where the node reaches it. Needs [`index`].
pub fn has_room(
    capacities: &ObjectCache<CSIStorageCapacity>,
    class: &str,
    size_bytes: i64,
    node: &Node,
) -> bool {
    free_bytes(capacities, class, size_bytes, node).is_some()
}

/// The free space of the storage in which such a volume fits; 0 if the driver does not tell it.
pub fn free_bytes(
    capacities: &ObjectCache<CSIStorageCapacity>,
    class: &str,
    size_bytes: i64,
    node: &Node,
) -> Option<i64> {
    let found = capacities.selecting(node).find(|capacity| {
        capacity.storage_class_name == class
            && largest_volume(capacity).is_some_and(|largest| largest >= size_bytes)
            && LabelSelector::of_object(&capacity.node_topology)
                .is_some_and(|topology| topology.matches(|key| node.label(key)))
    })?;

    let free = found
        .capacity
        .as_ref()
        .and_then(|size| Quantity::parse(&size.0).ok());
    Some(free.map_or(0, Quantity::units))
}

/// Free space may be fragmented, so the driver's own maximum comes first.
fn largest_volume(capacity: &CSIStorageCapacity) -> Option<i64> {
    let size = capacity
        .maximum_volume_size
        .as_ref()
        .or(capacity.capacity.as_ref())?;
    Quantity::parse(&size.0).ok().map(Quantity::units)
}
