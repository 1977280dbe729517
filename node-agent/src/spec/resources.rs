//! Translates resource requests and limits into QoS class, cgroup limits and OOM score.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, EmptyDirVolumeSource, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_rules::containers::is_sidecar;
use kontiki_rules::resources::peak;

use super::quantity;
use crate::runtime::plan::{CgroupLimits, QosClass};

/// The node's resources for pods. The downward API returns them for unset limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Allocatable {
    pub cpu_milli: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
    pub pods: i64,
}

/// Requests and limits of one container in thousandths of a core and bytes. `None` is unset or 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub cpu_request_milli: Option<u64>,
    pub cpu_limit_milli: Option<u64>,
    pub memory_request_bytes: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
}

impl Amounts {
    /// A container without limits gets those of its pod, so that it finds them in its cgroup.
    pub fn of_container(spec: &PodSpec, container: &Container) -> Self {
        Self::of(container.resources.as_ref()).within(&Self::of(spec.resources.as_ref()))
    }

    /// Returns the amounts with the pod's limits in place of missing ones.
    pub(crate) fn within(self, pod: &Self) -> Self {
        Self {
            cpu_limit_milli: self.cpu_limit_milli.or(pod.cpu_limit_milli),
            memory_limit_bytes: self.memory_limit_bytes.or(pod.memory_limit_bytes),
            ..self
        }
    }

    pub fn of(resources: Option<&ResourceRequirements>) -> Self {
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        let read = |map: Option<&BTreeMap<String, Quantity>>, name: &str| {
            let text = &map?.get(name)?.0;
            let value = if name == "cpu" {
                quantity::milli(text)
            } else {
                quantity::units(text)
            };
            value.and_then(|value| u64::try_from(value).ok())
        };

        let limit = |name| read(limits, name).filter(|value| *value > 0);
        // A missing request defaults to the limit; an explicit 0 does not.
        let request = |name| {
            read(requests, name)
                .or(limit(name))
                .filter(|value| *value > 0)
        };

        Self {
            cpu_request_milli: request("cpu"),
            cpu_limit_milli: limit("cpu"),
            memory_request_bytes: request("memory"),
            memory_limit_bytes: limit("memory"),
        }
    }
}

fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers
        .iter()
        .flatten()
        .chain(&spec.containers)
}

pub fn qos_class(spec: &PodSpec) -> QosClass {
    let demand = |resources: &Option<ResourceRequirements>| {
        let own = Amounts::of(resources.as_ref());
        [
            (own.cpu_request_milli, own.cpu_limit_milli),
            (own.memory_request_bytes, own.memory_limit_bytes),
        ]
    };
    QosClass::of(
        demand(&spec.resources),
        all_containers(spec).map(|container| demand(&container.resources)),
    )
}

pub fn container_limits(amounts: &Amounts) -> CgroupLimits {
    CgroupLimits {
        memory_bytes: amounts.memory_limit_bytes,
        cpu_shares: Some(CgroupLimits::shares_from_milli_cpu(
            amounts.cpu_request_milli.unwrap_or(0),
        )),
        cpu_quota_us: amounts
            .cpu_limit_milli
            .map(CgroupLimits::quota_from_milli_cpu),
        pids: None,
    }
}

/// Limits of the pod's cgroup. As upstream, overhead gives a BestEffort pod no CPU shares.
pub fn pod_limits(spec: &PodSpec) -> CgroupLimits {
    match qos_class(spec) {
        QosClass::BestEffort => container_limits(&Amounts::default()),
        QosClass::Guaranteed | QosClass::Burstable => container_limits(&pod_amounts(spec)),
    }
}

/// The pod's total: the sum of its main containers or the largest init container, whichever is
/// more, and sidecars and `spec.overhead` in either case. A limit is `None` if any container has
/// none, since the pod's cgroup would limit that container too. `spec.resources` replaces the sum.
pub fn pod_amounts(spec: &PodSpec) -> Amounts {
    let overhead = Amounts::of(Some(&ResourceRequirements {
        requests: spec.overhead.clone(),
        ..Default::default()
    }));
    with_overhead(spec, &overhead)
}

