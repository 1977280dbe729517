//! Validation of rules that place pods relative to other pods: affinity and spreading.

use std::collections::{HashMap, HashSet};

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use crate::catalog::checks;
use crate::catalog::label_selector;

/// Validates `podAffinity` or `podAntiAffinity`, which is at `path`.
pub(super) fn pod_affinity(
    affinity: core_v1::PodAffinity<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let field = "requiredDuringSchedulingIgnoredDuringExecution";
    for (index, item) in affinity
        .required_during_scheduling_ignored_during_execution()
        .iter()
        .enumerate()
    {
        term(item, &format!("{path}.{field}[{index}]"), errors);
    }

    let field = "preferredDuringSchedulingIgnoredDuringExecution";
    for (index, item) in affinity
        .preferred_during_scheduling_ignored_during_execution()
        .iter()
        .enumerate()
    {
        let path = format!("{path}.{field}[{index}]");
        let weight = item.weight();
        if !(1..=100).contains(&weight) {
            errors.push(FieldError::invalid(
                format!("{path}.weight"),
                &weight.into(),
                "must be in the range 1-100",
            ));
        }
        term(
            item.pod_affinity_term(),
            &format!("{path}.podAffinityTerm"),
            errors,
        );
    }
}

fn term(term: core_v1::PodAffinityTerm<'_>, path: &str, errors: &mut Vec<FieldError>) {
    for (field, selector) in [
        ("labelSelector", term.label_selector()),
        ("namespaceSelector", term.namespace_selector()),
    ] {
        errors.extend(label_selector::errors(
            selector.json(),
            &format!("{path}.{field}"),
        ));
    }

    for namespace in term.namespaces().iter() {
        checks::named(
            names::dns1123_label,
            namespace,
            format_args!("{path}.namespace"),
            errors,
        );
    }
    label_keys(term, path, errors);

    let key = term.topology_key();
    let path = format!("{path}.topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(path.as_str(), "can not be empty"));
    }
    for message in names::qualified_name_errors(key) {
        errors.push(FieldError::invalid(&path, &key.into(), &message));
    }
}

keywords! {
    /// What the scheduler does with a pod that breaks a spread constraint.
    enum UnsatisfiableAction {
        DoNotSchedule,
        ScheduleAnyway,
    }
}

/// Validates topology spread constraints.
pub(super) fn spreading(
    constraints: Items<'_, core_v1::TopologySpreadConstraint<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let pairs = constraints
        .iter()
        .map(|each| (each.topology_key(), each.when_unsatisfiable()));
    let last: HashMap<(&str, &str), usize> = pairs.zip(0..).collect();

    for (index, constraint) in constraints.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let key = constraint.topology_key();
        let action = constraint.when_unsatisfiable();
        let positive = |field: &str, number: i64| {
            let detail = "must be greater than zero";
            (number <= 0)
                .then(|| FieldError::invalid(format!("{path}.{field}"), &number.into(), detail))
        };

        errors.extend(positive("maxSkew", constraint.max_skew()));
        if key.is_empty() {
            errors.push(FieldError::required(
                format!("{path}.topologyKey"),
                "can not be empty",
            ));
        }

        checks::one_of(
            action,
            UnsatisfiableAction::NAMES,
            format_args!("{path}.whenUnsatisfiable"),
            errors,
        );
        if last[&(key, action)] > index {
            let pair = json!(format!("{{{key}, {action}}}"));
            errors.push(FieldError::duplicate(
                format!("{path}.{{topologyKey, whenUnsatisfiable}}"),
                &pair,
            ));
        }

        if let Some(least) = constraint.min_domains() {
            errors.extend(positive("minDomains", least));
            if !UnsatisfiableAction::DoNotSchedule.is(action) {
                let detail = format!(
                    "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
                );
                errors.push(FieldError::invalid(
                    format!("{path}.minDomains"),
                    &least.into(),
                    &detail,
                ));
            }
        }

        for (field, policy) in [
            ("nodeAffinityPolicy", constraint.node_affinity_policy()),
            ("nodeTaintsPolicy", constraint.node_taints_policy()),
        ] {
            let policy = policy.unwrap_or_default();
            let policies = ["Honor", "Ignore"];
            if !policy.is_empty() && !policies.contains(&policy) {
                errors.push(FieldError::not_supported(
                    format!("{path}.{field}"),
                    policy,
                    &policies,
                ));
            }
        }

        // It has a term's selector and keys.
        label_keys(
            core_v1::PodAffinityTerm::of(constraint.json()),
            &path,
            errors,
        );
        errors.extend(label_selector::errors(
            constraint.label_selector().json(),
            &format!("{path}.labelSelector"),
        ));
    }
}

