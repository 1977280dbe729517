//! Conversion between version 1 and 2, as upstream does it: annotations keep what version 1 has no
//! fields for.

use serde_json::{Map, Value, json};

use super::metrics;
use crate::catalog::json_fields::{items, object_mut, remove, set_default, text};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// Where version 2 has the fields of a metric source or status. Version 1 names some differently
/// for each kind.
const SPEC_FIELDS: [(&str, &str, &str); 9] = [
    ("name", "name", ""),
    ("container", "container", ""),
    ("target", "describedObject", ""),
    ("metricName", "metric", "name"),
    ("selector", "metric", "selector"),
    ("metricSelector", "metric", "selector"),
    ("targetValue", "target", "value"),
    ("targetAverageValue", "target", "averageValue"),
    ("targetAverageUtilization", "target", "averageUtilization"),
];
const STATUS_FIELDS: [(&str, &str, &str); 9] = [
    ("name", "name", ""),
    ("container", "container", ""),
    ("target", "describedObject", ""),
    ("metricName", "metric", "name"),
    ("selector", "metric", "selector"),
    ("metricSelector", "metric", "selector"),
    ("currentValue", "current", "value"),
    ("currentAverageValue", "current", "averageValue"),
    ("currentAverageUtilization", "current", "averageUtilization"),
];

/// Converts an object of version 2 to version 1.
pub(super) fn from_v2(object: &mut Value) {
    if !object.is_object() {
        return;
    }
    object["apiVersion"] = "autoscaling/v1".into();

    let mut notes = Vec::new();
    if let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) {
        let all = remove(spec, "metrics").unwrap_or_default();
        let (cpu, others): (Vec<&Value>, Vec<&Value>) =
            items(&all, "").iter().partition(|metric| is_cpu(metric));
        if let Some(cpu) = cpu.first() {
            spec["targetCPUUtilizationPercentage"] =
                cpu["resource"]["target"]["averageUtilization"].clone();
        }
        let others: Vec<Value> = others
            .into_iter()
            .map(|metric| metric_from_v2(metric, &SPEC_FIELDS))
            .collect();
        notes.push((METRICS, Value::from(others)));
        // Upstream's annotation has Go's field names, which are capitalized.
        notes.push((
            BEHAVIOR,
            with_case(
                &remove(spec, "behavior").unwrap_or_default(),
                char::to_ascii_uppercase,
            ),
        ));
    }

    if let Some(status) = object.get_mut("status").filter(|status| status.is_object()) {
        let all = remove(status, "currentMetrics").unwrap_or_default();
        let is_cpu = |metric: &&Value| metric["resource"]["name"] == "cpu";
        if let Some(percent) = items(&all, "")
            .iter()
            .find(is_cpu)
            .map(|cpu| &cpu["resource"]["current"]["averageUtilization"])
            && percent.is_number()
        {
            status["currentCPUUtilizationPercentage"] = percent.clone();
        }
        let all: Vec<Value> = items(&all, "")
            .iter()
            .map(|metric| metric_from_v2(metric, &STATUS_FIELDS))
            .collect();
        notes.push((CURRENT_METRICS, all.into()));
        notes.push((CONDITIONS, remove(status, "conditions").unwrap_or_default()));
        set_default(status, "currentReplicas", 0);
        set_default(status, "desiredReplicas", 0);
    }

    for (name, note) in notes
        .into_iter()
        .filter(|(_, note)| crate::catalog::json_fields::is_set(note, ""))
    {
        let annotations =
            object_mut(object, "metadata").and_then(|metadata| object_mut(metadata, "annotations"));
        if let Some(annotations) = annotations {
            annotations[name] = note.to_string().into();
        }
    }
}

/// Converts an object of version 1 to version 2.
pub(super) fn to_v2(object: &mut Value) {
    if !object.is_object() {
        return;
    }
    object["apiVersion"] = "autoscaling/v2".into();

    let mut note = |name: &str| take_annotation(object, name);
    let others = note(METRICS);
    let behavior = note(BEHAVIOR);
    let current = note(CURRENT_METRICS);
    let conditions = note(CONDITIONS);

    if let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) {
        let mut all: Vec<Value> = items(&others, "")
            .iter()
            .map(|metric| metric_to_v2(metric, &SPEC_FIELDS))
            .collect();
        if let Some(percent) = remove(spec, "targetCPUUtilizationPercentage")
            .as_ref()
            .and_then(Value::as_i64)
        {
            all.push(metrics::cpu(percent));
        }
        if !all.is_empty() {
            spec["metrics"] = all.into();
        }
        if behavior.is_object() {
            spec["behavior"] = with_case(&behavior, char::to_ascii_lowercase);
        }
    }

    if current.is_array() || conditions.is_array() {
        set_default(object, "status", json!({}));
    }
    if let Some(status) = object.get_mut("status").filter(|status| status.is_object()) {
        let percent = remove(status, "currentCPUUtilizationPercentage").filter(Value::is_number);
        if current.is_array() {
            let all = items(&current, "")
                .iter()
                .map(|metric| metric_to_v2(metric, &STATUS_FIELDS));
            status["currentMetrics"] = all.collect();
        } else if let Some(percent) = percent {
            let resource = json!({"name": "cpu", "current": {"averageUtilization": percent}});
            status["currentMetrics"] = json!([{"type": "Resource", "resource": resource}]);
        }
        if conditions.is_array() {
            status["conditions"] = conditions;
        }
        // Version 2 omits it.
        if status["currentReplicas"] == 0 {
            remove(status, "currentReplicas");
        }
    }
}

