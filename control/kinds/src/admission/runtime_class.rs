//! RuntimeClass: adds the overhead and the placement of a pod's runtime.

use std::collections::HashSet;
use std::sync::Arc;

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, node_v1};
use serde_json::{Map, Value};

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{object_mut, set};
use crate::catalog::pod_resources::amounts;

const CLASSES: (&str, &str) = ("node.k8s.io", "runtimeclasses");
const MISMATCH: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";
const UNDEFINED: &str =
    "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";

#[derive(Debug)]
pub struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[CLASSES]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if !write.creates("", "pods") {
            return Ok(());
        }
        let Some(class) = class_of(write, core_v1::Pod::of(object), view)? else {
            return Ok(());
        };
        let class = node_v1::RuntimeClass::of(&class);

        let overhead = class.overhead().pod_fixed();
        if !overhead.is_empty() {
            let given = core_v1::Pod::of(object).spec().overhead();
            if !given.is_empty() && amounts(overhead) != amounts(given) {
                return Err(write.forbidden(MISMATCH));
            }
            set(object, "/spec", "overhead", overhead.json().clone());
        }
        add_scheduling(write, object, class.scheduling())
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let pod = core_v1::Pod::of(object);
        if !write.creates("", "pods") {
            return Ok(());
        }

        let class = class_of(write, pod, view)?.unwrap_or_default();
        let wanted = node_v1::RuntimeClass::of(&class).overhead().pod_fixed();
        let given = pod.spec().overhead();
        match (wanted.is_empty(), given.is_empty()) {
            (true, false) => Err(write.forbidden(UNDEFINED)),
            (false, _) if amounts(wanted) != amounts(given) => Err(write.forbidden(MISMATCH)),
            _ => Ok(()),
        }
    }
}

fn class_of(
    write: &Attributes<'_>,
    pod: core_v1::Pod<'_>,
    view: &dyn View,
) -> Result<Option<Arc<Value>>, ApiError> {
    // Validation refuses an empty name.
    let name = pod.spec().runtime_class_name();
    let Some(name) = name.filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    match view.get_shared(CLASSES.0, CLASSES.1, None, name) {
        Some(class) => Ok(Some(class)),
        None => Err(write.forbidden(&format!("pod rejected: RuntimeClass {name:?} not found"))),
    }
}

fn add_scheduling(
    write: &Attributes<'_>,
    pod: &mut Value,
    scheduling: node_v1::Scheduling<'_>,
) -> Result<(), ApiError> {
    let Some(spec) = object_mut(pod, "spec") else {
        return Ok(());
    };

    let selector: Map<String, Value> = scheduling
        .node_selector()
        .iter()
        .map(|(key, value)| (key.to_owned(), value.into()))
        .collect();
    if !selector.is_empty()
        && let Some(Value::Object(own)) = object_mut(spec, "nodeSelector")
    {
        for (key, value) in selector {
            if let Some(present) = own.get(&key).filter(|present| **present != value) {
                let shown = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                return Err(write.forbidden(&format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                    shown(&value),
                    shown(present)
                )));
            }
            own.insert(key, value);
        }
    }

    let added: Vec<Value> = scheduling.tolerations().as_slice().to_vec();
    if !added.is_empty() {
        let mut spec = core_v1::PodSpec::edit(spec);
        if let Some(tolerations) = spec.tolerations().create_items() {
            let mut seen: HashSet<Value> = tolerations.iter().cloned().collect();
            tolerations.extend(
                added
                    .into_iter()
                    .filter(|toleration| seen.insert(toleration.clone())),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::RuntimeClass;
    use crate::admission::test_cluster::{Cluster, admitted};

    #[test]
    fn pods_get_the_overhead_and_place_of_their_runtime() {
        let cluster = Cluster::with(
            "runtimeclasses",
            "{metadata: {name: vm}, handler: vm, overhead: {podFixed: {cpu: 250m}}, scheduling: {nodeSelector: {vm: 'yes'},
              tolerations: [{key: vm, operator: Exists}]}}",
        );
        let pod = |spec: &str| {
            admitted(
                &RuntimeClass,
                &cluster,
                "pods",
                &format!("{{metadata: {{name: p}}, spec: {{{spec}}}}}"),
            )
        };

        expect![[r#"
            metadata:
              name: p
            spec:
              runtimeClassName: vm
              overhead:
                cpu: 250m
              nodeSelector:
                vm: "yes"
              tolerations:
              - key: vm
                operator: Exists
        "#]]
        .assert_eq(&pod("runtimeClassName: vm"));
        expect![[r#"403 pods "p" is forbidden: pod rejected: RuntimeClass "x" not found"#]]
            .assert_eq(&pod("runtimeClassName: x"));
        expect![[r#"403 pods "p" is forbidden: conflict: runtimeClass.scheduling.nodeSelector[vm] = yes; pod.spec.nodeSelector[vm] = no"#]]
            .assert_eq(&pod("runtimeClassName: vm, nodeSelector: {vm: 'no'}"));
        expect![[r#"403 pods "p" is forbidden: pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"#]]
            .assert_eq(&pod("overhead: {cpu: 1}"));
    }

    #[test]
    fn an_empty_overhead_or_name_is_none() {
        let cluster = Cluster::with("runtimeclasses", "{metadata: {name: vm}, handler: vm}");
        for spec in ["runtimeClassName: vm, overhead: {}", "runtimeClassName: ''"] {
            let answer = admitted(
                &RuntimeClass,
                &cluster,
                "pods",
                &format!("spec: {{{spec}}}"),
            );
            assert!(answer.starts_with("spec:"), "{answer}");
        }
    }
}
