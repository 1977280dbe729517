//! Metric sources, and how tables show them.

use kontiki_rules::quantity;
use serde_json::{Value, json};

use crate::catalog::json_fields::{integer, items, text};

/// Metrics shown in a row; the rest is only counted.
const SHOWN_MAX: usize = 2;

/// The field of a metric that has its details.
pub(super) fn field(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "ContainerResource" => "containerResource",
        "External" => "external",
        "Object" => "object",
        "Pods" => "pods",
        "Resource" => "resource",
        _ => return None,
    })
}

/// The processor time of pods, in percent of what they request.
pub(super) fn cpu(percent: i64) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

/// `cpu: 40%/50%, 3/10`.
pub(super) fn cell(object: &Value) -> Value {
    let specs = items(object, "/spec/metrics");
    let statuses = items(object, "/status/currentMetrics");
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

fn current_and_target(spec: &Value, status: &Value) -> String {
    let kind = text(spec, "/type");
    let Some(field) = field(kind) else {
        return "<unknown type>".to_owned();
    };
    let source = &spec[field];
    let current = &status[field]["current"];
    let target = &source["target"];
    let amount =
        |value: &Value| quantity::canonical(value).unwrap_or_else(|_| "<unknown>".to_owned());
    let average = target.get("averageValue");

    if !matches!(kind, "Resource" | "ContainerResource") {
        let name = if average.is_some() {
            "averageValue"
        } else {
            "value"
        };
        let note = if average.is_some() && kind != "Pods" {
            " (avg)"
        } else {
            ""
        };
        return format!("{}/{}{note}", amount(&current[name]), amount(&target[name]));
    }

    let name = text(source, "/name");
    let percent = |value: &Value, absent: &str| {
        integer(value, "/averageUtilization")
            .map_or_else(|| absent.to_owned(), |percent| format!("{percent}%"))
    };
    match average {
        Some(average) => format!(
            "{name}: {}/{}",
            amount(&current["averageValue"]),
            amount(average)
        ),
        None => format!(
            "{name}: {}/{}",
            percent(current, "<unknown>"),
            percent(target, "<auto>")
        ),
    }
}
