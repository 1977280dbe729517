//! `matchLabelKeys` and `mismatchLabelKeys`: rules about other pods that refer to labels of the new
//! pod itself.

use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

use crate::catalog::json_fields::{items_mut, object_mut};

/// Adds what the keys mean to the label selectors, so that schedulers need not know them. The
/// labels of a pod may change later; its rules do not.
pub(crate) fn resolve(pod: &mut Value) {
    let labels = typed::metadata(pod).labels().json().clone();
    if let Some(spec) = object_mut(pod, "spec") {
        for kind in ["podAffinity", "podAntiAffinity"] {
            let Some(affinity) = spec
                .get_mut("affinity")
                .and_then(|affinity| affinity.get_mut(kind))
            else {
                continue;
            };
            items_mut(affinity, "requiredDuringSchedulingIgnoredDuringExecution")
                .for_each(|term| add(term, &labels));
            for preferred in items_mut(affinity, "preferredDuringSchedulingIgnoredDuringExecution")
            {
                preferred
                    .get_mut("podAffinityTerm")
                    .into_iter()
                    .for_each(|term| add(term, &labels));
            }
        }
        items_mut(spec, "topologySpreadConstraints")
            .for_each(|constraint| add(constraint, &labels));
    }
}

/// A rule without a selector stays one, because it matches no pod.
fn add(rule: &mut Value, labels: &Value) {
    let mut requirements = Vec::new();
    // A spread constraint has a term's `matchLabelKeys` and selector, so it is read as one.
    let term = core_v1::PodAffinityTerm::of(rule);
    for (keys, operator) in [
        (term.match_label_keys(), "In"),
        (term.mismatch_label_keys(), "NotIn"),
    ] {
        for key in keys {
            if let Some(value) = labels.get(key) {
                requirements.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }

    let Some(selector) = rule.get_mut("labelSelector").and_then(Value::as_object_mut) else {
        return;
    };
    if requirements.is_empty() {
        return;
    }

    match selector
        .get_mut("matchExpressions")
        .and_then(Value::as_array_mut)
    {
        Some(expressions) => expressions.append(&mut requirements),
        None => drop(selector.insert("matchExpressions".to_owned(), requirements.into())),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::testing::{object, yaml};

    #[test]
    fn keys_become_requirements_with_the_labels_of_the_pod() {
        let mut pod = object(
            "{metadata: {labels: {version: v1, tenant: a}}, spec: {
               affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
                 {matchLabelKeys: [version, absent], mismatchLabelKeys: [tenant], labelSelector: {matchLabels: {app: web}}},
                 {matchLabelKeys: [version]}]}},
               topologySpreadConstraints: [{matchLabelKeys: [version], labelSelector: {matchExpressions: [{key: app, operator: Exists}]}}]}}",
        );
        resolve(&mut pod);
        expect![[r#"
            metadata:
              labels:
                version: v1
                tenant: a
            spec:
              affinity:
                podAntiAffinity:
                  requiredDuringSchedulingIgnoredDuringExecution:
                  - matchLabelKeys:
                    - version
                    - absent
                    mismatchLabelKeys:
                    - tenant
                    labelSelector:
                      matchLabels:
                        app: web
                      matchExpressions:
                      - key: version
                        operator: In
                        values:
                        - v1
                      - key: tenant
                        operator: NotIn
                        values:
                        - a
                  - matchLabelKeys:
                    - version
              topologySpreadConstraints:
              - matchLabelKeys:
                - version
                labelSelector:
                  matchExpressions:
                  - key: app
                    operator: Exists
                  - key: version
                    operator: In
                    values:
                    - v1
        "#]]
        .assert_eq(&yaml(&pod));
    }
}
