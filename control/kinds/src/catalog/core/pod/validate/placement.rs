//! Validation of tolerations and node affinity.

use kontiki_rules::keywords::{Keyword, TaintEffect, TolerationOperator};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::json;

use crate::catalog::checks;

/// Validates the tolerations at `path`.
pub(crate) fn tolerations(
    tolerations: Items<'_, core_v1::Toleration<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    for (index, item) in tolerations.iter().enumerate() {
        toleration(item, &format!("{path}[{index}]"), errors);
    }
}

fn toleration(toleration: core_v1::Toleration<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let key = toleration.key();
    let operator = toleration.operator();
    let value = toleration.value();
    let effect = toleration.effect();

    if !key.is_empty() {
        checks::named(names::qualified_name, key, format!("{path}.key"), errors);
    }
    if key.is_empty() && !TolerationOperator::Exists.is(operator) {
        let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        errors.push(FieldError::invalid(
            format!("{path}.operator"),
            &json!(operator),
            detail,
        ));
    }
    if toleration.toleration_seconds().is_some() && !TaintEffect::NoExecute.is(effect) {
        let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.push(FieldError::invalid(
            format!("{path}.effect"),
            &json!(effect),
            detail,
        ));
    }

    let known = if operator.is_empty() {
        Some(TolerationOperator::Equal)
    } else {
        TolerationOperator::parse(operator)
    };
    // Upstream reports a bad value under `operator`.
    match known {
        Some(TolerationOperator::Equal) => checks::named(
            names::label_value,
            value,
            format!("{path}.operator"),
            errors,
        ),
        Some(TolerationOperator::Exists) if value.is_empty() => {}
        Some(TolerationOperator::Exists) => {
            let detail = "value must be empty when `operator` is 'Exists'";
            errors.push(FieldError::invalid(
                format!("{path}.operator"),
                &json!(value),
                detail,
            ));
        }
        None => errors.push(FieldError::not_supported(
            format!("{path}.operator"),
            operator,
            TolerationOperator::NAMES,
        )),
    }

    if !effect.is_empty() && TaintEffect::parse(effect).is_none() {
        errors.push(FieldError::not_supported(
            format!("{path}.effect"),
            effect,
            TaintEffect::NAMES,
        ));
    }
}

pub(super) fn affinity(affinity: core_v1::Affinity<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let field = "requiredDuringSchedulingIgnoredDuringExecution";
    let required = affinity
        .node_affinity()
        .required_during_scheduling_ignored_during_execution();
    if required.is_present() {
        node_selector(required, &format!("{path}.nodeAffinity.{field}"), errors);
    }

    let field = "preferredDuringSchedulingIgnoredDuringExecution";
    for (index, term) in affinity
        .node_affinity()
        .preferred_during_scheduling_ignored_during_execution()
        .iter()
        .enumerate()
    {
        let path = format!("{path}.nodeAffinity.{field}[{index}]");
        let weight = term.weight();
        if !(1..=100).contains(&weight) {
            errors.push(FieldError::invalid(
                format!("{path}.weight"),
                &json!(weight),
                "must be in the range 1-100",
            ));
        }
        node_term(term.preference(), &format!("{path}.preference"), errors);
    }
}

/// Validates the NodeSelector at `path`.
pub(crate) fn node_selector(
    selector: core_v1::NodeSelector<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let path = format!("{path}.nodeSelectorTerms");
    let terms = selector.node_selector_terms();
    if terms.is_empty() {
        errors.push(FieldError::required(
            path.as_str(),
            "must have at least one node selector term",
        ));
    }

    for (index, term) in terms.iter().enumerate() {
        let path = format!("{path}[{index}]");
        node_term(term, &path, errors);
        // Preferences may name impossible values.
        for (index, requirement) in term.match_expressions().iter().enumerate() {
            let path = format!("{path}.matchExpressions[{index}].values");
            for (index, value) in requirement.values().iter().enumerate() {
                checks::named(
                    names::label_value,
                    value,
                    format!("{path}[{index}]"),
                    errors,
                );
            }
        }
    }
}

fn node_term(term: core_v1::NodeSelectorTerm<'_>, path: &str, errors: &mut Vec<FieldError>) {
    for (index, requirement) in term.match_expressions().iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let key = requirement.key();
        checks::named(
            names::qualified_name_errors,
            key,
            format!("{path}.key"),
            errors,
        );
        node_operator(requirement, &path, errors);
    }

    for (index, requirement) in term.match_fields().iter().enumerate() {
        let path = format!("{path}.matchFields[{index}]");
        let key = requirement.key();
        if key != "metadata.name" {
            errors.push(FieldError::invalid(
                format!("{path}.key"),
                &json!(key),
                "not a valid field selector key",
            ));
        }

        let operator = requirement.operator();
        if !matches!(operator, "In" | "NotIn") {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(
                format!("{path}.operator"),
                &json!(operator),
                detail,
            ));
        } else if requirement.values().len() != 1 {
            let detail =
                "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            errors.push(FieldError::required(format!("{path}.values"), detail));
        }
        for (index, name) in requirement.values().iter().enumerate() {
            checks::named(
                names::dns1123_subdomain,
                name,
                format!("{path}.values[{index}]"),
                errors,
            );
        }
    }
}

fn node_operator(
    requirement: core_v1::NodeSelectorRequirement<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let count = requirement.values().len();
    let values = format!("{path}.values");
    match (requirement.operator(), count) {
        ("In" | "NotIn", 0) => {
            errors.push(FieldError::required(
                values,
                "must be specified when `operator` is 'In' or 'NotIn'",
            ));
        }
        ("Exists" | "DoesNotExist", 1..) => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(values, detail));
        }
        ("Gt" | "Lt", 0 | 2..) => {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.push(FieldError::required(values, detail));
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt", _) => {}
        (other, _) => {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(
                format!("{path}.operator"),
                &json!(other),
                detail,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn tolerations_are_validated() {
        expect![[r#"
            spec.tolerations[0].operator: Invalid value: "Equal": operator must be Exists when `key` is empty, which means "match all values and all keys"
            spec.tolerations[1].effect: Invalid value: "": effect must be 'NoExecute' when `tolerationSeconds` is set
            spec.tolerations[2].operator: Invalid value: "v": value must be empty when `operator` is 'Exists'
            spec.tolerations[3].operator: Unsupported value: "Like": supported values: "Equal", "Exists"
            spec.tolerations[4].effect: Unsupported value: "Run": supported values: "NoSchedule", "PreferNoSchedule", "NoExecute"
            spec.tolerations[5].key: Invalid value: "a b": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], tolerations: [{operator: Equal}, {key: k, tolerationSeconds: 3},
              {key: k, operator: Exists, value: v}, {key: k, operator: Like}, {key: k, effect: Run}, {key: 'a b'}]}}",
        ));
    }

    #[test]
    fn node_affinity_is_validated() {
        expect![[r#"
            spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'
            spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[1].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'
            spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[2].values: Required value: must be specified single value when `operator` is 'Lt' or 'Gt'
            spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[3].operator: Invalid value: "Like": not a valid selector operator
            spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid value: 101: must be in the range 1-100"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], affinity: {nodeAffinity: {
              requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: k, operator: In},
                {key: k, operator: Exists, values: [a]}, {key: k, operator: Gt}, {key: k, operator: Like}]}]},
              preferredDuringSchedulingIgnoredDuringExecution: [{weight: 101, preference: {}}]}}}}",
        ));
    }
}
