//! What pods request of the node, what it has granted them, and what it lacks for more.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;

use super::allocation::Allocation;
use super::status::RESIZE_PENDING;
use crate::eviction::priority;
use crate::runtime::plan::QosClass;
use crate::spec::resources::{Allocatable, ephemeral_storage, pod_amounts, qos_class};
use crate::spec::{huge_pages, spec_of};

/// A resource that pods request. The variants are in the order in which a kubelet reports them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Pods,
    Cpu,
    Memory,
    EphemeralStorage,
    /// The text is the resource's full name, such as `hugepages-2Mi`.
    HugePages(String),
}

/// An amount of each resource. CPU is in thousandths of a core, and memory and storage are in bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Room(BTreeMap<Resource, u64>);

/// A resource of which the node has too little for a pod. It displays as a kubelet's message.
#[derive(Debug)]
pub(crate) struct Shortage {
    pub resource: Resource,
    requested: u64,
    used: u64,
    capacity: u64,
}

/// What the node has granted to a pod.
#[derive(Debug, Clone)]
pub(crate) struct Grant {
    /// The pod, with the granted requests and limits.
    pub pod: Arc<Pod>,
    pub room: Room,
    pub deferred: Option<DeferredResize>,
}

/// A resize that waits for room.
#[derive(Clone, Debug)]
pub(crate) struct DeferredResize {
    /// The pod with the resources that it asks for.
    pub wanted: Arc<Pod>,
    /// `None` until an agent has judged the resize.
    pub reason: Option<String>,
    /// It is above the turns of the resizes that were waiting when this one arrived.
    turn: u64,
}

/// Deferred resizes are retried in this order, as by a kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_growing: bool,
    priority: Reverse<i32>,
    is_guaranteed: Reverse<bool>,
    pending_since: Timestamp,
    /// Decides within one second, since a status has no finer times.
    turn: u64,
}

impl DeferredResize {
    pub(crate) fn rank(&self, granted: &Room) -> Rank {
        // The time is read from the pod's status, so that it outlasts a restart of the agent.
        let pod = &self.wanted;
        let since = pending_condition(pod).and_then(|it| it.last_transition_time.as_ref());

        Rank {
            is_growing: Room::of_pod(pod).exceeds(granted),
            priority: Reverse(priority(pod)),
            is_guaranteed: Reverse(qos_class(spec_of(pod)) == QosClass::Guaranteed),
            pending_since: since.map_or(Timestamp::MAX, |time| time.0),
            turn: self.turn,
        }
    }
}

fn pending_condition(pod: &Pod) -> Option<&PodCondition> {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    conditions.flatten().find(|it| it.type_ == RESIZE_PENDING)
}

impl Resource {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Pods => "pods",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::EphemeralStorage => "ephemeral-storage",
            Self::HugePages(name) => name,
        }
    }

    /// The `status.reason` of a pod that is rejected for lack of the resource.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Pods => "OutOfpods",
            Self::Cpu => "OutOfcpu",
            Self::Memory => "OutOfmemory",
            Self::EphemeralStorage => "OutOfephemeral-storage",
            Self::HugePages(name) => match name.as_str() {
                "hugepages-2Mi" => "OutOfhugepages-2Mi",
                "hugepages-1Gi" => "OutOfhugepages-1Gi",
                _ => "OutOfhugepages",
            },
        }
    }
}

impl Room {
    pub(crate) fn of_node(node: &Allocatable, pools: &huge_pages::Pools) -> Self {
        let basic = [
            (Resource::Pods, node.pods),
            (Resource::Cpu, node.cpu_milli),
            (Resource::Memory, node.memory_bytes),
            (Resource::EphemeralStorage, node.ephemeral_storage_bytes),
        ];
        let basic = basic.map(|(resource, amount)| (resource, amount.try_into().unwrap_or(0)));

        let huge = pools
            .iter()
            .map(|(page, total)| (Resource::HugePages(huge_pages::resource(*page)), *total));
        Self(huge.chain(basic).collect())
    }

