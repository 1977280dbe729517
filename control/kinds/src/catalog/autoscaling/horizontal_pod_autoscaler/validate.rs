//! Validation of autoscalers, in version 2.

use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_rules::names;
use kontiki_rules::quantity::Quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::autoscaling_v2 as v2;
use serde_json::{Value, json};

use super::types::{MetricType, TargetType};
use crate::catalog::checks;
use crate::catalog::core::resource_names;
use crate::catalog::field_rules::not_negative;
use crate::catalog::json_fields::text;

const STABILIZATION_MAX_S: i64 = 3600;
const PERIOD_MAX_S: i64 = 1800;

pub(super) fn spec(spec: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let spec = v2::HorizontalPodAutoscalerSpec::of(spec);
    let least = spec.min_replicas();
    let most = spec.max_replicas();
    not_negative(least, "spec.minReplicas", &mut errors);
    if least.is_some_and(|least| most < least) {
        let detail = "must be greater than or equal to `minReplicas`";
        errors.push(FieldError::invalid(
            "spec.maxReplicas",
            &most.into(),
            detail,
        ));
    }

    let scaled = spec.scale_target_ref().json();
    reference(scaled, "spec.scaleTargetRef", &mut errors);
    errors.extend(target_version(scaled));

    let all = spec.metrics();
    for (index, each) in all.iter().enumerate() {
        metric(each.json(), &format!("spec.metrics[{index}]"), &mut errors);
    }
    // Metrics of pods do not exist without pods.
    if least == Some(0)
        && !all.iter().any(|metric| {
            matches!(
                MetricType::parse(metric.type_()),
                Some(MetricType::Object | MetricType::External)
            )
        })
    {
        let detail = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.push(FieldError::forbidden("spec.metrics", detail));
    }

    let up = spec.behavior().scale_up();
    let down = spec.behavior().scale_down();
    for (direction, rules) in [("scaleUp", up), ("scaleDown", down)] {
        if rules.is_present() {
            scaling_rules(rules, &format!("spec.behavior.{direction}"), &mut errors);
        }
    }

    match most {
        0 => errors.push(FieldError::required("spec.maxReplicas", "")),
        ..0 => errors.push(FieldError::invalid(
            "spec.maxReplicas",
            &most.into(),
            "must be greater than or equal to 1",
        )),
        _ => {}
    }
    errors
}

/// Only ReplicationControllers are in the core group.
pub(super) fn target_version(target: &Value) -> Option<FieldError> {
    let target = v2::CrossVersionObjectReference::of(target);
    let version = target.api_version();
    let detail = match version.matches('/').count() {
        0 if KindName::ReplicationController.is(target.kind()) => return None,
        0 => "apiVersion must specify API group".to_owned(),
        1 => return None,
        _ => format!("unexpected GroupVersion string: {version}"),
    };
    Some(FieldError::invalid(
        "spec.scaleTargetRef.apiVersion",
        &version.into(),
        &detail,
    ))
}

fn reference(reference: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in ["kind", "name"] {
        path_segment(reference, field, path, "", errors);
    }
}

/// The field becomes a part of a URL.
fn path_segment(
    object: &Value,
    field: &str,
    path: &str,
    missing: &str,
    errors: &mut Vec<FieldError>,
) {
    let value = text(object, &format!("/{field}"));
    let path = format!("{path}.{field}");
    let detail = match value {
        "" => return errors.push(FieldError::required(path, missing)),
        "." | ".." => format!("may not be '{value}'"),
        _ if value.contains('/') => "may not contain '/'".to_owned(),
        _ if value.contains('%') => "may not contain '%'".to_owned(),
        _ => return,
    };
    errors.push(FieldError::invalid(path, &value.into(), &detail));
}

fn metric(metric: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let kind = v2::MetricSpec::of(metric).type_();
    if kind.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.type"),
            "must specify a metric source type",
        ));
    }
    let expected = MetricType::parse(kind);
    if expected.is_none() {
        errors.push(FieldError::not_supported(
            format!("{path}.type"),
            kind,
            MetricType::NAMES,
        ));
    }

    let kinds = [
        MetricType::Object,
        MetricType::External,
        MetricType::Pods,
        MetricType::Resource,
        MetricType::ContainerResource,
    ];
    let present: Vec<MetricType> = kinds
        .into_iter()
        .filter(|kind| metric[kind.field()].is_object())
        .collect();
    let path_of = |kind: MetricType| format!("{path}.{}", kind.field());
    // As upstream, only the first source is validated.
    if let Some(&first) = present.first() {
        source(first, &metric[first.field()], &path_of(first), errors);
    }

    if let Some(expected) = expected.filter(|expected| !present.contains(expected)) {
        let detail = "must populate information for the given metric source";
        errors.push(FieldError::required(path_of(expected), detail));
    }
    if present.len() > 1 {
        for extra in present.into_iter().filter(|kind| Some(*kind) != expected) {
            let detail = "must populate the given metric source only";
            errors.push(FieldError::forbidden(path_of(extra), detail));
        }
    }
}

