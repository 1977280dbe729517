//! PodResizeValidator: rejects a resize that the pod's node can never grant.

use std::collections::BTreeMap;

use kontiki_rules::keywords::Keyword;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, meta_v1};
use serde_json::{Value, json};

use super::{Attributes, Plugin, View};
use crate::catalog::core::pod::types::OperatingSystem;
use crate::catalog::json_fields::same;
use crate::catalog::pod_resources::{Requirement, add, amounts, of_pod};

#[derive(Debug)]
pub struct PodResizeValidator;

impl Plugin for PodResizeValidator {
    fn name(&self) -> &'static str {
        "PodResizeValidator"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "nodes")]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        pod: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let pod = core_v1::Pod::of(pod);
        let node_name = pod.spec().node_name();
        let is_unchanged = write
            .old
            .is_some_and(|old| same(core_v1::Pod::of(old).spec().json(), pod.spec().json()));
        if !write.resizes_pod() || node_name.is_empty() || is_unchanged {
            return Ok(());
        }

        let Some(node) = view.get("", "nodes", None, node_name) else {
            return Err(write.forbidden(&format!("node {node_name:?} not found")));
        };
        let node = core_v1::Node::of(&node);

        let os = node
            .metadata()
            .labels()
            .get("kubernetes.io/os")
            .unwrap_or_default();
        if !os.is_empty() && !OperatingSystem::Linux.is(os) {
            let why = format!(
                "pod resize is only supported on linux nodes, node {node_name:?} is {os:?}"
            );
            return Err(with_cause(write.forbidden(&why), "UnsupportedPlatform"));
        }

        // A pod may be larger than what is left of its node, and still change its limits.
        let before = write.old.map(|old| requests(core_v1::Pod::of(old).spec()));
        if before == Some(requests(pod.spec())) {
            return Ok(());
        }

        let mut requested = of_pod(pod.spec(), Requirement::Requests);
        add(&mut requested, &amounts(pod.spec().overhead()));
        let allocatable = amounts(node.status().allocatable());
        let exceeded = |name: &str, unit: fn(Quantity) -> i64| {
            let requested = unit(*requested.get(name)?);
            let allocatable = allocatable.get(name).copied().map_or(0, unit);
            (requested > allocatable)
                .then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
        };
        let exceeded = [
            exceeded("cpu", Quantity::millis),
            exceeded("memory", Quantity::units),
        ];
        let exceeded: Vec<String> = exceeded.into_iter().flatten().collect();
        if exceeded.is_empty() {
            return Ok(());
        }

        let why = format!(
            "node didn't have enough allocatable resources: {}",
            exceeded.join("; ")
        );
        Err(with_cause(write.forbidden(&why), "NodeCapacity"))
    }
}

/// The requests of each container, and of the pod itself.
fn requests(spec: core_v1::PodSpec<'_>) -> Vec<BTreeMap<String, i128>> {
    let nanos = |resources: core_v1::ResourceRequirements<'_>| {
        let requests = amounts(resources.requests()).into_iter();
        requests.map(|(name, it)| (name, it.nanos)).collect()
    };

    let containers = spec.init_containers().iter().chain(spec.containers());
    let all = containers.map(|container| container.resources());
    all.chain([spec.resources()]).map(nanos).collect()
}

fn with_cause(mut error: ApiError, reason: &str) -> ApiError {
    if let Some(details) = &mut error.details {
        meta_v1::StatusDetails::edit(details)
            .causes()
            .set_items([json!({"reason": reason})]);
    }
    error
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::PodResizeValidator;
    use crate::admission::test_cluster::{Cluster, resized};

    #[test]
    fn a_node_must_be_able_to_grant_the_resize() {
        let cluster = Cluster::with(
            "nodes",
            "{metadata: {name: one}, status: {allocatable: {cpu: 2, memory: 1Gi}}}",
        );
        let pod = |node: &str, cpu: &str| {
            format!(
                "{{metadata: {{name: p}}, spec: {{nodeName: {node}, containers: [{{name: a, resources: {{requests: {{cpu: {cpu}}}}}}}]}}}}"
            )
        };
        let resize = |node: &str, cpu: &str| {
            resized(
                &PodResizeValidator,
                &cluster,
                &pod(node, "1"),
                &pod(node, cpu),
            )
        };

        assert!(resize("one", "2").starts_with("metadata:"));
        assert!(resize("''", "3").starts_with("metadata:"));
        assert!(resize("gone", "1").starts_with("metadata:"));
        expect![[r#"403 pods "p" is forbidden: node didn't have enough allocatable resources: cpu, requested: 2001, allocatable: 2000"#]].assert_eq(&resize("one", "2001m"));
        expect![[r#"403 pods "p" is forbidden: node "gone" not found"#]]
            .assert_eq(&resize("gone", "2"));
    }

    #[test]
    fn a_resize_of_limits_is_not_compared_with_the_node() {
        let node = "{metadata: {name: one}, status: {allocatable: {cpu: 1}}}";
        let pod = |limit: u32| {
            format!(
                "spec: {{nodeName: one, containers: [{{name: a,
                  resources: {{requests: {{cpu: 2}}, limits: {{cpu: {limit}}}}}}}]}}"
            )
        };

        let answer = resized(
            &PodResizeValidator,
            &Cluster::with("nodes", node),
            &pod(2),
            &pod(3),
        );
        assert!(answer.starts_with("spec:"), "{answer}");
    }
}