    pub(crate) fn of_pod(pod: &Pod) -> Self {
        let spec = spec_of(pod);
        let amounts = pod_amounts(spec);
        let basic = [
            (Resource::Pods, 1),
            (Resource::Cpu, amounts.cpu_request_milli.unwrap_or(0)),
            (Resource::Memory, amounts.memory_request_bytes.unwrap_or(0)),
            (
                Resource::EphemeralStorage,
                ephemeral_storage(spec).request_bytes,
            ),
        ];

        let huge = huge_pages::requests(spec)
            .map(|(name, bytes)| (Resource::HugePages(name.clone()), bytes));
        Self(huge.chain(basic).collect())
    }

    pub(crate) fn get(&self, resource: &Resource) -> u64 {
        self.0.get(resource).copied().unwrap_or(0)
    }

    /// Whether this room has more of any resource than `other`.
    pub(crate) fn exceeds(&self, other: &Self) -> bool {
        self.0
            .iter()
            .any(|(resource, amount)| *amount > other.get(resource))
    }

    /// Returns what the `node` lacks to grant this room beside the `others`.
    pub(crate) fn shortages(&self, others: &[&Grant], node: &Self) -> Vec<Shortage> {
        // A pod that requests none of a resource fits even if the resource is overcommitted.
        let requests = self.0.iter().filter(|(_, requested)| **requested > 0);
        let balances = requests.map(|(resource, requested)| Shortage {
            resource: resource.clone(),
            requested: *requested,
            used: total(others, resource),
            capacity: node.get(resource),
        });
        balances.filter(|balance| balance.missing() > 0).collect()
    }
}

pub(crate) fn total(grants: &[&Grant], resource: &Resource) -> u64 {
    let amounts = grants.iter().map(|grant| grant.room.get(resource));
    amounts.fold(0, u64::saturating_add)
}

impl Shortage {
    pub(crate) fn missing(&self) -> u64 {
        let needed = self.requested.saturating_add(self.used);
        needed.saturating_sub(self.capacity)
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Node didn't have enough resource: {}, requested: {}, used: {}, capacity: {}",
            self.resource.name(),
            self.requested,
            self.used,
            self.capacity
        )
    }
}

impl Grant {
    pub(crate) fn new(pod: Arc<Pod>) -> Self {
        Self {
            room: Room::of_pod(&pod),
            pod,
            deferred: None,
        }
    }

    /// Returns the grant for a changed pod. If its new resources do not fit, the pod keeps the granted
    /// resources, and its resize is deferred.
    pub(crate) fn updated(&self, pod: Arc<Pod>, others: &[&Grant], node: &Room) -> Self {
        let granted = Allocation::of(&self.pod);
        let wanted = Self::new(pod.clone());
        if Allocation::of(&pod) == granted {
            return wanted;
        }
        // A deleted pod must not take the room for which others wait.
        if pod.metadata.deletion_timestamp.is_some() {
            return Self::new(granted.apply(pod));
        }

        match wanted.room.shortages(others, node).first() {
            None => wanted,
            Some(shortage) => self.deferring(pod, Some(shortage.to_string()), others),
        }
    }

    /// Defers a resize without judging it, for the reason that an earlier agent has reported.
    pub(crate) fn postponed(&self, pod: Arc<Pod>) -> Self {
        let reason = pending_condition(&pod).and_then(|it| it.message.clone());
        self.deferring(pod, reason, &[])
    }

    fn deferring(&self, wanted: Arc<Pod>, reason: Option<String>, others: &[&Self]) -> Self {
        let pod = Allocation::of(&self.pod).apply(wanted.clone());
        let last = others.iter().filter_map(|other| other.turn()).max();
        let resize = DeferredResize {
            wanted,
            reason,
            turn: self.turn().or(last.map(|last| last + 1)).unwrap_or(0),
        };

        Self {
            deferred: Some(resize),
            ..Self::new(pod)
        }
    }

    fn turn(&self) -> Option<u64> {
        self.deferred.as_ref().map(|resize| resize.turn)
    }

