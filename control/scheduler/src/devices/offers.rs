//! The devices that one node can reach, in the order in which upstream tries them.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use k8s_openapi::api::core::v1::{Node, NodeSelector};
use k8s_openapi::api::resource::v1::{
    Device, DeviceAttribute, DeviceRequestAllocationResult, ResourceSliceSpec,
};
use kontiki_informers::object::Object;
use kontiki_rules::affinity;
use kontiki_schema::device_selector::{self, Attribute};

use super::capacity;
use super::inventory::{Inventory, Pool, PoolId, Slice};

/// What is left of a pool's shared counters, by set and name.
pub(super) type Counters<'a> = BTreeMap<(&'a str, &'a str), i128>;

#[derive(Debug, Default)]
pub(super) struct Offers<'a> {
    pub devices: Vec<Offer<'a>>,
    /// By [`Offer::pool`].
    pub counters: Vec<Counters<'a>>,
    /// Pools whose devices are left out.
    pub flawed: Vec<(&'a PoolId, Flaw)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// Its driver has yet to publish some of its slices.
    Incomplete,
    Invalid(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Offer<'a> {
    pub device: &'a Device,
    pub slice: &'a Slice,
    /// Of the device in its slice.
    pub position: usize,
    pub pool: usize,
    pub holders: &'a [DeviceRequestAllocationResult],
}

/// The nodes that can use a device.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach<'a> {
    pub node: Option<&'a str>,
    pub selector: Option<&'a NodeSelector>,
    is_all: bool,
}

impl<'a> Offers<'a> {
    pub(super) fn on(node: &Node, inventory: &'a Inventory) -> Self {
        let mut offers = Self::default();
        // Devices with binding conditions take a while, so their pools are the last resort.
        let mut slow = Vec::new();

        for (id, pool) in inventory.pools_near(node.name()) {
            let start = offers.devices.len();
            if let Err(flaw) = offers.add(pool, node) {
                offers.flawed.push((id, flaw));
            } else if offers.devices[start..]
                .iter()
                .any(|offer| offer.device.binding_conditions.is_some())
            {
                slow.extend(offers.devices.drain(start..));
            }
        }

        offers.devices.append(&mut slow);
        offers
    }

    fn add(&mut self, pool: &'a Pool, node: &Node) -> Result<(), Flaw> {
        let all = pool.slices.values().map(AsRef::as_ref);
        let near = newest(
            all.clone()
                .filter(|slice: &&Slice| reaches(&slice.object.spec, node)),
        );
        let Some(declared) = near.first().map(|slice| &slice.object.spec.pool) else {
            return Ok(());
        };
        let is_complete = |slices: &[&Slice]| slices.len() as i64 == declared.resource_slice_count;

        // Any node can name this pool in a slice, so those of others count only if they are needed.
        let current = if is_complete(&near) {
            near.clone()
        } else {
            newest(all)
        };
        if current[0].object.spec.pool.generation > declared.generation {
            return Ok(());
        }
        if !is_complete(&current) {
            return Err(Flaw::Incomplete);
        }

        // The API sees to it within one slice.
        let mut names = HashSet::new();
        if near.len() > 1
            && let Some(twin) =
                (near.iter().copied().flat_map(devices)).find(|device| !names.insert(&device.name))
        {
            return Err(Flaw::Invalid(format!(
                "duplicate device name {}",
                twin.name
            )));
        }
        let counters = counters(&current, pool).map_err(Flaw::Invalid)?;

        for slice in near {
            self.devices
                .extend(
                    devices(slice)
                        .iter()
                        .enumerate()
                        .map(|(position, device)| Offer {
                            device,
                            slice,
                            position,
                            pool: self.counters.len(),
                            holders: pool.holders.get(&device.name).map_or(&[], Vec::as_slice),
                        }),
                );
        }
        self.counters.push(counters);
        Ok(())
    }
}

/// The slices of the highest generation.
fn newest<'a>(slices: impl Iterator<Item = &'a Slice>) -> Vec<&'a Slice> {
    let generation = |slice: &&Slice| slice.object.spec.pool.generation;
    let mut slices: Vec<_> = slices.collect();
    let highest = slices.iter().map(generation).max();
    slices.retain(|slice| Some(generation(slice)) == highest);
    slices
}

pub(super) fn devices(slice: &Slice) -> &[Device] {
    slice.object.spec.devices.as_deref().unwrap_or_default()
}

/// Devices of other nodes draw on them too.
fn counters<'a>(slices: &[&'a Slice], pool: &Pool) -> Result<Counters<'a>, String> {
    let mut counters = Counters::new();
    let mut sets = HashSet::new();
    for set in slices
        .iter()
        .flat_map(|slice| slice.object.spec.shared_counters.iter().flatten())
    {
        if !sets.insert(&set.name) {
            return Err(format!("duplicate counter set name {}", set.name));
        }
        for (name, counter) in &set.counters {
            counters.insert((&set.name, name), capacity::parse(&counter.value).nanos);
        }
    }

    for device in slices.iter().copied().flat_map(devices) {
        for ((set, name), amount) in draws(device) {
            let left = (counters.get_mut(&(set, name)))
                .ok_or_else(|| format!("counter {name} not found in counter set {set}"))?;
            if pool.holders.contains_key(&device.name) {
                *left = left.saturating_sub(amount);
            }
        }
    }
    Ok(counters)
}