/// The pod's total as its status shows it. It has no overhead, since it is compared with
/// `spec.resources`.
pub(crate) fn reported_total(spec: &PodSpec) -> ResourceRequirements {
    let list = |own: Option<&BTreeMap<String, Quantity>>,
                cpu_milli: Option<u64>,
                memory_bytes: Option<u64>| {
        let cores = |milli: u64| {
            if milli.is_multiple_of(1000) {
                (milli / 1000).to_string()
            } else {
                format!("{milli}m")
            }
        };
        let sums = [
            ("cpu", cpu_milli.map(cores)),
            ("memory", memory_bytes.map(quantity::binary)),
        ];
        let amount = |(name, sum): (&str, Option<String>)| {
            let own = own.and_then(|own| own.get(name)).cloned();
            Some((name.to_owned(), own.or(sum.map(Quantity))?))
        };
        Some(
            sums.into_iter()
                .filter_map(amount)
                .collect::<BTreeMap<_, _>>(),
        )
        .filter(|list| !list.is_empty())
    };

    let own = spec.resources.as_ref();
    let sum = with_overhead(spec, &Amounts::default());
    ResourceRequirements {
        requests: list(
            own.and_then(|own| own.requests.as_ref()),
            sum.cpu_request_milli,
            sum.memory_request_bytes,
        ),
        limits: list(
            own.and_then(|own| own.limits.as_ref()),
            sum.cpu_limit_milli,
            sum.memory_limit_bytes,
        ),
        claims: None,
    }
}

fn with_overhead(spec: &PodSpec, overhead: &Amounts) -> Amounts {
    let of = |pick: fn(&Amounts) -> Option<u64>,
              overhead: Option<u64>,
              needs_all: bool|
     -> Option<u64> {
        let value = |container: &Container| pick(&Amounts::of(container.resources.as_ref()));
        let own = pick(&Amounts::of(spec.resources.as_ref()));
        // One container without a limit leaves the whole pod without one.
        if own.is_none()
            && needs_all
            && all_containers(spec).any(|container| value(container).is_none())
        {
            return None;
        }

        Some(
            own.unwrap_or_else(|| total(spec, value))
                .saturating_add(overhead.unwrap_or(0)),
        )
        .filter(|total| *total > 0)
    };

    // The overhead is a single amount per resource, which is added to both request and limit.
    Amounts {
        cpu_request_milli: of(
            |amounts| amounts.cpu_request_milli,
            overhead.cpu_request_milli,
            false,
        ),
        cpu_limit_milli: of(
            |amounts| amounts.cpu_limit_milli,
            overhead.cpu_request_milli,
            true,
        ),
        memory_request_bytes: of(
            |amounts| amounts.memory_request_bytes,
            overhead.memory_request_bytes,
            false,
        ),
        memory_limit_bytes: of(
            |amounts| amounts.memory_limit_bytes,
            overhead.memory_request_bytes,
            true,
        ),
    }
}

/// What the containers need at most at the same time.
pub(super) fn total(spec: &PodSpec, value: impl Fn(&Container) -> Option<u64>) -> u64 {
    let value = |container| value(container).unwrap_or(0);
    let inits = spec
        .init_containers
        .iter()
        .flatten()
        .map(|init| (init.restart_policy.as_deref(), value(init)));
    let add = |sum: &mut u64, more: &u64| *sum = sum.saturating_add(*more);
    peak(
        spec.containers.iter().map(value),
        inits,
        add,
        |most, other| *most = (*most).max(*other),
    )
}

/// The size of an `emptyDir` in memory: its own limit, the pod's or the node's, whichever is
/// lowest.
pub fn memory_volume_size(
    spec: &PodSpec,
    source: &EmptyDirVolumeSource,
    node: &Allocatable,
) -> Option<u64> {
    let own = source
        .size_limit
        .as_ref()
        .and_then(|size| quantity::units(&size.0));
    let limits = [own, Some(node.memory_bytes)].map(|bytes| u64::try_from(bytes?).ok());
    // To the kernel, 0 is unlimited.
    limits
        .into_iter()
        .chain([pod_limits(spec).memory_bytes])
        .flatten()
        .filter(|bytes| *bytes > 0)
        .min()
}

/// A pod's total for `ephemeral-storage`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EphemeralStorage {
    pub request_bytes: u64,
    /// Containers without a limit count as nothing, so a single limit applies to the whole pod.
    pub limit_bytes: Option<u64>,
}

