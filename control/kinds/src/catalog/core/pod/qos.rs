//! The quality-of-service class of a pod, derived from its requests and limits of CPU and memory.

use kontiki_rules::quantity::Quantity;
use kontiki_rules::resources::{Demand, QosClass};
use kontiki_schema::typed::core_v1;

pub(crate) fn class(spec: core_v1::PodSpec<'_>) -> QosClass {
    let containers = spec.containers().iter().chain(spec.init_containers());
    QosClass::of(
        demand(spec.resources()),
        containers.map(|container| demand(container.resources())),
    )
}

fn demand(resources: core_v1::ResourceRequirements<'_>) -> Demand<i128> {
    let amount = |value| Some(Quantity::from_json(value).ok()?.nanos).filter(|nanos| *nanos > 0);
    ["cpu", "memory"].map(|name| {
        (
            amount(resources.requests().at(name)),
            amount(resources.limits().at(name)),
        )
    })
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
            assert_eq!(
                class(core_v1::PodSpec::of(&object(spec))).name(),
                expected,
                "{spec}"
            );
        }
    }
}
