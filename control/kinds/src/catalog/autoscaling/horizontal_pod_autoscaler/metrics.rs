//! Metric sources, and how tables show them.

use kontiki_rules::keywords::Keyword;
use kontiki_rules::quantity;
use kontiki_schema::typed::autoscaling_v2 as v2;
use serde_json::{Value, json};

use super::types::{MetricType, TargetType};

/// Metrics shown in a row; the rest is only counted.
const SHOWN_MAX: usize = 2;

/// The processor time of pods, in percent of what they request.
pub(super) fn cpu(percent: i64) -> Value {
    let target = json!({"type": TargetType::Utilization.name(), "averageUtilization": percent});
    json!({"type": MetricType::Resource.name(), "resource": {"name": "cpu", "target": target}})
}

/// `cpu: 40%/50%, 3/10`.
pub(super) fn cell(object: &Value) -> Value {
    let autoscaler = v2::HorizontalPodAutoscaler::of(object);
    let specs = autoscaler.spec().metrics();
    let statuses = autoscaler.status().current_metrics().as_slice();
    if specs.is_empty() {
        return "<none>".into();
    }

    let shown = specs.iter().enumerate().take(SHOWN_MAX);
    let shown: Vec<String> = shown
        .map(|(index, spec)| current_and_target(spec, statuses.get(index).unwrap_or(&Value::Null)))
        .collect();
    let more = specs.len().saturating_sub(SHOWN_MAX);
    let shown = shown.join(", ");
    if more == 0 {
        shown.into()
    } else {
        format!("{shown} + {more} more...").into()
    }
}

fn current_and_target(spec: v2::MetricSpec<'_>, status: &Value) -> String {
    let Some(kind) = MetricType::parse(spec.type_()) else {
        return "<unknown type>".to_owned();
    };
    // All kinds have their target and their current value in the same fields.
    let source = v2::ResourceMetricSource::of(&spec.json()[kind.field()]);
    let current = v2::ResourceMetricStatus::of(&status[kind.field()]).current();
    let target = source.target();

    let amount = |value| quantity::canonical(value).unwrap_or_else(|_| "<unknown>".to_owned());
    let amounts = |current, target| format!("{}/{}", amount(current), amount(target));
    let averages = || amounts(current.average_value(), target.average_value());
    let is_average = target.json().get("averageValue").is_some();

    match (kind, is_average) {
        (MetricType::Pods, true) => averages(),
        (MetricType::Object | MetricType::External, true) => format!("{} (avg)", averages()),
        (MetricType::Pods | MetricType::Object | MetricType::External, false) => {
            amounts(current.value(), target.value())
        }
        (MetricType::Resource | MetricType::ContainerResource, true) => {
            format!("{}: {}", source.name(), averages())
        }
        (MetricType::Resource | MetricType::ContainerResource, false) => format!(
            "{}: {}/{}",
            source.name(),
            percent(current.average_utilization(), "<unknown>"),
            percent(target.average_utilization(), "<auto>")
        ),
    }
}

fn percent(number: Option<i64>, absent: &str) -> String {
    number.map_or_else(|| absent.to_owned(), |number| format!("{number}%"))
}
