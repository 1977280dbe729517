//! In-place resize: the subresource `resize` changes the CPU and memory of a running pod and its
//! containers.

use kontiki_rules::keywords::{Keyword, ResizeRestart};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Entries, core_v1};
use serde_json::{Value, json};

use super::types::{ContainerList, OperatingSystem, is_sidecar};
use super::{is_mirror, own_resources, qos};
use crate::catalog::json_fields::{first_set, items, items_mut, keep_field, same};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Takes from `sent` what a resize may change. Lists with other containers are taken as they are,
/// for [`validate_change`] to reject.
pub(super) fn replace(spec: &mut Value, sent: core_v1::PodSpec<'_>) {
    // Older clients do not know the field.
    if sent.resources().is_present() {
        keep_field(spec, sent.json(), "resources");
    }
    for list in ContainerList::NAMES {
        let sent_list = items(sent.json(), &format!("/{list}"));
        if names(spec, list) != names(sent.json(), list) {
            keep_field(spec, sent.json(), list);
            continue;
        }
        for (container, sent) in items_mut(spec, list).zip(sent_list) {
            keep_field(container, sent, "resources");
            keep_field(container, sent, "resizePolicy");
        }
    }
    own_resources::complete(spec);
}

fn names<'a>(spec: &'a Value, list: &str) -> Vec<&'a str> {
    items(spec, &format!("/{list}"))
        .iter()
        .map(|container| core_v1::Container::of(container).name())
        .collect()
}

pub(super) fn validate_change(new: core_v1::Pod<'_>, old: core_v1::Pod<'_>) -> Vec<FieldError> {
    if is_mirror(old.json()) {
        return vec![FieldError::forbidden("[]", "static pods cannot be resized")];
    }
    if OperatingSystem::Windows.is(old.spec().os().name()) {
        return vec![FieldError::forbidden(
            "[]",
            "windows pods cannot be resized",
        )];
    }

    let mut errors = Vec::new();
    let class = first_set(old.status().qos_class(), qos::class(old.spec()).name());
    if class != qos::class(new.spec()).name() {
        errors.push(FieldError::invalid(
            "spec",
            &json!(class),
            "Pod QOS Class may not change as a result of resizing",
        ));
    }
    if !is_supported(new, old) {
        errors.push(FieldError::forbidden(
            "spec",
            "Pod running on node without support for resize",
        ));
    }

    errors.extend(removed(
        new.spec().resources(),
        old.spec().resources(),
        "spec",
        "pod-level resource",
    ));
    if !same(&fixed_amounts(new.spec()), &fixed_amounts(old.spec())) {
        errors.push(FieldError::forbidden(
            "spec",
            "only cpu and memory resources are mutable at pod-level",
        ));
    }

    let order = order(new.spec().json(), old.spec().json());
    // The containers are paired by position below, which needs the same order.
    if !order.is_empty() {
        errors.extend(order);
        return errors;
    }

    for &list in ContainerList::ALL {
        let pairs = list.of(new.spec()).iter().zip(list.of(old.spec()));
        for (index, (new, old)) in pairs.enumerate() {
            container(
                new,
                old,
                list,
                &format!("spec.{}[{index}]", list.name()),
                &mut errors,
            );
        }
    }
    errors
}

/// An agent that can resize a container, or a whole pod, reports its present resources.
fn is_supported(new: core_v1::Pod<'_>, old: core_v1::Pod<'_>) -> bool {
    let mut statuses = old.status().container_statuses().iter();
    let Some(running) = statuses.find(|status| status.state().running().is_present()) else {
        return true;
    };
    let is_pod_resized = !same(new.spec().resources().json(), old.spec().resources().json());
    running.resources().is_present() && (!is_pod_resized || old.status().resources().is_present())
}

