//! The devices that one node can reach, in the order in which upstream tries them.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;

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
    /// The counters of each pool, indexed by [`Offer::pool`].
    pub counters: Vec<Counters<'a>>,
    /// The pools whose devices are left out.
    pub flawed: Vec<(&'a PoolId, Flaw)>,
}

/// Why the devices of a pool cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The driver has yet to publish some of the pool's slices.
    Incomplete,
    Invalid(Mistake),
}

/// A contradiction in what a driver has published about a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    DuplicateDevice(String),
    DuplicateCounterSet(String),
    UnknownCounter { set: String, name: String },
    NegativeCounter { set: String, name: String },
}

impl From<Mistake> for Flaw {
    fn from(mistake: Mistake) -> Self {
        Self::Invalid(mistake)
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DuplicateDevice(name) => write!(f, "duplicate device name {name}"),
            Self::DuplicateCounterSet(name) => write!(f, "duplicate counter set name {name}"),
            Self::UnknownCounter { set, name } => {
                write!(f, "counter {name} not found in counter set {set}")
            }
            Self::NegativeCounter { set, name } => {
                write!(f, "negative amount of counter {name} in counter set {set}")
            }
        }
    }
}

/// A device that the node may be able to use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer<'a> {
    pub device: &'a Device,
    pub slice: &'a Slice,
    /// The position of the device in its slice.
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
        let all = || pool.slices.values().map(Arc::as_ref);
        let near = newest(all().filter(|slice| reaches(&slice.object.spec, node)));
        let Some(declared) = near.first().map(|slice| &slice.object.spec.pool) else {
            return Ok(());
        };
        let is_complete = |slices: &[&Slice]| slices.len() as i64 == declared.resource_slice_count;

        // Any node can name this pool in a slice. So the slices of other nodes count only if the
        // pool is incomplete without them.
        let current = if is_complete(&near) {
            near.clone()
        } else {
            newest(all())
        };
        if current[0].object.spec.pool.generation > declared.generation {
            return Ok(());
        }
        if !is_complete(&current) {
            return Err(Flaw::Incomplete);
        }

        // The API refuses duplicate names within one slice.
        if near.len() > 1 {
            check_names(&near)?;
        }
        let counters = counters(&current, pool)?;

        for slice in near {
            for (position, device) in devices(slice).iter().enumerate() {
                self.devices.push(Offer {
                    device,
                    slice,
                    position,
                    pool: self.counters.len(),
                    holders: pool.holders.get(&device.name).map_or(&[], Vec::as_slice),
                });
            }
        }
        self.counters.push(counters);
        Ok(())
    }
}

fn check_names(slices: &[&Slice]) -> Result<(), Mistake> {
    let mut names = HashSet::new();
    for device in slices.iter().copied().flat_map(devices) {
        if !names.insert(&device.name) {
            return Err(Mistake::DuplicateDevice(device.name.clone()));
        }
    }
    Ok(())
}

/// Keeps the slices of the highest generation.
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

/// Returns what is left of the pool's counters. The devices of other nodes draw on them too.
fn counters<'a>(slices: &[&'a Slice], pool: &Pool) -> Result<Counters<'a>, Mistake> {
    let mut counters = Counters::new();
    let mut sets = HashSet::new();
    for set in slices
        .iter()
        .flat_map(|slice| slice.object.spec.shared_counters.iter().flatten())
    {
        if !sets.insert(&set.name) {
            return Err(Mistake::DuplicateCounterSet(set.name.clone()));
        }
        for (name, counter) in &set.counters {
            let amount = capacity::parse(&counter.value).nanos;
            check_sign(&set.name, name, amount)?;
            counters.insert((&set.name, name), amount);
        }
    }

    for device in slices.iter().copied().flat_map(devices) {
        for ((set, name), amount) in draws(device) {
            let Some(left) = counters.get_mut(&(set, name)) else {
                return Err(Mistake::UnknownCounter {
                    set: set.to_owned(),
                    name: name.to_owned(),
                });
            };
            check_sign(set, name, amount)?;
            if pool.holders.contains_key(&device.name) {
                *left = left.saturating_sub(amount);
            }
        }
    }
    Ok(counters)
}

/// A device that drew a negative amount would make room that the hardware does not have.
fn check_sign(set: &str, name: &str, amount: i128) -> Result<(), Mistake> {
    if amount < 0 {
        return Err(Mistake::NegativeCounter {
            set: set.to_owned(),
            name: name.to_owned(),
        });
    }
    Ok(())
}

/// Returns what the device takes from the counters of its pool while it is in use.
pub(super) fn draws(device: &Device) -> impl Iterator<Item = ((&str, &str), i128)> {
    device.consumes_counters.iter().flatten().flat_map(|set| {
        set.counters.iter().map(|(name, counter)| {
            let key = (set.counter_set.as_str(), name.as_str());
            (key, capacity::parse(&counter.value).nanos)
        })
    })
}

fn reaches(slice: &ResourceSliceSpec, node: &Node) -> bool {
    if slice.per_device_node_selection == Some(true) {
        slice
            .devices
            .iter()
            .flatten()
            .any(|device| Reach::of_device(device).includes(node))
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
            || self
                .selector
                .is_some_and(|selector| affinity::satisfies(selector, node))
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

    /// Looks up an attribute. `name` has a domain, which the device may leave out if that domain
    /// is its driver's.
    pub(super) fn attribute(&self, name: &str) -> Option<Attribute<'a>> {
        let attributes = self.device.attributes.as_ref()?;
        let short = || name.strip_prefix(&self.spec().driver)?.strip_prefix('/');
        let value = attributes.get(name).or_else(|| attributes.get(short()?))?;
        attribute(value)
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
    value
        .int
        .map(Attribute::Int)
        .or(value.bool.map(Attribute::Bool))
        .or(value.string.as_deref().map(Attribute::String))
        .or(value.version.as_deref().map(Attribute::Version))
}

#[cfg(test)]
mod tests {
    use kontiki_informers::cache::WatchEvent;
    use serde_json::{from_value, json};

    use super::*;

    /// Counts the devices on the node `own`, whose slice has the generation 1.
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