fn is_cpu(metric: &Value) -> bool {
    metric["type"] == "Resource"
        && metric["resource"]["name"] == "cpu"
        && metric["resource"]["target"]["averageUtilization"].is_number()
}

/// Removes an annotation and parses it; `Null` if it is absent or malformed.
fn take_annotation(object: &mut Value, name: &str) -> Value {
    let Some(metadata) = object.get_mut("metadata") else {
        return Value::Null;
    };
    let Some(annotations) = metadata.get_mut("annotations") else {
        return Value::Null;
    };

    let note = remove(annotations, name);
    if annotations.as_object().is_some_and(Map::is_empty) {
        remove(metadata, "annotations");
    }
    note.and_then(|note| serde_json::from_str(note.as_str()?).ok())
        .unwrap_or_default()
}

/// The name in version 1, which is shorter for objects, and for selectors longer for external
/// metrics.
fn v1_name(field: &str, name: &'static str) -> Option<&'static str> {
    match (field, name) {
        ("object", "targetAverageValue" | "currentAverageValue") => Some("averageValue"),
        ("external", "selector") => None,
        ("object" | "pods", "metricSelector") => None,
        _ => Some(name),
    }
}

fn metric_from_v2(metric: &Value, fields: &[(&'static str, &str, &str)]) -> Value {
    let kind = text(metric, "/type");
    let mut converted = json!({"type": kind});
    let Some(field) = metrics::field(kind) else {
        return converted;
    };

    let mut source = json!({});
    for (name, outer, inner) in fields {
        let value = if inner.is_empty() {
            metric[field].get(outer)
        } else {
            metric[field][*outer].get(inner)
        };
        if let (Some(value), Some(name)) = (value, v1_name(field, name)) {
            source[name] = value.clone();
        }
    }

    // Version 1 requires the value.
    if source.get("currentAverageUtilization").is_some() {
        set_default(&mut source, "currentAverageValue", "0");
    }
    converted[field] = source;
    converted
}

fn metric_to_v2(metric: &Value, fields: &[(&'static str, &str, &str)]) -> Value {
    let kind = text(metric, "/type");
    let mut converted = json!({"type": kind});
    let Some(field) = metrics::field(kind) else {
        return converted;
    };

    let mut source = json!({});
    for (name, outer, inner) in fields {
        let Some(value) = v1_name(field, name).and_then(|name| metric[field].get(name)) else {
            continue;
        };
        if inner.is_empty() {
            source[*outer] = value.clone();
        } else if let Some(outer) = object_mut(&mut source, outer) {
            outer[*inner] = value.clone();
        }
    }

    if let Some(current) = source.get_mut("current")
        && current["averageValue"] == "0"
        && current["averageUtilization"]
            .as_i64()
            .is_some_and(|percent| percent != 0)
    {
        // It was only there because version 1 requires it.
        remove(current, "averageValue");
    }

    // Version 1 has no target type, so it follows from the fields that are set.
    if let Some(target) = source.get_mut("target") {
        let has = |name: &str| target.get(name).is_some();
        let kind = match field {
            _ if has("averageUtilization") => "Utilization",
            "object" if !has("averageValue") => "Value",
            "external" if has("value") => "Value",
            _ => "AverageValue",
        };
        target["type"] = kind.into();
    }
    converted[field] = source;
    converted
}

/// Upstream writes the behavior with the names of Go's fields: `ScaleUp`.
fn with_case(value: &Value, change: fn(&char) -> char) -> Value {
    let renamed = |name: &String| {
        name.chars()
            .take(1)
            .map(|c| change(&c))
            .chain(name.chars().skip(1))
            .collect()
    };
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(name, member): (&String, _)| -> (String, Value) {
                (renamed(name), with_case(member, change))
            })
            .collect(),
        Value::Array(items) => items.iter().map(|item| with_case(item, change)).collect(),
        other => other.clone(),
    }
}
