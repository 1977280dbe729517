//! Conversion between version 1 and 2, as upstream does it: annotations keep what version 1 has no
//! fields for.

use kontiki_rules::keywords::Keyword;
use kontiki_schema::typed::{self, TypeMeta, autoscaling_v1 as v1, autoscaling_v2 as v2};
use serde_json::{Map, Value, json};

use super::metrics;
use super::types::{MetricType, TargetType};
use crate::catalog::json_fields::{is_set, items, set_default};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// A field of a metric's source or status. Version 1 is flat, and version 2 groups some fields.
struct Field {
    v1: &'static str,
    /// The object that has it in version 2, unless that is the source itself.
    group: Option<&'static str>,
    v2: &'static str,
}

const SHARED_FIELDS: [Field; 6] = [
    Field::plain("name", "name"),
    Field::plain("container", "container"),
    Field::plain("target", "describedObject"),
    Field::grouped("metricName", "metric", "name"),
    Field::grouped("selector", "metric", "selector"),
    Field::grouped("metricSelector", "metric", "selector"),
];
const SPEC_FIELDS: [Field; 3] = [
    Field::grouped("targetValue", "target", "value"),
    Field::grouped("targetAverageValue", "target", "averageValue"),
    Field::grouped("targetAverageUtilization", "target", "averageUtilization"),
];
const STATUS_FIELDS: [Field; 3] = [
    Field::grouped("currentValue", "current", "value"),
    Field::grouped("currentAverageValue", "current", "averageValue"),
    Field::grouped("currentAverageUtilization", "current", "averageUtilization"),
];

/// Converts an object of version 2 to version 1.
pub(super) fn from_v2(object: &mut Value) {
    TypeMeta::edit(object).api_version().set("autoscaling/v1");

    let mut autoscaler = v2::HorizontalPodAutoscaler::edit(object);
    let metrics = autoscaler.spec().metrics().take();
    let behavior = autoscaler.spec().behavior().take();
    let current = autoscaler.status().current_metrics().take();
    let conditions = autoscaler.status().conditions().take();

    let mut autoscaler = v1::HorizontalPodAutoscaler::edit(object);
    let metrics = items(&metrics, "").iter();
    if let Some(percent) = metrics.clone().find_map(cpu_target) {
        autoscaler
            .spec()
            .target_cpu_utilization_percentage()
            .set_json(percent.clone());
    }

    let mut status = autoscaler.status();
    let current = items(&current, "");
    if let Some(percent) = current_cpu(current) {
        status
            .current_cpu_utilization_percentage()
            .set_json(percent.clone());
    }
    status.current_replicas().set_default(0);
    status.desired_replicas().set_default(0);

    let others = metrics.filter(|metric| cpu_target(metric).is_none());
    let others = others.map(|metric| metric_from_v2(metric, &SPEC_FIELDS));
    let current = current.iter().map(|it| metric_from_v2(it, &STATUS_FIELDS));
    annotate(object, METRICS, &others.collect());
    annotate(
        object,
        BEHAVIOR,
        &with_case(&behavior, char::to_ascii_uppercase),
    );
    annotate(object, CURRENT_METRICS, &current.collect());
    annotate(object, CONDITIONS, &conditions);
}

/// Converts an object of version 1 to version 2.
pub(super) fn to_v2(object: &mut Value) {
    TypeMeta::edit(object).api_version().set("autoscaling/v2");

    let others = take_annotation(object, METRICS);
    let behavior = take_annotation(object, BEHAVIOR);
    let current = take_annotation(object, CURRENT_METRICS);
    let conditions = take_annotation(object, CONDITIONS);

    let mut autoscaler = v1::HorizontalPodAutoscaler::edit(object);
    let target_percent = autoscaler.spec().target_cpu_utilization_percentage().take();
    let percent = autoscaler
        .status()
        .current_cpu_utilization_percentage()
        .take();

    let mut autoscaler = v2::HorizontalPodAutoscaler::edit(object);
    let mut spec = autoscaler.spec();
    let others = items(&others, "").iter();
    let mut all: Vec<Value> = others.map(|it| metric_to_v2(it, &SPEC_FIELDS)).collect();
    all.extend(target_percent.as_i64().map(metrics::cpu));
    if !all.is_empty() {
        spec.metrics().set_items(all);
    }
    if behavior.is_object() {
        spec.behavior()
            .set_json(with_case(&behavior, char::to_ascii_lowercase));
    }

    let mut status = autoscaler.status();
    if current.is_array() || conditions.is_array() {
        status = status.create();
    }
    if let Some(all) = current.as_array() {
        let all = all.iter().map(|it| metric_to_v2(it, &STATUS_FIELDS));
        status.current_metrics().set_items(all);
    } else if percent.is_number() {
        let resource = json!({"name": "cpu", "current": {"averageUtilization": percent}});
        let metric = json!({"type": MetricType::Resource.name(), "resource": resource});
        status.current_metrics().set_items([metric]);
    }
    if conditions.is_array() {
        status.conditions().set_json(conditions);
    }
    // Version 2 omits it.
    if *status.current_replicas().json() == 0 {
        status.current_replicas().remove();
    }
}

