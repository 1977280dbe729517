//! Validation of the rules by which a job fails or succeeds early.

use std::collections::HashSet;

use kontiki_rules::keywords::{ConditionStatus, ExitCodesOperator, Keyword};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, batch_v1};
use serde_json::json;

use crate::catalog::field_rules::{invalid_whole, not_negative};

const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const CONDITIONS_MAX: usize = 20;
const INDEXES_SIZE_MAX: usize = 64 * 1024;

const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];

/// Why a list of indexes is malformed, in upstream's words.
#[derive(Debug, thiserror::Error)]
enum IndexesError<'a> {
    #[error("cannot convert string to integer for index: {0:?}")]
    NotANumber(&'a str),
    #[error("too large index: {0:?}")]
    TooLarge(&'a str),
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    Unordered { previous: i64, current: i64 },
    #[error(
        "the fragment {0:?} violates the requirement that an index interval can have at most two \
         parts separated by '-'"
    )]
    TooManyParts(&'a str),
}

pub(super) fn pod_failure_policy(
    spec: batch_v1::JobSpec<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let rules = spec.pod_failure_policy().rules();
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(
            format!("{path}.rules"),
            rules.len(),
            RULES_MAX,
        ));
    }

    for (index, rule) in rules.iter().enumerate() {
        let path = format!("{path}.rules[{index}]");
        let action = rule.action();
        match action {
            "FailIndex" if spec.backoff_limit_per_index().is_none() => {
                let detail = "requires the backoffLimitPerIndex to be set";
                errors.push(FieldError::invalid(
                    format!("{path}.action"),
                    &action.into(),
                    detail,
                ));
            }
            _ => one_of(action, &ACTIONS, format!("{path}.action"), errors),
        }

        let codes = rule.on_exit_codes();
        let conditions = rule.on_pod_conditions();
        if codes.is_present() {
            exit_codes(spec, codes, &format!("{path}.onExitCodes"), errors);
        }
        pod_conditions(conditions, &format!("{path}.onPodConditions"), errors);

        match (codes.is_present(), conditions.is_empty()) {
            (true, false) => {
                let detail = "specifying both OnExitCodes and OnPodConditions is not supported";
                errors.push(invalid_whole(path, detail));
            }
            (false, true) => {
                let detail = "specifying one of OnExitCodes and OnPodConditions is required";
                errors.push(invalid_whole(path, detail));
            }
            _ => {}
        }
    }
}

/// Like `field_rules::enumerated`, but the message about a missing value lists the valid ones.
fn one_of(value: &str, values: &[&str], path: String, errors: &mut Vec<FieldError>) {
    match value {
        "" => {
            let shown: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
            let detail = format!("valid values: [{}]", shown.join(" "));
            errors.push(FieldError::required(path, &detail));
        }
        value if values.contains(&value) => {}
        value => errors.push(FieldError::not_supported(path, value, values)),
    }
}

fn exit_codes(
    spec: batch_v1::JobSpec<'_>,
    codes: batch_v1::PodFailurePolicyOnExitCodesRequirement<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    one_of(
        codes.operator(),
        ExitCodesOperator::NAMES,
        format!("{path}.operator"),
        errors,
    );
    if let Some(name) = codes.container_name() {
        let pod = spec.template().spec();
        if !pod
            .containers()
            .iter()
            .chain(pod.init_containers())
            .any(|container| container.name() == name)
        {
            let detail = "must be one of the container or initContainer names in the pod template";
            errors.push(FieldError::invalid(
                format!("{path}.containerName"),
                &json!(name),
                detail,
            ));
        }
    }

    let values = codes.values();
    let path = format!("{path}.values");
    if values.is_empty() {
        errors.push(FieldError::invalid(
            path.as_str(),
            values.json(),
            "at least one value is required",
        ));
    } else if values.len() > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(
            path.as_str(),
            values.len(),
            EXIT_CODES_MAX,
        ));
    }

    let mut seen = HashSet::new();
    for (index, value) in values.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if value == 0 && ExitCodesOperator::In.is(codes.operator()) {
            errors.push(FieldError::invalid(
                path.as_str(),
                &json!(value),
                "must not be 0 for the In operator",
            ));
        }
        if !seen.insert(value) {
            errors.push(FieldError::duplicate(path, &json!(value)));
        }
    }
    if !values.iter().is_sorted() {
        errors.push(FieldError::invalid(path, values.json(), "must be ordered"));
    }
}

