//! The quality-of-service class of a pod, derived from its requests and limits of CPU and memory.

use kontiki_rules::quantity::Quantity;
use kontiki_rules::resources::{Demand, QosClass};
use serde_json::Value;

use crate::catalog::json_fields;

#[must_use]
pub(crate) fn class(spec: &Value) -> &'static str {
    let containers = ["/containers", "/initContainers"]
        .into_iter()
        .flat_map(|list| json_fields::items(spec, list));
    QosClass::of(demand(spec), containers.map(demand)).name()
}

fn demand(owner: &Value) -> Demand<i128> {
    let amount = |list: &str, name: &str| {
        Some(
            Quantity::from_json(&owner["resources"][list][name])
                .ok()?
                .nanos,
        )
        .filter(|nanos| *nanos > 0)
    };
    ["cpu", "memory"].map(|name| (amount("requests", name), amount("limits", name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::testing::object;

    #[test]
    fn the_class_follows_requests_and_limits() {
        let table = [
            ("{containers: [{name: a}]}", "BestEffort"),
            (
                "{containers: [{resources: {requests: {cpu: 0}}}]}",
                "BestEffort",
            ),
            (
                "{containers: [{resources: {requests: {cpu: 1}}}]}",
                "Burstable",
            ),
            (
                "{containers: [{resources: {limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 1000m, memory: 1Gi}}}]}",
                "Guaranteed",
            ),
            (
                "{containers: [{resources: {limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 1, memory: 1Gi}}}, {}]}",
                "Burstable",
            ),
        ];
        for (spec, expected) in table {
            assert_eq!(class(&object(spec)), expected, "{spec}");
        }
    }
}
