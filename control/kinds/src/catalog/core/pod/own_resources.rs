//! Defaults of `spec.resources`, the requests and limits of a whole pod.
//!
//! They are derived from the containers, so they are set after admission has completed those, and
//! again at a resize.

use std::collections::BTreeMap;

use kontiki_schema::typed::{Setter, core_v1};
use serde_json::Value;

use crate::catalog::pod_resources::{Amounts, Requirement, amounts, of_containers};

/// A missing request is that of the containers, or else the limit. A missing limit is that of the
/// containers, if all have one, and at least the request.
pub(super) fn complete(spec: &mut Value) {
    let given = core_v1::PodSpec::of(spec);
    let mut requests = amounts(given.resources().requests());
    let mut limits = amounts(given.resources().limits());
    if requests.is_empty() && limits.is_empty() {
        return;
    }

    let requested = of_containers(given, Requirement::Requests);
    let limited = of_containers(given, Requirement::Limits);
    for name in ["cpu", "memory"] {
        let Some(request) = requests
            .get(name)
            .or(requested.get(name))
            .or(limits.get(name))
            .copied()
        else {
            continue;
        };
        requests.insert(name.to_owned(), request);

        let mut containers = given.init_containers().iter().chain(given.containers());
        let are_all_limited =
            containers.all(|container| !container.resources().limits().at(name).is_null());
        if are_all_limited && let Some(sum) = limited.get(name) {
            let limit = if request.nanos > sum.nanos {
                request
            } else {
                *sum
            };
            limits.entry(name.to_owned()).or_insert(limit);
        }
    }

    // Huge pages are never overcommitted.
    for (name, limit) in &limits {
        requests.entry(name.clone()).or_insert(*limit);
    }

    let mut spec = core_v1::PodSpec::edit(spec);
    add_missing(spec.resources().requests(), &requests);
    add_missing(spec.resources().limits(), &limits);
}

fn add_missing(list: Setter<'_, BTreeMap<String, Value>>, wanted: &Amounts) {
    if wanted.is_empty() {
        return;
    }

    let mut list = list.create();
    for (name, amount) in wanted {
        list.entry(name).set_default(amount.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::testing::object;

    #[test]
    fn missing_amounts_come_from_the_containers() {
        let limited =
            "{resources: {requests: {cpu: 100m, memory: 1Mi}, limits: {cpu: 200m, memory: 2Mi}}}";
        let table = [
            ("{}", limited, "{}"),
            (
                "{limits: {cpu: '1'}}",
                "{}",
                "{limits: {cpu: '1'}, requests: {cpu: 100m, memory: 1Mi}}",
            ),
            (
                "{requests: {cpu: '1'}}",
                limited,
                "{requests: {cpu: '1', memory: 2Mi}, limits: {cpu: '1', memory: 4Mi}}",
            ),
        ];
        for (own, second, expected) in table {
            let mut spec = object(&format!(
                "{{resources: {own}, containers: [{limited}, {second}]}}"
            ));
            complete(&mut spec);
            assert_eq!(spec["resources"], object(expected), "{own}");
        }
        let mut spec = object("{resources: {limits: {memory: 1Gi}}, containers: [{}]}");
        complete(&mut spec);

        assert_eq!(spec["resources"]["requests"], object("{memory: 1Gi}"));
    }
}