fn pod_conditions(
    conditions: Items<'_, batch_v1::PodFailurePolicyOnPodConditionsPattern<'_>>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }

    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let kind = condition.type_();
        for message in names::qualified_name_errors(kind) {
            errors.push(FieldError::invalid(
                format!("{path}.type"),
                &kind.into(),
                &message,
            ));
        }
        one_of(
            condition.status(),
            ConditionStatus::NAMES,
            format!("{path}.status"),
            errors,
        );
    }
}

pub(super) fn success_policy(
    spec: batch_v1::JobSpec<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let rules = spec.success_policy().rules();
    if rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(format!("{path}.rules"), detail));
    }
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(
            format!("{path}.rules"),
            rules.len(),
            RULES_MAX,
        ));
    }

    let completions = spec.completions().unwrap_or(0);
    for (index, rule) in rules.iter().enumerate() {
        success_rule(rule, completions, &format!("{path}.rules[{index}]"), errors);
    }
}

fn success_rule(
    rule: batch_v1::SuccessPolicyRule<'_>,
    completions: i64,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let count = rule.succeeded_count();
    let indexes = rule.succeeded_indexes();
    if count.is_none() && indexes.is_none() {
        let detail = "at least one of succeededCount or succeededIndexes must be specified";
        errors.push(FieldError::required(path, detail));
    }

    let mut listed = 0;
    if let Some(indexes) = indexes {
        let path = format!("{path}.succeededIndexes");
        if indexes.len() > INDEXES_SIZE_MAX {
            errors.push(FieldError::too_long(path.as_str(), INDEXES_SIZE_MAX));
        }
        match count_indexes(indexes, completions) {
            Ok(count) => listed = count,
            Err(why) => {
                let detail = format!("error parsing succeededIndexes: {why}");
                errors.push(FieldError::invalid(path, &indexes.into(), &detail));
            }
        }
    }

    not_negative(
        rule.succeeded_count(),
        format_args!("{path}.succeededCount"),
        errors,
    );
    let Some(count) = count else { return };
    let mut limit = |most: i64, what: &str| {
        if count > most {
            let detail = format!("must be less than or equal to {most} (the number of {what})");
            errors.push(FieldError::invalid(
                format!("{path}.succeededCount"),
                &json!(count),
                &detail,
            ));
        }
    };
    limit(completions, "specified completions");
    if indexes.is_some() {
        limit(listed, "indexes in the specified succeededIndexes field");
    }
}

/// The number of indexes in a list such as `1,3-5`.
fn count_indexes<'a>(text: &'a str, completions: i64) -> Result<i64, IndexesError<'a>> {
    if text.is_empty() {
        return Ok(0);
    }

    let index = |text: &'a str| match text.parse::<i64>() {
        Err(_) => Err(IndexesError::NotANumber(text)),
        Ok(index) if index >= completions => Err(IndexesError::TooLarge(text)),
        Ok(index) => Ok(index),
    };

    let mut previous = None;
    let mut total = 0;
    for interval in text.split(',') {
        let (first, last) = match interval.split('-').collect::<Vec<_>>().as_slice() {
            [only] => (index(only)?, index(only)?),
            [first, last] => {
                let first = index(first)?;
                let last = index(last)?;
                if first >= last {
                    return Err(IndexesError::Unordered {
                        previous: first,
                        current: last,
                    });
                }
                (first, last)
            }
            _ => return Err(IndexesError::TooManyParts(interval)),
        };

        if let Some(previous) = previous.filter(|previous| *previous >= first) {
            return Err(IndexesError::Unordered {
                previous,
                current: first,
            });
        }
        total += last - first + 1;
        previous = Some(last);
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_counted() {
        for (text, expected) in [
            ("", Ok(0)),
            ("0", Ok(1)),
            ("1,3-5,9", Ok(5)),
            (
                "x",
                Err(r#"cannot convert string to integer for index: "x""#),
            ),
            ("10", Err(r#"too large index: "10""#)),
            ("3,2", Err("non-increasing order, previous: 3, current: 2")),
            ("5-4", Err("non-increasing order, previous: 5, current: 4")),
        ] {
            assert_eq!(
                count_indexes(text, 10).map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{text}"
            );
        }
    }
}
