//! `matchLabelKeys` and `mismatchLabelKeys`: rules about other pods that refer to labels of the new
//! pod itself.

use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

/// Adds what the keys mean to the label selectors, so that schedulers need not know them. The
/// labels of a pod may change later; its rules do not.
pub(crate) fn resolve(pod: &mut Value) {
    let labels = typed::metadata(pod).labels().json().clone();
    let mut pod = core_v1::Pod::edit(pod);
    let mut spec = pod.spec().create();

    let mut affinity = spec.affinity();
    add_to_terms(affinity.pod_affinity(), &labels);
    // Anti-affinity has the same fields.
    if let Some(json) = affinity.pod_anti_affinity().json_mut() {
        add_to_terms(core_v1::PodAffinity::edit(json), &labels);
    }

    for mut constraint in spec.topology_spread_constraints().iter_mut() {
        // A spread constraint has a term's `matchLabelKeys` and selector, so it is edited as one.
        if let Some(json) = constraint.json_mut() {
            add(core_v1::PodAffinityTerm::edit(json), &labels);
        }
    }
}

fn add_to_terms(mut affinity: core_v1::PodAffinitySetter<'_>, labels: &Value) {
    let mut required = affinity.required_during_scheduling_ignored_during_execution();
    for term in required.iter_mut() {
        add(term, labels);
    }

    let mut preferred = affinity.preferred_during_scheduling_ignored_during_execution();
    for mut weighted in preferred.iter_mut() {
        add(weighted.pod_affinity_term(), labels);
    }
}

/// A rule without a selector stays one, because it matches no pod.
fn add(mut rule: core_v1::PodAffinityTermSetter<'_>, labels: &Value) {
    let mut requirements = Vec::new();
    let term = rule.view();
    for (keys, operator) in [
        (term.match_label_keys(), SelectorOperator::In),
        (term.mismatch_label_keys(), SelectorOperator::NotIn),
    ] {
        for key in keys {
            if let Some(value) = labels.get(key) {
                let operator = operator.name();
                requirements.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }

    for requirement in requirements {
        rule.label_selector().match_expressions().push(requirement);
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