/// The percentage of a metric of the one kind that version 1 has a field for.
fn cpu_target(metric: &Value) -> Option<&Value> {
    let metric = v2::MetricSpec::of(metric);
    let is_cpu = MetricType::Resource.is(metric.type_()) && metric.resource().name() == "cpu";
    utilization(metric.resource().target().json()).filter(|_| is_cpu)
}

fn current_cpu(metrics: &[Value]) -> Option<&Value> {
    let mut resources = metrics.iter().map(|it| v2::MetricStatus::of(it).resource());
    let cpu = resources.find(|resource| resource.name() == "cpu")?;
    utilization(cpu.current().json())
}

/// Any number counts, also a fraction, because no decoder has seen what comes from annotations.
fn utilization(amounts: &Value) -> Option<&Value> {
    amounts
        .get("averageUtilization")
        .filter(|percent| percent.is_number())
}

fn annotate(object: &mut Value, name: &str, note: &Value) {
    if is_set(note, "") {
        let mut metadata = typed::edit_metadata(object).create();
        metadata
            .annotations()
            .create()
            .entry(name)
            .set(note.to_string());
    }
}

/// Removes an annotation and parses it; `Null` if it is absent or malformed.
fn take_annotation(object: &mut Value, name: &str) -> Value {
    let mut metadata = typed::edit_metadata(object);
    let note = metadata.annotations().entry(name).take();
    if metadata
        .annotations()
        .json()
        .as_object()
        .is_some_and(Map::is_empty)
    {
        metadata.annotations().remove();
    }

    note.as_str()
        .and_then(|note| serde_json::from_str(note).ok())
        .unwrap_or_default()
}

impl Field {
    const fn plain(v1: &'static str, v2: &'static str) -> Self {
        Self {
            v1,
            group: None,
            v2,
        }
    }

    const fn grouped(v1: &'static str, group: &'static str, v2: &'static str) -> Self {
        Self {
            v1,
            group: Some(group),
            v2,
        }
    }

    /// The name in version 1, which is shorter for objects, and for selectors longer for external
    /// metrics.
    fn v1_name(&self, kind: MetricType) -> Option<&'static str> {
        match (kind, self.v1) {
            (MetricType::Object, "targetAverageValue" | "currentAverageValue") => {
                Some("averageValue")
            }
            (MetricType::External, "selector") => None,
            (MetricType::Object | MetricType::Pods, "metricSelector") => None,
            (_, name) => Some(name),
        }
    }
}

fn metric_from_v2(metric: &Value, fields: &[Field]) -> Value {
    let type_ = v2::MetricSpec::of(metric).type_();
    let mut converted = json!({"type": type_});
    let Some(kind) = MetricType::parse(type_) else {
        return converted;
    };

    let given = &metric[kind.field()];
    let mut source = json!({});
    for field in SHARED_FIELDS.iter().chain(fields) {
        let parent = field.group.map_or(given, |group| &given[group]);
        if let (Some(value), Some(name)) = (parent.get(field.v2), field.v1_name(kind)) {
            source[name] = value.clone();
        }
    }

    // Version 1 requires the value.
    if source.get("currentAverageUtilization").is_some() {
        set_default(&mut source, "currentAverageValue", "0");
    }
    converted[kind.field()] = source;
    converted
}

fn metric_to_v2(metric: &Value, fields: &[Field]) -> Value {
    let type_ = v2::MetricSpec::of(metric).type_();
    let mut converted = json!({"type": type_});
    let Some(kind) = MetricType::parse(type_) else {
        return converted;
    };

    let given = &metric[kind.field()];
    let mut source = json!({});
    for field in SHARED_FIELDS.iter().chain(fields) {
        let Some(value) = field.v1_name(kind).and_then(|name| given.get(name)) else {
            continue;
        };
        let parent = match field.group {
            Some(group) => &mut source[group],
            None => &mut source,
        };
        parent[field.v2] = value.clone();
    }

    // All kinds have their current value and their target in the same fields.
    let mut status = v2::ResourceMetricStatus::edit(&mut source);
    let current = status.view().current();
    if current.average_value() == "0" && current.average_utilization().is_some_and(|it| it != 0) {
        // It was only there because version 1 requires it.
        status.current().average_value().remove();
    }

    let mut spec = v2::ResourceMetricSource::edit(&mut source);
    let target_type = target_type(kind, spec.target().json());
    spec.target().type_().set(target_type);

    converted[kind.field()] = source;
    converted
}

/// Version 1 has no target type, so it follows from the fields that are there, even if null.
fn target_type(kind: MetricType, target: &Value) -> TargetType {
    let has = |name: &str| target.get(name).is_some();
    match kind {
        _ if has("averageUtilization") => TargetType::Utilization,
        MetricType::Object if !has("averageValue") => TargetType::Value,
        MetricType::External if has("value") => TargetType::Value,
        _ => TargetType::AverageValue,
    }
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
