//! In-place resize: the subresource `resize` changes the CPU and memory of a running pod's containers.

use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use super::{is_mirror, qos};
use crate::catalog::json_fields::{first_set, items, items_mut, keep_field, same, text};

const LISTS: [&str; 2] = ["containers", "initContainers"];
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Takes from `sent` what a resize may change. Lists with other containers are taken as they are, for
/// [`validate_change`] to reject.
pub(super) fn replace(spec: &mut Value, sent: &Value) {
    keep_field(spec, sent, "resources");
    for list in LISTS {
        let sent_list = items(sent, &format!("/{list}"));
        if names(spec, list) != names(sent, list) {
            keep_field(spec, sent, list);
            continue;
        }
        for (container, sent) in items_mut(spec, list).zip(sent_list) {
            keep_field(container, sent, "resources");
            keep_field(container, sent, "resizePolicy");
        }
    }
}

fn names<'a>(spec: &'a Value, list: &str) -> Vec<&'a str> {
    items(spec, &format!("/{list}")).iter().map(|container| text(container, "/name")).collect()
}

pub(super) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    if is_mirror(old) {
        return vec![FieldError::forbidden("[]", "static pods cannot be resized")];
    }
    if text(old, "/spec/os/name") == "windows" {
        return vec![FieldError::forbidden("[]", "windows pods cannot be resized")];
    }
    let mut errors = Vec::new();
    let class = first_set(text(old, "/status/qosClass"), qos::class(&old["spec"]));
    if class != qos::class(&new["spec"]) {
        errors.push(FieldError::invalid("spec", &json!(class), "Pod QOS Class may not change as a result of resizing"));
    }
    // An agent that can resize a container reports its present resources.
    let mut statuses = items(old, "/status/containerStatuses").iter();
    if statuses
        .find(|status| status["state"]["running"].is_object())
        .is_some_and(|status| status["resources"].is_null())
    {
        errors.push(FieldError::forbidden("spec", "Pod running on node without support for resize"));
    }
    if !same(&new["spec"]["resources"], &old["spec"]["resources"]) {
        errors.push(FieldError::forbidden("spec.resources", "pod-level resources cannot be resized yet"));
    }
    let order = order(&new["spec"], &old["spec"]);
    if !order.is_empty() {
        errors.extend(order);
        return errors;
    }
    for list in LISTS {
        let pointer = format!("/spec/{list}");
        for (index, (new, old)) in items(new, &pointer).iter().zip(items(old, &pointer)).enumerate() {
            container(new, old, list, &format!("spec.{list}[{index}]"), &mut errors);
        }
    }
    errors
}

/// Containers cannot be added, removed, renamed or reordered.
fn order(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for list in LISTS {
        let (new, old) = (names(new, list), names(old, list));
        if new.len() != old.len() {
            let detail = format!("{list} may not be added or removed on resize");
            errors.push(FieldError::forbidden(format!("spec.{list}"), &detail));
            continue;
        }
        for index in (0..new.len()).filter(|index| new[*index] != old[*index]) {
            let detail = format!("{list} may not be renamed or reordered on resize");
            errors.push(FieldError::forbidden(format!("spec.{list}[{index}].name"), &detail));
        }
    }
    errors
}

fn container(new: &Value, old: &Value, list: &str, path: &str, errors: &mut Vec<FieldError>) {
    for kind in ["requests", "limits"] {
        let names = |container: &Value| container["resources"][kind].as_object().cloned().unwrap_or_default();
        let (new, old) = (names(new), names(old));
        if old.keys().any(|name| !new.contains_key(name)) {
            let detail = format!("resource {kind} cannot be removed");
            errors.push(FieldError::forbidden(format!("{path}.resources.{kind}"), &detail));
        }
    }
    if !same(&fixed(new), &fixed(old)) {
        errors.push(if list == "containers" {
            FieldError::forbidden("spec", "only cpu and memory resources are mutable")
        } else {
            FieldError::forbidden(path, "only cpu and memory resources for init or sidecar containers are mutable")
        });
    }
    let is_init = list == "initContainers" && text(new, "/restartPolicy") != "Always";
    let restarts = items(new, "/resizePolicy").iter().any(|policy| policy["restartPolicy"] == "RestartContainer");
    if is_init && restarts && !same(new, old) {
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

    use crate::catalog::kind;
    use crate::catalog::testing::{context, object};
    use crate::verbs::{Target, Update, update};

    const CONTAINER: &str =
        "name: a, image: i, resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]";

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
                assert_eq!((&pod["metadata"]["generation"], pod["spec"].get("nodeName")), (&2.into(), None));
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
                expect![[r#"{"requests":{"cpu":"200m","memory":"32Mi"},"limits":{"memory":"128Mi"}}"#]],
            ),
            (
                "requests: {cpu: 200m, memory: 64Mi, ephemeral-storage: 1Gi}, limits: {memory: 64Mi}",
                expect![[r#"Pod "p" is invalid: spec: Forbidden: only cpu and memory resources are mutable"#]],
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
                expect![[r#"Pod "p" is invalid: spec: Forbidden: only cpu and memory resources are mutable"#]],
            ),
        ];
        for (new, expected) in table {
            expected.assert_eq(&resize(&old, &new));
        }
    }
}