    pub(crate) fn why_deferred(&self) -> Option<String> {
        self.deferred.as_ref()?.reason.clone()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{from_value, json};

    use super::*;

    pub(crate) fn node() -> Room {
        let allocatable = Allocatable {
            cpu_milli: 2000,
            memory_bytes: 100,
            ephemeral_storage_bytes: 100,
            pods: 4,
        };
        Room::of_node(&allocatable, &[(2 << 20, 8 << 20)].into())
    }

    pub(crate) fn pod(resource: &str, amount: &str) -> Arc<Pod> {
        let resources = json!({"requests": {resource: amount}, "limits": {resource: amount}});
        let spec = json!({"containers": [{"name": "c", "resources": resources}]});
        Arc::new(from_value(json!({"spec": spec})).unwrap())
    }

    #[test]
    fn no_resource_is_overcommitted() {
        for (resource, used, fitting, excessive) in [
            ("cpu", "1500m", "500m", "501m"),
            ("memory", "500", "0", "1"),
            ("ephemeral-storage", "60", "40", "41"),
            ("hugepages-2Mi", "4Mi", "4Mi", "6Mi"),
            ("hugepages-1Gi", "0", "0", "1Gi"),
        ] {
            let other = Grant::new(pod(resource, used));
            let shortages =
                |amount| Room::of_pod(&pod(resource, amount)).shortages(&[&other], &node());

            assert!(shortages(fitting).is_empty(), "{resource}");
            assert_eq!(
                shortages(excessive)[0].resource.reason(),
                format!("OutOf{resource}")
            );
        }
    }

    #[test]
    fn the_number_of_pods_is_reported_first() {
        let grant = Grant::new(pod("cpu", "500m"));
        let shortages = grant.room.shortages(&[&grant; 4], &node());
        assert_eq!(shortages[0].resource.reason(), "OutOfpods");
    }

    #[test]
    fn deferred_resizes_are_ranked_by_growth_priority_class_and_age() {
        let granted = Room::of_pod(&pod("cpu", "1"));
        let rank = |amounts, priority: i32, second: Option<u8>| {
            let resources = json!({"requests": amounts, "limits": amounts});
            let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
            let since = second.map(|second| format!("2026-01-01T00:00:0{second}Z"));
            let pending =
                json!({"type": "PodResizePending", "status": "True", "lastTransitionTime": since});
            let pod = json!({"spec": spec, "status": {"conditions": [pending]}});
            let resize = DeferredResize {
                wanted: Arc::new(from_value(pod).unwrap()),
                reason: None,
                turn: 0,
            };
            resize.rank(&granted)
        };

        let ranks = [
            rank(json!({"cpu": "500m"}), 0, Some(5)),
            rank(json!({"cpu": "2"}), 1000, Some(4)),
            rank(json!({"cpu": "2", "memory": "1"}), 0, Some(3)),
            rank(json!({"cpu": "2"}), 0, Some(1)),
            rank(json!({"cpu": "2"}), 0, Some(2)),
            rank(json!({"cpu": "2"}), 0, None),
        ];
        assert!(ranks.is_sorted_by(|a, b| a < b), "{ranks:#?}");
    }

    #[test]
    fn resizes_of_the_same_second_keep_their_order() {
        let small = Grant::new(pod("cpu", "1"));
        let defer =
            |grant: &Grant, other: &Grant| grant.updated(pod("cpu", "2"), &[other], &node());
        let rank = |grant: &Grant| grant.deferred.as_ref().unwrap().rank(&grant.room);

        let first = defer(&small, &small);
        let second = defer(&small, &first);
        let first_again = defer(&first, &second);

        assert!(rank(&first_again) < rank(&second));
    }

    #[test]
    fn a_resize_waits_for_room() {
        let small = Grant::new(pod("cpu", "1"));
        let large = pod("cpu", "1500m");

        let waiting = small.updated(large.clone(), &[&small], &node());
        assert_eq!(waiting.pod, small.pod);
        assert_eq!(waiting.room.get(&Resource::Cpu), 1000);
        assert_eq!(
            waiting.why_deferred().unwrap(),
            "Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000"
        );

        let grown = waiting.updated(large, &[], &node());
        assert_eq!(grown.room.get(&Resource::Cpu), 1500);
        assert_eq!(grown.why_deferred(), None);
    }
}