/// What the device takes from the counters of its pool while it is in use.
pub(super) fn draws(device: &Device) -> impl Iterator<Item = ((&str, &str), i128)> {
    device.consumes_counters.iter().flatten().flat_map(|set| {
        set.counters.iter().map(|(name, counter)| {
            (
                (set.counter_set.as_str(), name.as_str()),
                capacity::parse(&counter.value).nanos,
            )
        })
    })
}

fn reaches(slice: &ResourceSliceSpec, node: &Node) -> bool {
    if slice.per_device_node_selection == Some(true) {
        (slice.devices.iter().flatten()).any(|device| Reach::of_device(device).includes(node))
    } else {
        Reach::of_slice(slice).includes(node)
    }
}

impl<'a> Reach<'a> {
    fn of_slice(slice: &'a ResourceSliceSpec) -> Self {
        Self {
            node: slice.node_name.as_deref(),
            selector: slice.node_selector.as_ref(),
            is_all: slice.all_nodes == Some(true),
        }
    }

    fn of_device(device: &'a Device) -> Self {
        Self {
            node: device.node_name.as_deref(),
            selector: device.node_selector.as_ref(),
            is_all: device.all_nodes == Some(true),
        }
    }

    pub(super) fn includes(self, node: &Node) -> bool {
        self.is_all
            || self.node == Some(node.name())
            || (self.selector).is_some_and(|selector| affinity::satisfies(selector, node))
    }
}

impl<'a> Offer<'a> {
    pub(super) fn spec(&self) -> &'a ResourceSliceSpec {
        &self.slice.object.spec
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        self.pool == other.pool && self.device.name == other.device.name
    }

    pub(super) fn is_shareable(&self) -> bool {
        self.device.allow_multiple_allocations == Some(true)
    }

    pub(super) fn reach(&self) -> Reach<'a> {
        if self.spec().per_device_node_selection == Some(true) {
            Reach::of_device(self.device)
        } else {
            Reach::of_slice(self.spec())
        }
    }

    /// `name` has a domain, which the device may leave out if it is the driver's.
    pub(super) fn attribute(&self, name: &str) -> Option<Attribute<'a>> {
        let attributes = self.device.attributes.as_ref()?;
        let short = || name.strip_prefix(&self.spec().driver)?.strip_prefix('/');
        attribute(attributes.get(name).or_else(|| attributes.get(short()?))?)
    }

    pub(super) fn for_selectors(&self) -> device_selector::Device<'a> {
        let attributes = self.device.attributes.iter().flatten();
        let capacities = self.device.capacity.iter().flatten();
        device_selector::Device {
            driver: &self.spec().driver,
            allows_multiple_allocations: self.is_shareable(),
            attributes: attributes
                .filter_map(|(name, value)| Some((name.as_str(), attribute(value)?)))
                .collect(),
            capacity: capacities
                .map(|(name, one)| (name.as_str(), capacity::parse(&one.value).nanos))
                .collect(),
        }
    }
}

impl fmt::Display for Offer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let spec = self.spec();
        write!(f, "{}/{}/{}", spec.driver, spec.pool.name, self.device.name)
    }
}

fn attribute(value: &DeviceAttribute) -> Option<Attribute<'_>> {
    (value.int.map(Attribute::Int))
        .or(value.bool.map(Attribute::Bool))
        .or(value.string.as_deref().map(Attribute::String))
        .or(value.version.as_deref().map(Attribute::Version))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_informers::cache::WatchEvent;
    use serde_json::{from_value, json};

    use super::*;

    /// The number of devices on the node `own`, whose slice has the generation 1.
    fn offered(slice_count: i64, other_generation: i64) -> usize {
        let mut inventory = Inventory::default();
        for (node, generation) in [("own", 1), ("other", other_generation)] {
            let pool =
                json!({"name": "p", "generation": generation, "resourceSliceCount": slice_count});
            let spec =
                json!({"driver": "d", "nodeName": node, "pool": pool, "devices": [{"name": node}]});
            let slice = from_value(json!({"metadata": {"name": node}, "spec": spec})).unwrap();
            inventory.feed_slice(WatchEvent::Apply(Arc::new(slice)));
        }

        let node = from_value(json!({"metadata": {"name": "own"}})).unwrap();
        Offers::on(&node, &inventory).devices.len()
    }

    #[test]
    fn another_node_cannot_hide_a_complete_pool() {
        assert_eq!([0, 1, 2].map(|generation| offered(1, generation)), [1; 3]);
    }

    #[test]
    fn a_pool_across_nodes_needs_all_slices_of_its_generation() {
        assert_eq!(
            [0, 1, 2].map(|generation| offered(2, generation)),
            [0, 1, 0]
        );
    }
}
