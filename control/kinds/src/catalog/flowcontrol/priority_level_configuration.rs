//! PriorityLevelConfiguration: how many requests of a priority level run at the same time, and how
//! the others wait.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::flowcontrol_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::{integer, text};
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const QUEUES_MAX: i64 = 10_000_000;

keywords! {
    enum LevelType {
        Exempt,
        Limited,
    }
}

#[derive(Debug)]
pub(crate) struct PriorityLevelConfiguration;

impl Strategy for PriorityLevelConfiguration {
    fn default(&self, object: &mut Value) {
        let mut level = flowcontrol_v1::PriorityLevelConfiguration::edit(object);
        let mut spec = level.spec();

        let mut exempt = spec.exempt();
        exempt.nominal_concurrency_shares().set_default(0);
        exempt.lendable_percent().set_default(0);

        let mut limited = spec.limited();
        limited.nominal_concurrency_shares().set_default(30);
        limited.lendable_percent().set_default(0);

        let mut response = limited.limit_response();
        let mut queuing = response.queuing();
        queuing.queues().set_default_zero(64);
        queuing.hand_size().set_default_zero(8);
        queuing.queue_length_limit().set_default_zero(50);
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let level = flowcontrol_v1::PriorityLevelConfiguration::of(object);
        let mut errors = Vec::new();
        let spec = level.spec();
        let kind = spec.type_();
        if (level.metadata().name() == "exempt") != LevelType::Exempt.is(kind) {
            let detail = "must be 'Exempt' if and only if `name` is 'exempt'";
            errors.push(FieldError::invalid("spec.type", &json!(kind), detail));
        }
        union(
            spec.json(),
            LevelType::NAMES,
            &[("Exempt", "exempt"), ("Limited", "limited")],
            "spec",
            &mut errors,
        );

        shares(spec.exempt().json(), "spec.exempt", &mut errors);
        if let Some(limited) = spec.limited().present() {
            shares(limited.json(), "spec.limited", &mut errors);
            let response = limited.limit_response();
            let path = "spec.limited.limitResponse";
            union(
                response.json(),
                &["Queue", "Reject"],
                &[("Queue", "queuing")],
                path,
                &mut errors,
            );
            if let Some(queuing) = response.queuing().present() {
                self::queuing(queuing, &format!("{path}.queuing"), &mut errors);
            }
        }
        super::conditions(object, &mut errors);
        errors
    }

    fn columns(&self) -> &[Column] {
        published("PriorityLevelConfiguration")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let spec = flowcontrol_v1::PriorityLevelConfiguration::of(object).spec();
        let queuing = spec.limited().limit_response().queuing().present();
        let or_none = |number: Option<i64>| number.map_or_else(|| "<none>".into(), Value::from);
        vec![
            name_cell(object),
            spec.type_().into(),
            or_none(spec.limited().nominal_concurrency_shares()),
            or_none(queuing.map(|queuing| queuing.queues())),
            or_none(queuing.map(|queuing| queuing.hand_size())),
            or_none(queuing.map(|queuing| queuing.queue_length_limit())),
            age_cell(object, now),
        ]
    }
}

fn shares(part: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let rules = [
        (
            "nominalConcurrencyShares",
            i64::MAX,
            "must be a non-negative integer",
        ),
        (
            "lendablePercent",
            100,
            "must be between 0 and 100, inclusive",
        ),
        (
            "borrowingLimitPercent",
            i64::MAX,
            "if specified, must be a non-negative integer",
        ),
    ];
    for (field, max, detail) in rules {
        if let Some(number) =
            integer(part, &format!("/{field}")).filter(|number| !(0..=max).contains(number))
        {
            errors.push(FieldError::invalid(
                format!("{path}.{field}"),
                &json!(number),
                detail,
            ));
        }
    }
}

/// Validates `type`, and that the object has the field of that type and of no other. `members` are
/// types and their fields.
fn union(
    object: &Value,
    types: &[&str],
    members: &[(&str, &str)],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let kind = text(object, "/type");
    if !kind.is_empty() {
        checks::one_of(kind, types, format!("{path}.type"), errors);
    }

    for (member, field) in members {
        let path = format!("{path}.{field}");
        match (*member == kind, object[*field].is_object()) {
            // An exempt level needs no settings.
            (true, false) if !LevelType::Exempt.is(kind) => {
                errors.push(FieldError::required(path, ""))
            }
            (false, true) => errors.push(FieldError {
                message: "Forbidden".to_owned(),
                ..FieldError::forbidden(path, "")
            }),
            _ => {}
        }
    }
    if kind.is_empty() {
        errors.push(FieldError::required(format!("{path}.type"), ""));
    }
}

fn queuing(
    queuing: flowcontrol_v1::QueuingConfiguration<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let queues = queuing.queues();
    let hand_size = queuing.hand_size();
    let mut invalid = |field: &str, number: i64, detail: &str| {
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(number),
            detail,
        ));
    };

    for (field, number) in [
        ("queueLengthLimit", queuing.queue_length_limit()),
        ("queues", queuing.queues()),
        ("handSize", queuing.hand_size()),
    ] {
        if number <= 0 {
            invalid(field, number, "must be positive");
        }
    }

    if queues > QUEUES_MAX {
        invalid(
            "queues",
            queues,
            &format!("must not be greater than {QUEUES_MAX}"),
        );
    }
    if hand_size > queues {
        invalid(
            "handSize",
            hand_size,
            &format!("should not be greater than queues ({queues})"),
        );
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row};

    #[test]
    fn queues_have_defaults() {
        let kind = kind(
            "flowcontrol.apiserver.k8s.io",
            "prioritylevelconfigurations",
        );
        let level = "{metadata: {name: a}, spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}}";
        assert_eq!(invalid(kind, level), "");
        let created = created_value(kind, level).to_string();
        assert_eq!(
            row(kind, &created),
            "a | Limited | 30 | 64 | 8 | 50 | <unknown>"
        );
    }

    #[test]
    fn levels_are_validated() {
        let kind = kind(
            "flowcontrol.apiserver.k8s.io",
            "prioritylevelconfigurations",
        );
        expect![[r#"
            spec.type: Invalid value: "Exempt": must be 'Exempt' if and only if `name` is 'exempt'"#]]
        .assert_eq(&invalid(kind, "{metadata: {name: a}, spec: {type: Exempt}}"));
        expect![[r#"
            spec.limited.lendablePercent: Invalid value: 101: must be between 0 and 100, inclusive
            spec.limited.limitResponse.queuing.handSize: Invalid value: 9: should not be greater than queues (2)"#]]
        .assert_eq(&invalid(
            kind,
            "{metadata: {name: a}, spec: {type: Limited, limited: {lendablePercent: 101, limitResponse: {type: Queue, queuing: {queues: 2, handSize: 9}}}}}",
        ));
    }
}
