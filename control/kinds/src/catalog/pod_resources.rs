//! Requests and limits of whole pods, by which LimitRanges and quotas judge.

use std::collections::{BTreeMap, HashMap};

use kontiki_rules::quantity::Quantity;
use kontiki_rules::resources;
use serde_json::Value;

use crate::catalog::json_fields::{entries, items, text};

/// Amounts by resource name.
pub(crate) type Amounts = BTreeMap<String, Quantity>;

/// A list such as `{cpu: 500m}`. Malformed amounts are left out; validation rejects them.
#[must_use]
pub(crate) fn amounts(list: &Value) -> Amounts {
    entries(list, "")
        .filter_map(|(name, value)| Some((name.clone(), Quantity::from_json(value).ok()?)))
        .collect()
}

/// The `requests` or `limits` of a pod: what its containers need at the same time, or what the pod
/// itself declares.
#[must_use]
pub(crate) fn of_pod(spec: &Value, list: &str) -> Amounts {
    total(spec, list, |container| {
        amounts(&container["resources"][list])
    })
}

/// Like [`of_pod`], for a pod that may be running. During a resize, the pod and each container
/// count with what they have or are to get, whichever is more.
#[must_use]
pub(crate) fn of_running_pod(pod: &Value, list: &str) -> Amounts {
    let mut present: HashMap<&str, Amounts> = HashMap::new();
    for statuses in ["/status/containerStatuses", "/status/initContainerStatuses"] {
        for status in items(pod, statuses)
            .iter()
            .filter(|status| status["resources"].is_object())
        {
            let mut has = amounts(&status["resources"][list]);
            if list == "requests" {
                raise(&mut has, &amounts(&status["allocatedResources"]));
            }
            present.insert(text(status, "/name"), has);
        }
    }
    // The node never grants such a resize.
    let is_infeasible = items(pod, "/status/conditions").iter().any(|condition| {
        condition["type"] == "PodResizePending" && condition["reason"] == "Infeasible"
    });
    let mut sum = total(&pod["spec"], list, |container| {
        let wanted = amounts(&container["resources"][list]);
        match present.get(text(container, "/name")) {
            Some(has) if is_infeasible => has.clone(),
            Some(has) => {
                let mut most = wanted;
                raise(&mut most, has);
                most
            }
            None => wanted,
        }
    });
    let mut has = amounts(&pod["status"]["resources"][list]);
    if list == "requests" {
        raise(&mut has, &amounts(&pod["status"]["allocatedResources"]));
    }
    has.retain(|name, _| !pod["spec"]["resources"][list][name].is_null());
    raise(&mut sum, &has);
    sum
}

/// The `requests` or `limits` of the containers that run at the same time, whatever the pod itself
/// declares.
#[must_use]
pub(crate) fn of_containers(spec: &Value, list: &str) -> Amounts {
    peak(spec, |container| amounts(&container["resources"][list]))
}

fn total(spec: &Value, list: &str, of_container: impl Fn(&Value) -> Amounts) -> Amounts {
    let declared = amounts(&spec["resources"][list])
        .into_iter()
        .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"));
    let mut sum = peak(spec, of_container);
    sum.extend(declared);
    sum
}

fn peak(spec: &Value, of_container: impl Fn(&Value) -> Amounts) -> Amounts {
    let inits = items(spec, "/initContainers")
        .iter()
        .map(|init| (init["restartPolicy"].as_str(), of_container(init)));
    resources::peak(
        items(spec, "/containers").iter().map(&of_container),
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
            of_pod(&object(&spec), "requests")["cpu"].to_string(),
            "1050m"
        );
        let declared = spec.replacen('{', "{resources: {requests: {cpu: 2}}, ", 1);
        assert_eq!(
            of_pod(&object(&declared), "requests")["cpu"].to_string(),
            "2"
        );
        assert!(of_pod(&object(&spec), "limits").is_empty());
    }

    #[test]
    fn a_resize_counts_with_the_larger_amount() {
        let cpu = |wanted: &str, actual: &str, allocated: &str, reason: &str| {
            let pod = format!(
                "{{spec: {{containers: [{{name: a, resources: {{requests: {{cpu: {wanted}}}}}}}]}}, status: {{
                   conditions: [{{type: PodResizePending, reason: {reason}}}], containerStatuses: [{{name: a,
                   resources: {{requests: {{cpu: {actual}}}}}, allocatedResources: {{cpu: {allocated}}}}}]}}}}"
            );
            of_running_pod(&object(&pod), "requests")["cpu"].to_string()
        };
        assert_eq!(cpu("3", "1", "2", "Deferred"), "3");
        assert_eq!(cpu("1", "1", "2", "Deferred"), "2");
        assert_eq!(cpu("1", "2", "1", "Deferred"), "2");
        assert_eq!(cpu("3", "1", "2", "Infeasible"), "2");
        let shrinking =
            "{spec: {resources: {requests: {cpu: 1}}}, status: {resources: {requests: {cpu: 2}}}}";
        assert_eq!(
            of_running_pod(&object(shrinking), "requests")["cpu"].to_string(),
            "2"
        );
    }
}
