//! Requests and limits of whole pods, by which LimitRanges and quotas judge.

use std::collections::{BTreeMap, HashMap};

use kontiki_rules::keywords::{Keyword, PodConditionReason, PodConditionType};
use kontiki_rules::quantity::Quantity;
use kontiki_rules::resources;
use kontiki_schema::typed::{Entries, core_v1};
use serde_json::Value;

/// Amounts by resource name.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// One of the two lists of a container's or a pod's `resources`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    Requests,
    Limits,
}

impl Requirement {
    fn of(self, resources: core_v1::ResourceRequirements<'_>) -> Amounts {
        amounts(match self {
            Self::Requests => resources.requests(),
            Self::Limits => resources.limits(),
        })
    }
}

/// A list such as `{cpu: 500m}`. Malformed amounts are left out; validation rejects them.
pub(crate) fn amounts(list: Entries<'_, &Value>) -> Amounts {
    list.iter()
        .filter_map(|(name, value)| Some((name.to_owned(), Quantity::from_json(value).ok()?)))
        .collect()
}

/// The `requests` or `limits` of a pod: what its containers need at the same time, or what the pod
/// itself declares.
pub(crate) fn of_pod(spec: core_v1::PodSpec<'_>, list: Requirement) -> Amounts {
    total(spec, list, |container| list.of(container.resources()))
}

/// Like [`of_pod`], for a pod that may be running. During a resize, the pod and each container
/// count with what they have or are to get, whichever is more.
pub(crate) fn of_running_pod(pod: core_v1::Pod<'_>, list: Requirement) -> Amounts {
    let mut present: HashMap<&str, Amounts> = HashMap::new();
    for statuses in [
        pod.status().container_statuses(),
        pod.status().init_container_statuses(),
    ] {
        for status in statuses
            .iter()
            .filter(|status| status.resources().is_present())
        {
            let mut has = list.of(status.resources());
            if list == Requirement::Requests {
                raise(&mut has, &amounts(status.allocated_resources()));
            }
            present.insert(status.name(), has);
        }
    }

    // The node never grants such a resize.
    let is_infeasible = pod.status().conditions().iter().any(|condition| {
        PodConditionType::PodResizePending.is(condition.type_())
            && PodConditionReason::Infeasible.is(condition.reason())
    });
    let mut sum = total(pod.spec(), list, |container| {
        let wanted = list.of(container.resources());
        match present.get(container.name()) {
            Some(has) if is_infeasible => has.clone(),
            Some(has) => {
                let mut most = wanted;
                raise(&mut most, has);
                most
            }
            None => wanted,
        }
    });

    // The same for what the pod declares as a whole.
    let mut has = list.of(pod.status().resources());
    if list == Requirement::Requests {
        raise(&mut has, &amounts(pod.status().allocated_resources()));
    }
    let declared = list.of(pod.spec().resources());
    has.retain(|name, _| declared.contains_key(name));
    raise(&mut sum, &has);

    // The runtime's overhead does not limit what is unlimited.
    let mut overhead = amounts(pod.spec().overhead());
    if list == Requirement::Limits {
        overhead.retain(|name, _| sum.get(name).is_some_and(|limit| limit.nanos > 0));
    }
    add(&mut sum, &overhead);
    sum
}

/// The `requests` or `limits` of the containers that run at the same time, whatever the pod itself
/// declares.
pub(crate) fn of_containers(spec: core_v1::PodSpec<'_>, list: Requirement) -> Amounts {
    peak(spec, |container| list.of(container.resources()))
}

fn total(
    spec: core_v1::PodSpec<'_>,
    list: Requirement,
    of_container: impl Fn(core_v1::Container<'_>) -> Amounts,
) -> Amounts {
    let declared = list.of(spec.resources()).into_iter().filter(|(name, _)| {
        matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-")
    });
    let mut sum = peak(spec, of_container);
    sum.extend(declared);
    sum
}

fn peak(
    spec: core_v1::PodSpec<'_>,
    of_container: impl Fn(core_v1::Container<'_>) -> Amounts,
) -> Amounts {
    let inits = spec
        .init_containers()
        .iter()
        .map(|init| (init.restart_policy(), of_container(init)));
    resources::peak(
        spec.containers().iter().map(&of_container),
        inits,
        add,
        raise,
    )
}

pub(crate) fn add(sum: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let total = sum.entry(name.clone()).or_insert(Quantity {
            nanos: 0,
            format: amount.format,
        });
        if total.nanos == 0 {
            total.format = amount.format;
        }
        total.nanos = total.nanos.saturating_add(amount.nanos);
    }
}

fn raise(highest: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if highest
            .get(name)
            .is_none_or(|present| present.nanos < amount.nanos)
        {
            highest.insert(name.clone(), *amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::testing::object;

    #[test]
    fn init_containers_count_if_they_need_more() {
        let container =
            |cpu: &str, more: &str| format!("{{resources: {{requests: {{cpu: {cpu}}}}}{more}}}");
        let spec = format!(
            "{{containers: [{}, {}], initContainers: [{}, {}]}}",
            container("100m", ""),
            container("200m", ""),
            container("50m", ", restartPolicy: Always"),
            container("1", "")
        );
        assert_eq!(
            of_pod(core_v1::PodSpec::of(&object(&spec)), Requirement::Requests)["cpu"].to_string(),
            "1050m"
        );

        let declared = spec.replacen('{', "{resources: {requests: {cpu: 2}}, ", 1);
        assert_eq!(
            of_pod(
                core_v1::PodSpec::of(&object(&declared)),
                Requirement::Requests
            )["cpu"]
                .to_string(),
            "2"
        );
        assert!(of_pod(core_v1::PodSpec::of(&object(&spec)), Requirement::Limits).is_empty());
    }

    #[test]
    fn a_resize_counts_with_the_larger_amount() {
        let cpu = |wanted: &str, actual: &str, allocated: &str, reason: &str| {
            let pod = format!(
                "{{spec: {{containers: [{{name: a, resources: {{requests: {{cpu: {wanted}}}}}}}]}}, status: {{
                   conditions: [{{type: PodResizePending, reason: {reason}}}], containerStatuses: [{{name: a,
                   resources: {{requests: {{cpu: {actual}}}}}, allocatedResources: {{cpu: {allocated}}}}}]}}}}"
            );
            of_running_pod(core_v1::Pod::of(&object(&pod)), Requirement::Requests)["cpu"]
                .to_string()
        };
        assert_eq!(cpu("3", "1", "2", "Deferred"), "3");
        assert_eq!(cpu("1", "1", "2", "Deferred"), "2");
        assert_eq!(cpu("1", "2", "1", "Deferred"), "2");
        assert_eq!(cpu("3", "1", "2", "Infeasible"), "2");

        let shrinking =
            "{spec: {resources: {requests: {cpu: 1}}}, status: {resources: {requests: {cpu: 2}}}}";
        assert_eq!(
            of_running_pod(core_v1::Pod::of(&object(shrinking)), Requirement::Requests)["cpu"]
                .to_string(),
            "2"
        );
    }
}
