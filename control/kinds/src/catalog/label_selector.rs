//! LabelSelectors: validation, matching, and selector syntax.

use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_rules::labels::LabelTerm;
use kontiki_rules::names;
pub use kontiki_schema::selector::syntax;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::meta_v1;
use serde_json::{Value, json};

use super::json_fields::or_none;
use super::{checks, field_rules};

/// Validates a selector; absent ones are valid.
pub fn validate(selector: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let selector = meta_v1::LabelSelector::of(selector);
    field_rules::labels(
        selector.match_labels(),
        &format!("{path}.matchLabels"),
        errors,
    );

    for (index, requirement) in selector.match_expressions().iter().enumerate() {
        let path = format!("{path}.matchExpressions[{index}]");
        let values = requirement.values().to_vec();
        match SelectorOperator::parse(requirement.operator()) {
            Some(SelectorOperator::In | SelectorOperator::NotIn) if values.is_empty() => {
                let detail = "must be specified when `operator` is 'In' or 'NotIn'";
                errors.push(FieldError::required(format!("{path}.values"), detail));
            }
            Some(SelectorOperator::Exists | SelectorOperator::DoesNotExist)
                if !values.is_empty() =>
            {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.push(FieldError::forbidden(format!("{path}.values"), detail));
            }
            Some(_) => {}
            None => {
                let detail = "not a valid selector operator";
                errors.push(FieldError::invalid(
                    format!("{path}.operator"),
                    &requirement.operator().into(),
                    detail,
                ));
            }
        }

        checks::named(
            names::qualified_name_errors,
            requirement.key(),
            format!("{path}.key"),
            errors,
        );
        for (index, value) in values.into_iter().enumerate() {
            checks::named(
                names::label_value,
                value,
                format!("{path}.values[{index}]"),
                errors,
            );
        }
    }
}

/// The errors of [`validate`]. A selector without errors can be evaluated.
pub fn errors(selector: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    validate(selector, path, &mut errors);
    errors
}

/// Whether a valid selector selects the labels. An empty one selects everything, an absent one
/// nothing.
pub fn matches(selector: &Value, labels: &Value) -> bool {
    let selector = meta_v1::LabelSelector::of(selector);
    if !selector.is_present() {
        return false;
    }

    let equal = selector
        .match_labels()
        .iter()
        .all(|(key, value)| labels.get(key) == Some(&json!(value)));
    equal
        && selector.match_expressions().iter().all(|requirement| {
            let key = requirement.key();
            let values = requirement.values().to_vec();
            LabelTerm::new(key, requirement.operator(), values).matches(labels[key].as_str())
        })
}

/// Whether the selector has no requirement at all.
pub fn is_empty(selector: &Value) -> bool {
    let selector = meta_v1::LabelSelector::of(selector);
    selector.match_labels().iter().next().is_none() && selector.match_expressions().is_empty()
}

/// [`syntax`] for table cells: `<none>` if the selector is empty.
pub fn shown(selector: &Value) -> String {
    or_none(&syntax(selector)).to_owned()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;
    use crate::catalog::testing::{lines, object};

    #[test]
    fn operators_need_the_right_number_of_values() {
        let mut errors = Vec::new();
        let selector =
            "{matchLabels: {a: b}, matchExpressions: [{key: a, operator: In}, {key: a, operator: Exists, values: [b]},
                         {key: a, operator: Like}, {key: a, operator: In, values: [b, 'c d']}]}";
        validate(&object(selector), "spec.selector", &mut errors);
        expect![[r#"
            spec.selector.matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'
            spec.selector.matchExpressions[1].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'
            spec.selector.matchExpressions[2].operator: Invalid value: "Like": not a valid selector operator
            spec.selector.matchExpressions[3].values[1]: Invalid value: "c d": a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')"#]]
        .assert_eq(&lines(&errors));
    }

    #[test]
    fn selectors_are_shown_in_selector_syntax() {
        let selector = "{matchLabels: {d: '1', a: '2'}, matchExpressions: [{key: c, operator: In, values: [w, v]},
                         {key: b, operator: DoesNotExist}, {key: e, operator: Exists}]}";
        assert_eq!(syntax(&object(selector)), "a=2,!b,c in (v,w),d=1,e");
        assert_eq!(syntax(&Value::Null), "");
    }

    #[test]
    fn selectors_match_labels() {
        let labels = json!({"app": "web", "tier": "front"});
        for (selector, expected) in [
            ("{}", true),
            ("{matchLabels: {app: web}}", true),
            ("{matchLabels: {app: api}}", false),
            (
                "{matchExpressions: [{key: app, operator: In, values: [api, web]}]}",
                true,
            ),
            (
                "{matchExpressions: [{key: app, operator: NotIn, values: [api, web]}]}",
                false,
            ),
            (
                "{matchExpressions: [{key: zone, operator: NotIn, values: [a]}]}",
                true,
            ),
            ("{matchExpressions: [{key: zone, operator: Exists}]}", false),
            (
                "{matchExpressions: [{key: zone, operator: DoesNotExist}]}",
                true,
            ),
        ] {
            assert_eq!(matches(&object(selector), &labels), expected, "{selector}");
        }
        assert!(!matches(&Value::Null, &labels));
    }
}
