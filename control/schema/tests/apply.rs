//! Server-side apply answers as Kubernetes does. `control/schema/oracle` recorded its answers in
//! `apply.jsonl`.

use kontiki_schema::Gvk;
use kontiki_schema::apply::{Writer, apply, track_update};
use kontiki_schema::structural::Schema;
use kontiki_schema::table::Shape;
use kontiki_schema::types::TypeRef;
use serde_json::{Map, Value, json};

const RECORDED: &str = include_str!("../oracle/apply.jsonl");

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().unwrap_or_default()
}

/// Replays one write. Returns our answer and upstream's.
fn replay(at: usize, step: &Value, live: Option<&Value>, gadget: &Schema) -> (Value, Value) {
    let given = step
        .get("apply")
        .or(step.get("update"))
        .expect("a step writes something");
    let type_ = match text(given, "kind") {
        "Gadget" => TypeRef::of_schema(gadget),
        "Widget" => TypeRef::Untyped,
        kind => TypeRef::of_kind(&Gvk::from_api_version(text(given, "apiVersion"), kind))
            .expect("a built-in kind"),
    };
    let subresource = text(step, "subresource");
    let now = format!("2020-01-01T00:00:{at:02}Z");
    let writer = Writer {
        manager: text(step, "manager"),
        api_version: text(given, "apiVersion"),
        subresource,
        now: &now,
        resets: if subresource.is_empty() {
            Writer::MAIN_RESETS
        } else {
            Writer::STATUS_RESETS
        },
    };
    if step.get("update").is_some() {
        let mut new = given.clone();
        track_update(type_, live, &mut new, &writer);
        return (managers(&new), managers(&step["result"]));
    }
    let force = step["force"].as_bool().unwrap_or_default();
    match apply(type_, live, given, &writer, force) {
        Ok(object) => {
            let mut expected = step["result"].clone();
            if live.is_none()
                && let Some(metadata) = expected["metadata"].as_object_mut()
            {
                metadata.shift_remove("uid");
            }
            (plain(type_, &object), plain(type_, &expected))
        }
        Err(error) => (refusal(&error.to_status()), refusal(&step["error"])),
    }
}

/// Message and causes of an error. The causes' order is random.
fn refusal(status: &Value) -> Value {
    let mut causes = status["details"]["causes"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    causes.sort_by_key(Value::to_string);
    json!({"code": status["code"], "message": status["message"], "causes": causes})
}

fn managers(object: &Value) -> Value {
    object["metadata"]["managedFields"].clone()
}

/// Returns the value without what Go's structs add or drop: `null`, empty lists and maps, and zeros
/// that are not optional.
fn plain(type_: TypeRef<'_>, value: &Value) -> Value {
    let Value::Object(fields) = value else {
        return value.clone();
    };
    let plain_field = |(name, value): (&String, &Value)| {
        let Some(TypeRef::Field(field)) = type_.field(name) else {
            return Some((name.clone(), value.clone()));
        };
        let value = match (field.shape, value) {
            (Shape::List, Value::Array(items)) => items
                .iter()
                .map(|item| plain(TypeRef::Item(field), item))
                .collect(),
            _ => plain(TypeRef::Field(field), value),
        };
        let is_empty =
            value == json!([]) || value == json!({}) || value == json!("") || value == json!(0);
        let is_optional = field.shape == Shape::One && !field.is_required;
        (!value.is_null() && (!is_empty || is_optional)).then(|| (name.clone(), value))
    };
    fields
        .iter()
        .filter_map(plain_field)
        .collect::<Map<String, Value>>()
        .into()
}

#[test]
fn answers_are_those_of_kubernetes() {
    let gadget: Value = serde_json::from_str(include_str!("../oracle/gadget.json")).unwrap();
    let gadget = Schema::parse(&gadget).unwrap();
    let (mut steps, mut different) = (0, 0);
    for line in RECORDED.lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let mut live: Option<&Value> = None;
        for (at, step) in case["steps"].as_array().unwrap().iter().enumerate() {
            let (ours, upstreams) = replay(at, step, live, &gadget);
            steps += 1;
            if ours != upstreams {
                different += 1;
                if different <= 8 {
                    println!(
                        "{}, step {at}: {}\n  ours:      {ours}\n  upstream's: {upstreams}\n",
                        case["name"],
                        {
                            let mut step = step.clone();
                            step.as_object_mut().unwrap().shift_remove("result");
                            step
                        }
                    );
                }
            }
            live = step.get("result").or(live);
        }
    }

    assert!(steps > 0, "no answers are recorded");
    assert_eq!(different, 0, "of {steps} answers");
}