pub fn ephemeral_storage(spec: &PodSpec) -> EphemeralStorage {
    let read = |amounts: Option<&BTreeMap<String, Quantity>>| {
        quantity::units(&amounts?.get("ephemeral-storage")?.0)
            .and_then(|bytes| u64::try_from(bytes).ok())
    };
    let request = |container: &Container| read(container.resources.as_ref()?.requests.as_ref());
    let limit = |container: &Container| read(container.resources.as_ref()?.limits.as_ref());

    let limit_bytes = all_containers(spec)
        .any(|container| limit(container).is_some())
        .then(|| total(spec, limit));
    EphemeralStorage {
        request_bytes: total(spec, request),
        limit_bytes,
    }
}

/// When memory runs out, the kernel kills processes with a high score first.
pub fn oom_score_adj(spec: &PodSpec, amounts: &Amounts, node_memory_bytes: u64) -> i32 {
    let is_node_critical = spec.priority_class_name.as_deref() == Some("system-node-critical");
    let class = if is_node_critical {
        QosClass::Guaranteed
    } else {
        qos_class(spec)
    };

    match class {
        QosClass::Guaranteed => -997,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let request = amounts
                .memory_request_bytes
                .unwrap_or(0)
                .saturating_add(unclaimed_memory(spec));
            let share = request
                .saturating_mul(1000)
                .checked_div(node_memory_bytes)
                .unwrap_or(0);
            // Strictly between the other two classes, and lower the more of the node it requests.
            i32::try_from(1000_u64.saturating_sub(share))
                .unwrap_or(999)
                .clamp(3, 999)
        }
    }
}

/// Each container's share of the memory that the pod requests beyond its containers.
fn unclaimed_memory(spec: &PodSpec) -> u64 {
    let Some(own) = Amounts::of(spec.resources.as_ref()).memory_request_bytes else {
        return 0;
    };
    let claimed = total(spec, memory_request);
    own.saturating_sub(claimed)
        .checked_div(all_containers(spec).count() as u64)
        .unwrap_or(0)
}

fn memory_request(container: &Container) -> Option<u64> {
    Amounts::of(container.resources.as_ref()).memory_request_bytes
}