/// Containers cannot be added, removed, renamed or reordered.
fn order(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in ContainerList::NAMES {
        let new = names(new, list);
        let old = names(old, list);
        if new.len() != old.len() {
            let detail = format!("{list} may not be added or removed on resize");
            errors.push(FieldError::forbidden(format!("spec.{list}"), &detail));
            continue;
        }
        for index in (0..new.len()).filter(|index| new[*index] != old[*index]) {
            let detail = format!("{list} may not be renamed or reordered on resize");
            errors.push(FieldError::forbidden(
                format!("spec.{list}[{index}].name"),
                &detail,
            ));
        }
    }
    errors
}

/// `new` and `old` are containers, or specs of pods.
fn removed(
    new: core_v1::ResourceRequirements<'_>,
    old: core_v1::ResourceRequirements<'_>,
    path: &str,
    what: &str,
) -> Vec<FieldError> {
    let lists = [
        ("requests", new.requests(), old.requests()),
        ("limits", new.limits(), old.limits()),
    ];
    let shrunk = lists
        .into_iter()
        .filter(|(_, new, old)| old.keys().any(|name| new.at(name).is_null()));
    shrunk
        .map(|(list, ..)| {
            FieldError::forbidden(
                format!("{path}.resources.{list}"),
                &format!("{what} {list} cannot be removed"),
            )
        })
        .collect()
}

/// The pod's own amounts that no resize may change.
fn fixed_amounts(spec: core_v1::PodSpec<'_>) -> Value {
    let others = |amounts: Entries<'_, &Value>| {
        let others = amounts.iter().filter(|(name, _)| !RESIZABLE.contains(name));
        others
            .map(|(name, amount)| (name, amount.clone()))
            .collect::<Value>()
    };
    json!({"requests": others(spec.resources().requests()), "limits": others(spec.resources().limits())})
}

fn container(
    new: core_v1::Container<'_>,
    old: core_v1::Container<'_>,
    list: ContainerList,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    errors.extend(removed(new.resources(), old.resources(), path, "resource"));
    if !same(&fixed(new.json()), &fixed(old.json())) {
        errors.push(if list == ContainerList::Main {
            FieldError::forbidden("spec", "only cpu and memory resources are mutable")
        } else {
            FieldError::forbidden(
                path,
                "only cpu and memory resources for init or sidecar containers are mutable",
            )
        });
    }

    let is_init = list == ContainerList::Init && !is_sidecar(new);
    let restarts = new
        .resize_policy()
        .iter()
        .any(|policy| ResizeRestart::RestartContainer.is(policy.restart_policy()));
    if is_init && restarts && !same(new.json(), old.json()) {
        let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(FieldError::forbidden(path, detail));
    }
}

