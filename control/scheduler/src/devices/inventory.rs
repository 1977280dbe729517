//! The devices of the cluster, and the claims that hold them, or are about to.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequestAllocationResult, DeviceTaintRule, ResourceClaim,
    ResourceSlice,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::{Change, ObjectCache, WatchEvent};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;

use super::claims;

/// The name of a driver, and the name of its pool.
pub(super) type PoolId = (String, String);

#[derive(Clone, Debug, Default)]
pub struct Inventory {
    pub classes: ObjectCache<DeviceClass>,
    pub taint_rules: ObjectCache<DeviceTaintRule>,
    slices: ObjectCache<ResourceSlice>,
    claims: ObjectCache<ResourceClaim>,
    pools: HashMap<PoolId, Pool>,
    /// The pools that have a slice with this `nodeName`, which may be empty.
    pools_by_node: HashMap<String, BTreeSet<PoolId>>,
    /// The allocations that are being written, by claim.
    assumed: HashMap<Key, AllocationResult>,
    /// What each claim has in [`Pool::holders`].
    held: HashMap<Key, Vec<DeviceRequestAllocationResult>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    /// The slices of all generations, by name.
    pub slices: BTreeMap<String, Arc<Slice>>,
    /// The allocations that hold each device. No list is empty.
    pub holders: HashMap<String, Vec<DeviceRequestAllocationResult>>,
}

#[derive(Debug)]
pub(super) struct Slice {
    pub object: Arc<ResourceSlice>,
    /// Whether a list of selectors matches each device, by the hash of the list. The replicas of a
    /// workload would otherwise run the same expressions on every node.
    pub verdicts: Mutex<HashMap<u64, Vec<Option<bool>>>>,
}

impl Inventory {
    pub(crate) fn is_listed(&self) -> bool {
        self.classes.is_listed()
            && self.taint_rules.is_listed()
            && self.slices.is_listed()
            && self.claims.is_listed()
    }

    pub(crate) fn claims(&self) -> &ObjectCache<ResourceClaim> {
        &self.claims
    }

    /// Returns the pools that may have devices for the node, in order.
    pub(super) fn pools_near(&self, node: &str) -> impl Iterator<Item = (&PoolId, &Pool)> {
        static NONE: BTreeSet<PoolId> = BTreeSet::new();
        let [own, shared] = [node, ""].map(|name| self.pools_by_node.get(name).unwrap_or(&NONE));
        own.union(shared).map(|id| (id, &self.pools[id]))
    }

    /// Returns whether anything has changed.
    pub(crate) fn feed_slice(&mut self, event: WatchEvent<ResourceSlice>) -> bool {
        let changes = self.slices.feed(event);
        for Change { old, new } in &changes {
            if let Some(old) = old {
                self.remove_slice(old);
            }
            if let Some(new) = new {
                let slice = Slice {
                    object: Arc::clone(new),
                    verdicts: Mutex::default(),
                };
                let pool = self.pools.entry(pool_of(new)).or_default();
                pool.slices.insert(new.name().to_owned(), Arc::new(slice));
                self.pools_by_node
                    .entry(node_of(new).to_owned())
                    .or_default()
                    .insert(pool_of(new));
            }
        }
        !changes.is_empty()
    }

    fn remove_slice(&mut self, slice: &ResourceSlice) {
        let id = pool_of(slice);
        let node = node_of(slice);
        let slices = &mut self.pools.entry(id.clone()).or_default().slices;
        slices.remove(slice.name());

        if slices.values().all(|other| node_of(&other.object) != node)
            && let Some(pools) = self.pools_by_node.get_mut(node)
            && pools.remove(&id)
            && pools.is_empty()
        {
            self.pools_by_node.remove(node);
        }
        self.forget_if_empty(&id);
    }

    fn forget_if_empty(&mut self, id: &PoolId) {
        if self
            .pools
            .get(id)
            .is_some_and(|pool| pool.slices.is_empty() && pool.holders.is_empty())
        {
            self.pools.remove(id);
        }
    }

    pub(crate) fn feed_claim(
        &mut self,
        event: WatchEvent<ResourceClaim>,
    ) -> Vec<Change<ResourceClaim>> {
        if let WatchEvent::Apply(claim) | WatchEvent::InitApply(claim) = &event
            && self.is_replaced(claim)
        {
            return Vec::new();
        }
        let changes = self.claims.feed(event);
        self.recounted(changes)
    }

    /// Applies a response, which may be ahead of the watch.
    pub(crate) fn record_claim(
        &mut self,
        claim: ResourceClaim,
        now: Timestamp,
    ) -> Vec<Change<ResourceClaim>> {
        if self.is_replaced(&claim) {
            return Vec::new();
        }
        let changes = self.claims.record_write(Arc::new(claim), now);
        self.recounted(changes)
    }

    /// Whether a newer claim has taken this name. Late news of the former claim must not free the
    /// devices of the present one.
    fn is_replaced(&self, claim: &ResourceClaim) -> bool {
        self.claims.get(&claim.key()).is_some_and(|known| {
            known.uid() != claim.uid()
                && known.resource_version_number() > claim.resource_version_number()
        })
    }

    pub(crate) fn assume(&mut self, claim: &Key, allocation: AllocationResult) {
        self.assumed.insert(claim.clone(), allocation);
        self.recount(claim);
    }

    pub(crate) fn forget(&mut self, claim: &Key) {
        self.assumed.remove(claim);
        self.recount(claim);
    }

    pub(super) fn is_assumed(&self, claim: &Key) -> bool {
        self.assumed.contains_key(claim)
    }

    fn recounted(&mut self, changes: Vec<Change<ResourceClaim>>) -> Vec<Change<ResourceClaim>> {
        for change in &changes {
            self.recount(&change.object().key());
        }
        changes
    }

    /// Brings the holders of devices up to date with one claim.
    fn recount(&mut self, claim: &Key) {
        for result in self.held.remove(claim).unwrap_or_default() {
            let id = (result.driver.clone(), result.pool.clone());
            let devices = &mut self.pools.entry(id.clone()).or_default().holders;
            let holders = devices.entry(result.device.clone()).or_default();
            let position = holders.iter().position(|holder| *holder == result);
            holders.swap_remove(position.expect("a pool has what its claims hold"));

            if holders.is_empty() {
                devices.remove(&result.device);
            }
            self.forget_if_empty(&id);
        }

        let stored = self
            .claims
            .get(claim)
            .and_then(|claim| claims::allocation(claim));
        let Some(allocation) = stored.or(self.assumed.get(claim)) else {
            return;
        };
        let mut held = claims::results(allocation).to_vec();
        held.retain(|result| result.admin_access != Some(true));

        for result in &held {
            let id = (result.driver.clone(), result.pool.clone());
            let devices = &mut self.pools.entry(id).or_default().holders;
            devices
                .entry(result.device.clone())
                .or_default()
                .push(result.clone());
        }
        self.held.insert(claim.clone(), held);
    }
}

fn pool_of(slice: &ResourceSlice) -> PoolId {
    (slice.spec.driver.clone(), slice.spec.pool.name.clone())
}

fn node_of(slice: &ResourceSlice) -> &str {
    slice.spec.node_name.as_deref().unwrap_or_default()
}