/// A sidecar must not be killed before the containers that it serves, so it counts with the request
/// of the smallest one.
pub(crate) fn for_oom_score(spec: &PodSpec, container: &Container) -> Amounts {
    let mut amounts = Amounts::of(container.resources.as_ref());
    let is_init = spec
        .init_containers
        .iter()
        .flatten()
        .any(|init| init.name == container.name);
    if is_init && is_sidecar(container) {
        let smallest = spec.containers.iter().map(memory_request).min().flatten();
        amounts.memory_request_bytes = amounts.memory_request_bytes.max(smallest);
    }
    amounts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(containers: serde_json::Value, init: serde_json::Value) -> PodSpec {
        serde_json::from_value(json!({"containers": containers, "initContainers": init})).unwrap()
    }

    #[test]
    fn qos_classes() {
        let of = |resources: serde_json::Value| {
            qos_class(&spec(
                json!([{"name": "c", "resources": resources}]),
                json!([]),
            ))
        };
        assert_eq!(of(json!({})), QosClass::BestEffort);
        assert_eq!(of(json!({"requests": {"cpu": "1"}})), QosClass::Burstable);
        assert_eq!(
            of(json!({"limits": {"cpu": "1", "memory": "1Gi"}})),
            QosClass::Guaranteed
        );
        assert_eq!(
            of(
                json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}})
            ),
            QosClass::Burstable
        );

        let zero_requests = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "0", "memory": "0"}});
        assert_eq!(of(zero_requests), QosClass::Burstable);
        assert_eq!(of(json!({"requests": {"cpu": "0"}})), QosClass::BestEffort);
    }

    #[test]
    fn a_request_defaults_to_the_limit() {
        let amounts = Amounts::of(Some(
            &serde_json::from_value(json!({"limits": {"cpu": "250m", "memory": "64Mi"}})).unwrap(),
        ));
        let limits = container_limits(&amounts);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota_us, limits.memory_bytes),
            (Some(256), Some(25_000), Some(64 << 20))
        );
        assert_eq!(container_limits(&Amounts::default()).cpu_shares, Some(2));
    }

    #[test]
    fn a_pod_is_limited_only_when_all_its_containers_are() {
        let limited = json!({"name": "a", "resources": {"limits": {"memory": "64Mi", "cpu": "1"}}});
        let large_init =
            json!({"name": "i", "resources": {"limits": {"memory": "256Mi", "cpu": "1"}}});
        let both = pod_amounts(&spec(json!([limited, limited]), json!([large_init])));
        assert_eq!(
            (both.memory_limit_bytes, both.cpu_limit_milli),
            (Some(256 << 20), Some(2000))
        );

        let one = pod_amounts(&spec(json!([limited, {"name": "b"}]), json!([])));
        assert_eq!(
            (one.memory_limit_bytes, one.memory_request_bytes),
            (None, Some(64 << 20))
        );
    }

    #[test]
    fn overhead_is_added_to_the_pod() {
        let overhead = || serde_json::from_value(json!({"cpu": "250m", "memory": "64Mi"})).unwrap();
        let with_overhead = |resources: serde_json::Value| {
            let mut spec = spec(json!([{"name": "c", "resources": resources}]), json!([]));
            spec.overhead = overhead();
            pod_amounts(&spec)
        };
        let limited = with_overhead(
            json!({"limits": {"cpu": "1", "memory": "64Mi"}, "requests": {"cpu": "500m"}}),
        );
        let expected = Amounts {
            cpu_request_milli: Some(750),
            cpu_limit_milli: Some(1250),
            memory_request_bytes: Some(128 << 20),
            memory_limit_bytes: Some(128 << 20),
        };
        assert_eq!(limited, expected);

        let unlimited = with_overhead(json!({}));
        assert_eq!(
            (unlimited.cpu_request_milli, unlimited.cpu_limit_milli),
            (Some(250), None)
        );

        let best_effort = PodSpec {
            overhead: overhead(),
            ..spec(json!([{"name": "c"}]), json!([]))
        };
        assert_eq!(pod_limits(&best_effort).cpu_shares, Some(2));
    }

    #[test]
    fn amounts_beyond_64_bits_are_capped() {
        let huge = json!({"name": "c", "resources": {"limits": {"cpu": "8Ei", "memory": "8Ei"}}});
        let total = pod_amounts(&spec(json!([huge, huge, huge]), json!([huge])));
        assert!(total.memory_limit_bytes.unwrap() >= i64::MAX.cast_unsigned());
        assert!(container_limits(&total).cpu_quota_us.is_some());
    }

    #[test]
    fn out_of_memory_scores() {
        let half = Amounts {
            memory_request_bytes: Some(512),
            ..Amounts::default()
        };
        let with = |resources: serde_json::Value| {
            spec(json!([{"name": "c", "resources": resources}]), json!([]))
        };
        let burstable = with(json!({"requests": {"cpu": "1"}}));
        assert_eq!(oom_score_adj(&burstable, &half, 1024), 500);
        assert_eq!(oom_score_adj(&burstable, &Amounts::default(), 1024), 999);
        assert_eq!(
            oom_score_adj(
                &with(json!({"limits": {"cpu": "1", "memory": "512"}})),
                &half,
                1024
            ),
            -997
        );

        for (class, score) in [
            ("", 1000),
            ("system-cluster-critical", 1000),
            ("system-node-critical", -997),
        ] {
            let best_effort = PodSpec {
                priority_class_name: Some(class.to_owned()),
                ..with(json!({}))
            };
            assert_eq!(oom_score_adj(&best_effort, &half, 1024), score, "{class}");
        }
    }

    #[test]
    fn sidecars_and_the_pods_own_request_lower_the_out_of_memory_score() {
        let main = json!({"name": "c", "resources": {"requests": {"memory": "200"}}});
        let mut spec = spec(
            json!([main]),
            json!([{"name": "s", "restartPolicy": "Always"}]),
        );
        let of_sidecar = |spec: &PodSpec| {
            oom_score_adj(
                spec,
                &for_oom_score(spec, &spec.init_containers.as_ref().unwrap()[0]),
                1000,
            )
        };
        assert_eq!(of_sidecar(&spec), 800);

        spec.resources = serde_json::from_value(json!({"requests": {"memory": "400"}})).unwrap();
        assert_eq!(of_sidecar(&spec), 700);
    }

    #[test]
    fn a_memory_volume_has_the_lowest_limit() {
        let node = Allocatable {
            memory_bytes: 900,
            ..Allocatable::default()
        };
        for (own, of_pod, size) in [
            ("100", "500", 100),
            ("700", "500", 500),
            ("0", "500", 500),
            ("1Gi", "0", 900),
        ] {
            let spec = spec(
                json!([{"name": "c", "resources": {"limits": {"memory": of_pod}}}]),
                json!([]),
            );
            let source = serde_json::from_value(json!({"sizeLimit": own})).unwrap();
            assert_eq!(
                memory_volume_size(&spec, &source, &node),
                Some(size),
                "{own} {of_pod}"
            );
        }
    }
}