/// The container without what a resize may change.
fn fixed(container: &Value) -> Value {
    let mut container = container.clone();
    for kind in ["requests", "limits"] {
        if let Some(Value::Object(amounts)) = container.pointer_mut(&format!("/resources/{kind}")) {
            amounts.retain(|name, _| !RESIZABLE.contains(&name.as_str()));
        }
    }
    container
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::testing::{context, object};
    use crate::catalog::{Target, kind};
    use crate::verbs::{Update, update};

    const CONTAINER: &str = "name: a, image: i, resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]";

    /// The containers' resources after a resize, or the error.
    fn resize(old: &str, new: &str) -> String {
        let pods = kind("", "pods");
        let pod = |containers: &str| {
            let mut pod = object(&format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: p, namespace: n, uid: u, generation: 1, resourceVersion: '1'}},
                   spec: {{containers: [{containers}]}}, status: {{phase: Running}}}}"
            ));
            pods.strategy.default(&mut pod);
            pod
        };
        let mut new = pod(new);
        new["spec"]["nodeName"] = "other".into();
        match update(pods, Some("n"), &pod(old), new, Target::Resize, &context()) {
            Ok(Update::Write(pod)) => {
                assert_eq!(
                    (&pod["metadata"]["generation"], pod["spec"].get("nodeName")),
                    (&2.into(), None)
                );
                pod["spec"]["containers"][0]["resources"].to_string()
            }
            Ok(other) => format!("{other:?}"),
            Err(error) => error.message,
        }
    }

    #[test]
    fn requests_and_limits_of_cpu_and_memory_can_change() {
        let with = |resources: &str| format!("{{{CONTAINER}, resources: {{{resources}}}}}");
        let old = with("requests: {cpu: 100m}, limits: {memory: 64Mi}");
        let table = [
            (
                "requests: {cpu: 200m, memory: 32Mi}, limits: {memory: 128Mi}",
                expect![[
                    r#"{"requests":{"cpu":"200m","memory":"32Mi"},"limits":{"memory":"128Mi"}}"#
                ]],
            ),
            (
                "requests: {cpu: 200m, memory: 64Mi, ephemeral-storage: 1Gi}, limits: {memory: 64Mi}",
                expect![[
                    r#"Pod "p" is invalid: spec: Forbidden: only cpu and memory resources are mutable"#
                ]],
            ),
            (
                "requests: {memory: 64Mi}",
                expect![[
                    r#"Pod "p" is invalid: [spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed, spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed]"#
                ]],
            ),
            (
                "requests: {cpu: 1, memory: 64Mi}, limits: {cpu: 1, memory: 64Mi}",
                expect![[
                    r#"Pod "p" is invalid: spec: Invalid value: "Burstable": Pod QOS Class may not change as a result of resizing"#
                ]],
            ),
        ];
        for (new, expected) in table {
            expected.assert_eq(&resize(&old, &with(new)));
        }
    }

    #[test]
    fn the_resources_of_a_whole_pod_can_change_if_its_agent_reports_them() {
        let pods = kind("", "pods");
        let resize = |reported: &str, new: &str| {
            let pod = |resources: &str| {
                let mut pod = object(&format!(
                    "{{apiVersion: v1, kind: Pod, metadata: {{name: p, namespace: n, uid: u, resourceVersion: '1'}},
                       spec: {{resources: {resources}, containers: [{{{CONTAINER}}}]}}, status: {{{reported}
                       containerStatuses: [{{name: a, resources: {{}}, state: {{running: {{}}}}}}]}}}}"
                ));
                pods.strategy.default(&mut pod);
                pod
            };
            let old = pod("{requests: {cpu: 1}, limits: {cpu: 2}}");
            match update(pods, Some("n"), &old, pod(new), Target::Resize, &context()) {
                Ok(Update::Write(pod)) => pod["spec"]["resources"]["limits"].to_string(),
                Ok(other) => format!("{other:?}"),
                Err(error) => error.message,
            }
        };
        let (reported, larger) = (
            "resources: {requests: {cpu: 1}},",
            "{requests: {cpu: 1}, limits: {cpu: 3}}",
        );

        assert_eq!(resize(reported, larger), r#"{"cpu":"3"}"#);
        assert!(resize("", larger).ends_with("Pod running on node without support for resize"));
        assert!(
            resize(reported, "{requests: {cpu: 1}}")
                .ends_with("pod-level resource limits cannot be removed")
        );
    }

    #[test]
    fn containers_and_their_policies_stay() {
        let old = format!("{{{CONTAINER}}}, {{name: b, image: i}}");
        let table = [
            (
                format!("{{{CONTAINER}}}"),
                expect![[
                    r#"Pod "p" is invalid: spec.containers: Forbidden: containers may not be added or removed on resize"#
                ]],
            ),
            (
                format!("{{name: b, image: i}}, {{{CONTAINER}}}"),
                expect![[
                    r#"Pod "p" is invalid: [spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize, spec.containers[1].name: Forbidden: containers may not be renamed or reordered on resize]"#
                ]],
            ),
            (
                "{name: a, image: i}, {name: b, image: i}".to_owned(),
                expect![[
                    r#"Pod "p" is invalid: spec: Forbidden: only cpu and memory resources are mutable"#
                ]],
            ),
        ];
        for (new, expected) in table {
            expected.assert_eq(&resize(&old, &new));
        }
    }
}
