//! The resources that pods request and nodes have.
//!
//! CPU is measured in millicores, all else in whole units. A pod's request is its peak demand: all
//! containers together, or an init container together with the sidecars started before it, plus the
//! pod's overhead. Requests of the pod itself replace those of its containers.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_rules::quantity;
use kontiki_rules::resources::peak;

/// Assumed requests for scoring, so that pods without requests are spread as well.
const ASSUMED_CPU_MILLI: i64 = 100;
const ASSUMED_MEMORY: i64 = 200 << 20;

/// Resources with a fixed place in [`Resources`].
const STANDARD: [&str; 4] = ["cpu", "memory", "pods", "ephemeral-storage"];

/// Amounts by resource name. Those of all nodes are read for each pod, so the standard ones need no
/// search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    standard: [i64; STANDARD.len()],
    others: BTreeMap<String, i64>,
}

impl Resources {
    /// The amount of a resource, 0 by default.
    #[inline]
    pub fn get(&self, name: &str) -> i64 {
        match STANDARD.iter().position(|standard| *standard == name) {
            Some(position) => self.standard[position],
            None => self.others.get(name).copied().unwrap_or(0),
        }
    }

    /// All resources with a non-zero amount.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i64)> {
        let others = self
            .others
            .iter()
            .map(|(name, amount)| (name.as_str(), *amount));
        STANDARD
            .into_iter()
            .zip(self.standard)
            .chain(others)
            .filter(|(_, amount)| *amount != 0)
    }

    pub fn add(&mut self, other: &Self) {
        self.combine(other, i64::saturating_add);
    }

    pub fn subtract(&mut self, other: &Self) {
        self.combine(other, i64::saturating_sub);
    }

    pub(crate) fn is_saturated(&self) -> bool {
        self.iter().any(|(_, amount)| amount == i64::MAX)
    }

    fn combine(&mut self, other: &Self, operation: fn(i64, i64) -> i64) {
        for (mine, theirs) in self.standard.iter_mut().zip(other.standard) {
            *mine = operation(*mine, theirs);
        }
        for (name, amount) in &other.others {
            let mine = self.others.entry(name.clone()).or_insert(0);
            *mine = operation(*mine, *amount);
        }
    }
}

/// The resources of a container, where an absent one is not the same as none.
#[derive(Clone, Debug, Default)]
struct Quantities(BTreeMap<String, i64>);

impl Quantities {
    fn parse(quantities: Option<&BTreeMap<String, Quantity>>) -> Self {
        let amount =
            |(name, quantity): (&String, &Quantity)| Some((name.clone(), parse(name, quantity)?));
        Self(
            quantities
                .into_iter()
                .flatten()
                .filter_map(amount)
                .collect(),
        )
    }

    fn add(&mut self, other: &Self) {
        for (name, amount) in &other.0 {
            let sum = self.0.entry(name.clone()).or_insert(0);
            *sum = sum.saturating_add(*amount);
        }
    }

    fn raise_to(&mut self, other: &Self) {
        for (name, amount) in &other.0 {
            let most = self.0.entry(name.clone()).or_insert(0);
            *most = (*most).max(*amount);
        }
    }
}

impl From<Quantities> for Resources {
    fn from(mut quantities: Quantities) -> Self {
        let standard = STANDARD.map(|name| quantities.0.remove(name).unwrap_or(0));
        Self {
            standard,
            others: quantities.0,
        }
    }
}

fn parse(resource: &str, quantity: &Quantity) -> Option<i64> {
    let quantity = quantity::Quantity::parse(&quantity.0).ok()?;
    Some(if resource == "cpu" {
        quantity.millis()
    } else {
        quantity.units()
    })
}

/// The total request of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub amounts: Resources,
    /// This is like `amounts`, with assumed values for containers without requests.
    pub for_scoring: Resources,
}

impl Request {
    pub fn of(pod: &Pod) -> Self {
        let present = present(pod);
        let request = |container: &Container| {
            container_request(container, present.get(container.name.as_str()))
        };
        Self {
            amounts: sum(pod, request),
            for_scoring: sum(pod, |container| scored(request(container))),
        }
    }
}

fn sum(pod: &Pod, request: impl Fn(&Container) -> Quantities) -> Resources {
    let Some(spec) = &pod.spec else {
        return Resources::default();
    };

    let inits = spec
        .init_containers
        .iter()
        .flatten()
        .map(|init| (init.restart_policy.as_deref(), request(init)));
    let mut total = peak(
        spec.containers.iter().map(&request),
        inits,
        Quantities::add,
        Quantities::raise_to,
    );

    // `extend` overwrites: the pod's own requests replace those of its containers.
    total.0.extend(own_request(pod).0);
    total.add(&Quantities::parse(spec.overhead.as_ref()));
    total.into()
}