fn source(kind: MetricType, source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    // Between them, these two have the fields of all kinds.
    let of_object = v2::ObjectMetricSource::of(source);
    let of_container = v2::ContainerResourceMetricSource::of(source);

    let resource = kind.is_of_resource();
    if kind == MetricType::Object {
        reference(
            of_object.described_object().json(),
            &format!("{path}.describedObject"),
            errors,
        );
    }
    if resource {
        if of_container.name().is_empty() {
            errors.push(FieldError::required(
                format!("{path}.name"),
                "must specify a resource name",
            ));
        } else if kind == MetricType::ContainerResource {
            resource_names::container(of_container.name(), &format!("{path}.name"), errors);
        }
    } else {
        path_segment(
            of_object.metric().json(),
            "name",
            &format!("{path}.metric"),
            "must specify a metric name",
            errors,
        );
    }

    if kind == MetricType::ContainerResource {
        match of_container.container() {
            "" => errors.push(FieldError::required(
                format!("{path}.container"),
                "must specify a container",
            )),
            name => errors.extend(names::dns1123_label(name).map(|message| {
                FieldError::invalid(format!("{path}.container"), &name.into(), &message)
            })),
        }
    }

    let goal = of_object.target();
    let path = format!("{path}.target");
    target(goal, &path, errors);

    let value = !goal.value().is_null();
    let average = !goal.average_value().is_null();
    let percent = goal.average_utilization().is_some();
    let missing = match kind {
        MetricType::Object if !value && !average => Some((
            "averageValue",
            "must set either a target value or averageValue",
        )),
        MetricType::External if !value && !average => Some((
            "averageValue",
            "must set either a target value for metric or a per-pod target",
        )),
        MetricType::Pods if !average => Some((
            "averageValue",
            "must specify a positive target averageValue",
        )),
        _ if resource && !percent && !average => Some((
            "averageUtilization",
            "must set either a target raw value or a target utilization",
        )),
        _ => None,
    };
    errors.extend(
        missing.map(|(name, detail)| FieldError::required(format!("{path}.{name}"), detail)),
    );

    if kind == MetricType::External && value && average {
        let detail = "may not set both a target value for metric and a per-pod target";
        errors.push(FieldError::forbidden(format!("{path}.value"), detail));
    }
    if resource && percent && average {
        let detail = "may not set both a target raw value and a target utilization";
        errors.push(FieldError::forbidden(
            format!("{path}.averageValue"),
            detail,
        ));
    }
}

fn target(target: v2::MetricTarget<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let kind = target.type_();
    if kind.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.type"),
            "must specify a metric target type",
        ));
    }
    if TargetType::parse(kind).is_none() {
        let detail = "must be either Utilization, Value, or AverageValue";
        errors.push(FieldError::invalid(
            format!("{path}.type"),
            &kind.into(),
            detail,
        ));
    }

    for field in ["value", "averageValue"] {
        let Some(value) = target.json().get(field) else {
            continue;
        };
        let detail = match Quantity::from_json(value) {
            Ok(quantity) if quantity.nanos > 0 => continue,
            Ok(_) => "must be positive".to_owned(),
            Err(error) => error.to_string(),
        };
        let shown = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(shown),
            &detail,
        ));
    }

    if let Some(percent) = target.average_utilization().filter(|percent| *percent < 1) {
        let path = format!("{path}.averageUtilization");
        errors.push(FieldError::invalid(
            path,
            &percent.into(),
            "must be greater than 0",
        ));
    }
}

fn scaling_rules(rules: v2::HPAScalingRules<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let at_most = |value: i64, field: &str, path: &str, most: i64| {
        let detail = format!("must be less than or equal to {most}");
        (value > most)
            .then(|| FieldError::invalid(format!("{path}.{field}"), &value.into(), &detail))
    };

    let field = "stabilizationWindowSeconds";
    let window_s = rules.stabilization_window_seconds().unwrap_or(0);
    if window_s < 0 {
        let detail = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &window_s.into(),
            detail,
        ));
    }
    errors.extend(at_most(window_s, field, path, STABILIZATION_MAX_S));

    let select = rules.select_policy().unwrap_or_default();
    let selects = ["Disabled", "Max", "Min"];
    checks::one_of(
        select,
        &selects,
        format_args!("{path}.selectPolicy"),
        errors,
    );

    let policies = rules.policies();
    if policies.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.policies"),
            "must specify at least one Policy",
        ));
    }

    for (index, policy) in policies.iter().enumerate() {
        let path = format!("{path}.policies[{index}]");
        let kind = policy.type_();
        let kinds = ["Percent", "Pods"];
        checks::one_of(kind, &kinds, format_args!("{path}.type"), errors);
        let period_s = policy.period_seconds();
        for (field, value) in [("value", policy.value()), ("periodSeconds", period_s)] {
            if value <= 0 {
                let detail = "must be greater than zero";
                errors.push(FieldError::invalid(
                    format!("{path}.{field}"),
                    &value.into(),
                    detail,
                ));
            }
        }
        errors.extend(at_most(period_s, "periodSeconds", &path, PERIOD_MAX_S));
    }

    if Quantity::from_json(rules.tolerance()).is_ok_and(|it| it.nanos < 0) {
        let path = format!("{path}.tolerance");
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(path, rules.tolerance(), detail));
    }
}