/// Keys of labels whose values are taken from the new pod. Its creation has added them to the
/// selector's expressions, so a key may be there once, but not in the client's own requirements as
/// well.
fn label_keys(rule: core_v1::PodAffinityTerm<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let selector = rule.label_selector();
    for (field, keys) in [
        ("matchLabelKeys", rule.match_label_keys()),
        ("mismatchLabelKeys", rule.mismatch_label_keys()),
    ] {
        let path = format!("{path}.{field}");
        if !keys.is_empty() && !selector.is_present() {
            errors.push(FieldError::forbidden(
                path,
                "must not be specified when labelSelector is not set",
            ));
            continue;
        }

        for (index, key) in keys.iter().enumerate() {
            for message in names::qualified_name_errors(key) {
                errors.push(FieldError::invalid(
                    format!("{path}[{index}]"),
                    &json!(key),
                    &message,
                ));
            }
        }
    }

    let keys = rule.match_label_keys();
    let positions: HashMap<&str, usize> = keys
        .iter()
        .enumerate()
        .map(|(index, key)| (key, index))
        .collect();
    let mut selected: HashSet<&str> = selector.match_labels().keys().collect();
    for requirement in selector.match_expressions() {
        let key = requirement.key();
        let is_new = selected.insert(key);
        if !is_new && let Some(index) = positions.get(key) {
            let detail = "exists in both matchLabelKeys and labelSelector";
            errors.push(FieldError::invalid(
                format!("{path}[{index}]"),
                &key.into(),
                detail,
            ));
        }
    }

    let mismatched: HashSet<&str> = rule.mismatch_label_keys().iter().collect();
    for (index, key) in keys
        .iter()
        .enumerate()
        .filter(|(_, key)| mismatched.contains(key))
    {
        let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
        errors.push(FieldError::invalid(
            format!("{path}.matchLabelKeys[{index}]"),
            &json!(key),
            detail,
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn affinity_to_pods_needs_a_topology() {
        let term = "labelSelector: {matchLabels: {a: b}}, topologyKey: kubernetes.io/hostname";
        let pod = |affinity: &str| {
            let spec =
                format!("{{spec: {{containers: [{{name: a, image: b}}], affinity: {affinity}}}}}");
            invalid(kind("", "pods"), &spec)
        };
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        let preferred = "preferredDuringSchedulingIgnoredDuringExecution";

        assert_eq!(
            pod(&format!(
                "{{podAntiAffinity: {{{required}: [{{{term}}}]}}}}"
            )),
            ""
        );
        expect![[r#"
            spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid value: 0: must be in the range 1-100
            spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.topologyKey: Required value: can not be empty
            spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.topologyKey: Invalid value: "": name part must be non-empty
            spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.topologyKey: Invalid value: "": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')"#]]
        .assert_eq(&pod(&format!("{{podAffinity: {{{preferred}: [{{}}]}}}}")));
    }

    #[test]
    fn spread_constraints_are_validated() {
        expect![[r#"
            spec.topologySpreadConstraints[0].maxSkew: Invalid value: 0: must be greater than zero
            spec.topologySpreadConstraints[0].topologyKey: Required value: can not be empty
            spec.topologySpreadConstraints[0].whenUnsatisfiable: Unsupported value: "": supported values: "DoNotSchedule", "ScheduleAnyway"
            spec.topologySpreadConstraints[1].{topologyKey, whenUnsatisfiable}: Duplicate value: "{zone, ScheduleAnyway}"
            spec.topologySpreadConstraints[2].minDomains: Invalid value: 2: can only use minDomains if whenUnsatisfiable=DoNotSchedule, not ScheduleAnyway
            spec.topologySpreadConstraints[2][0]: Invalid value: "a": exists in both matchLabelKeys and labelSelector"#]]
        .assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], topologySpreadConstraints: [{},
              {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway},
              {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway, minDomains: 2, matchLabelKeys: [a],
               labelSelector: {matchLabels: {a: b}, matchExpressions: [{key: a, operator: In, values: [b]}]}}]}}",
        ));
    }
}