/// What the pod itself has or is to get, whichever is more.
fn own_request(pod: &Pod) -> Quantities {
    let mut wanted = Quantities::parse(
        pod.spec
            .as_ref()
            .and_then(|spec| spec.resources.as_ref()?.requests.as_ref()),
    );

    if let Some(status) = &pod.status
        && !wanted.0.is_empty()
    {
        let mut has = Quantities::parse(
            status
                .resources
                .as_ref()
                .and_then(|resources| resources.requests.as_ref()),
        );
        has.raise_to(&Quantities::parse(status.allocated_resources.as_ref()));
        has.0.retain(|name, _| wanted.0.contains_key(name));
        wanted.raise_to(&has);
    }
    wanted
}

/// What the containers of a running pod have, by name. During a resize, it differs from what they
/// are to get.
fn present(pod: &Pod) -> HashMap<&str, Quantities> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let statuses = lists
        .flatten()
        .flatten()
        .filter(|status| status.resources.is_some());
    let has = |status: &'_ ContainerStatus| {
        let mut has = Quantities::parse(
            status
                .resources
                .as_ref()
                .and_then(|resources| resources.requests.as_ref()),
        );
        has.raise_to(&Quantities::parse(status.allocated_resources.as_ref()));
        has
    };

    statuses
        .map(|status| (status.name.as_str(), has(status)))
        .collect()
}

/// What the container has or is to get, whichever is more.
fn container_request(container: &Container, present: Option<&Quantities>) -> Quantities {
    let resources = container.resources.as_ref();
    let mut request = Quantities::parse(resources.and_then(|r| r.requests.as_ref()));
    // Admission sets missing requests too, but not for objects written by other means.
    for (name, limit) in Quantities::parse(resources.and_then(|r| r.limits.as_ref())).0 {
        request.0.entry(name).or_insert(limit);
    }
    if let Some(present) = present {
        request.raise_to(present);
    }
    request
}

fn scored(mut request: Quantities) -> Quantities {
    request.0.entry("cpu".into()).or_insert(ASSUMED_CPU_MILLI);
    request.0.entry("memory".into()).or_insert(ASSUMED_MEMORY);
    request
}

/// The node's allocatable resources.
pub(crate) fn allocatable(node: &Node) -> Resources {
    let status = node.status.as_ref();
    Quantities::parse(status.and_then(|s| s.allocatable.as_ref().or(s.capacity.as_ref()))).into()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn asked(spec: Value) -> Vec<(String, i64)> {
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        Request::of(&pod)
            .amounts
            .iter()
            .map(|(n, a)| (n.to_owned(), a))
            .collect()
    }

    fn cpu(amount: &str) -> Value {
        json!({"name": "c", "resources": {"requests": {"cpu": amount}}})
    }

    #[test]
    fn requests_of_containers_add_up() {
        assert_eq!(
            asked(json!({"containers": [cpu("100m"), cpu("1")]})),
            [("cpu".into(), 1100)]
        );
    }

    #[test]
    fn the_largest_init_container_determines_the_request() {
        let spec = json!({"containers": [cpu("1")], "initContainers": [cpu("3"), cpu("2")], "overhead": {"cpu": "250m"}});
        assert_eq!(asked(spec), [("cpu".into(), 3250)]);
    }

    #[test]
    fn a_sidecar_adds_to_later_init_containers_and_to_containers() {
        let mut sidecar = cpu("1");
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({"containers": [cpu("1")], "initContainers": [sidecar, cpu("3")]});
        assert_eq!(asked(spec), [("cpu".into(), 4000)]);
    }

    #[test]
    fn a_resize_counts_with_the_larger_amount() {
        for (wanted, present, allocated, expected) in [
            ("1", "2", "1", 2000),
            ("3", "1", "2", 3000),
            ("1", "1", "2", 2000),
        ] {
            let status = json!({"name": "c", "ready": true, "restartCount": 0, "image": "i", "imageID": "",
                "resources": {"requests": {"cpu": present}}, "allocatedResources": {"cpu": allocated}});
            let pod = json!({"spec": {"containers": [cpu(wanted)]}, "status": {"containerStatuses": [status]}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(
                Request::of(&pod).amounts.get("cpu"),
                expected,
                "{wanted} {present} {allocated}"
            );

            let status = json!({"resources": {"requests": {"cpu": present}}, "allocatedResources": {"cpu": allocated}});
            let pod = json!({"spec": {"containers": [], "resources": {"requests": {"cpu": wanted}}}, "status": status});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(
                Request::of(&pod).amounts.get("cpu"),
                expected,
                "the pod's own {wanted} {present} {allocated}"
            );
        }
    }

    #[test]
    fn a_request_defaults_to_the_limit_and_is_never_zero_for_scoring() {
        let spec =
            json!({"containers": [{"name": "c", "resources": {"limits": {"memory": "1Mi"}}}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let request = Request::of(&pod);
        assert_eq!(request.amounts.get("memory"), 1 << 20);
        assert_eq!(request.amounts.get("cpu"), 0);
        assert_eq!(request.for_scoring.get("cpu"), ASSUMED_CPU_MILLI);
    }
}
