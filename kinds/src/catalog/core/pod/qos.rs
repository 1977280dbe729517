//! The quality-of-service class of a pod, derived from its requests and limits of CPU and memory.

use std::collections::BTreeMap;

use kontiki_rules::quantity::Quantity;
use serde_json::Value;

use crate::catalog::json_fields;

/// `Guaranteed` if all containers have limits for both and requests equal to them, `BestEffort` if there are neither
/// requests nor limits, otherwise `Burstable`. A pod with resources of its own counts as a single container.
#[must_use]
pub fn class(spec: &Value) -> &'static str {
    let mut requests = BTreeMap::new();
    let mut limits = BTreeMap::new();
    let mut all_limited = true;
    let containers = ["/containers", "/initContainers"].map(|list| json_fields::items(spec, list));
    let has_own =
        ["/resources/requests", "/resources/limits"].iter().any(|list| add(&mut BTreeMap::new(), spec, list) > 0);
    let counted = if has_own { [std::slice::from_ref(spec), &[]] } else { containers };
    for container in counted.into_iter().flatten() {
        add(&mut requests, container, "/resources/requests");
        all_limited &= add(&mut limits, container, "/resources/limits") == 2;
    }
    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if all_limited && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Adds the container's non-zero quantities to `sums` and returns their number.
fn add(sums: &mut BTreeMap<&'static str, i128>, container: &Value, pointer: &str) -> usize {
    let mut count = 0;
    for name in ["cpu", "memory"] {
        let amount = container.pointer(pointer).and_then(|list| list.get(name)).map(Quantity::from_json);
        if let Some(Ok(quantity)) = amount
            && quantity.nanos > 0
        {
            *sums.entry(name).or_default() += quantity.nanos;
            count += 1;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::testing::object;

    #[test]
    fn the_class_follows_requests_and_limits() {
        let table = [
            ("{containers: [{name: a}]}", "BestEffort"),
            ("{containers: [{resources: {requests: {cpu: 0}}}]}", "BestEffort"),
            ("{containers: [{resources: {requests: {cpu: 1}}}]}", "Burstable"),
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
