//! Reads stored objects, whoever wrote them, and tells whether clients can decode them.
//!
//! A client decodes a list as a whole, so one object that is too deep or has a field of the wrong
//! type would hide all others from it. [`parse`] cuts off what is too deep, and [`check_types`]
//! finds the rest. No error repeats a value, because errors are logged.

mod outline;

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_encodings::quantity::Quantity;
use serde_json::Value;

pub use outline::{Outline, outline};

use crate::limits::SERVED_DEPTH_MAX;
use crate::status::ApiError;
use crate::table::{Element, Field, Message, Shape, Table};
use crate::types::TypeRef;

/// serde_json replaces an object with this key by the JSON in its string, or fails.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";

/// Parses a stored object. Lists and objects at the deepest level that is served lose their
/// contents. `None` if it is not a JSON object.
pub fn parse(json: &[u8]) -> Option<Value> {
    serde_json::from_slice(&shallow(json)?)
        .ok()
        .filter(Value::is_object)
}

/// Works on the text, because the parser refuses deep documents.
fn shallow(json: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut kept = Vec::new();
    // Where the text begins that is to be kept and has not been copied yet.
    let mut rest = 0;
    let mut at = 0;
    let mut depth = 0_usize;
    let mut opened = 0;
    let mut is_too_deep = false;
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => {
                let end = string_end(json, at)?;
                if json[at + 1..end] == *RESERVED_KEY.as_bytes() && json.get(end + 1) == Some(&b':')
                {
                    return None;
                }
                at = end;
            }
            b'{' | b'[' => {
                depth += 1;
                is_too_deep |= depth > SERVED_DEPTH_MAX;
                if depth == SERVED_DEPTH_MAX {
                    opened = at;
                }
            }
            b'}' | b']' => {
                if depth == SERVED_DEPTH_MAX && std::mem::take(&mut is_too_deep) {
                    // The container at the limit keeps its brackets, and loses all that is between
                    // them.
                    kept.extend_from_slice(&json[rest..=opened]);
                    rest = at;
                }
                depth = depth.checked_sub(1)?;
            }
            _ => {}
        }
        at += 1;
    }

    if rest == 0 {
        return Some(json.into());
    }
    kept.extend_from_slice(&json[rest..]);
    Some(kept.into())
}

/// The position of the quote that closes the string which opens at `start`.
fn string_end(json: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    while at < json.len() {
        match json[at] {
            b'"' => return Some(at),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    None
}

/// Checks that [`parse`] will accept an object.
///
/// # Errors
/// 400 if it has the one key that our parser cannot read.
pub fn check_keys(value: &Value) -> Result<(), ApiError> {
    match value {
        Value::Object(map) if map.keys().any(|key| key == RESERVED_KEY) => Err(
            ApiError::bad_request(format!("the key {RESERVED_KEY:?} is reserved")),
        ),
        Value::Object(map) => map.values().try_for_each(check_keys),
        Value::Array(items) => items.iter().try_for_each(check_keys),
        _ => Ok(()),
    }
}

/// Checks that typed clients can decode an object. Of a custom resource, they know only the
/// metadata.
///
/// # Errors
/// The path of the first field that has a wrong type or format, without indices and keys.
pub fn check_types(type_: TypeRef<'_>, object: &Value) -> Result<(), String> {
    if let TypeRef::Message(message) = type_ {
        return check_message(message, object).map_err(|wrong| wrong.path());
    }
    let metadata = Table::get()
        .named("meta.v1.ObjectMeta")
        .expect("the table has the metadata");
    check_message(metadata, &object["metadata"]).map_err(|wrong| wrong.within("metadata").path())
}

/// A value of the wrong type or format, with the names of the fields around it, innermost first.
#[derive(Default)]
struct WrongType(Vec<String>);

impl WrongType {
    fn within(mut self, field: &str) -> Self {
        self.0.push(field.to_owned());
        self
    }

    fn path(&self) -> String {
        self.0.iter().rev().flat_map(|name| [".", name]).collect()
    }
}

fn check_message(message: &Message, value: &Value) -> Result<(), WrongType> {
    for (name, value) in value.as_object().ok_or_else(WrongType::default)? {
        if !value.is_null()
            && let Some(field) = message.field(name)
        {
            check_field(field, value).map_err(|wrong| wrong.within(name))?;
        }
    }
    Ok(())
}

fn check_field(field: &Field, value: &Value) -> Result<(), WrongType> {
    let one = |value: &Value| check_element(field.element, value);
    let list = |value: &Value| {
        value
            .as_array()
            .ok_or_else(WrongType::default)?
            .iter()
            .try_for_each(one)
    };

    match field.shape {
        Shape::One => one(value),
        Shape::List => list(value),
        Shape::Map => value
            .as_object()
            .ok_or_else(WrongType::default)?
            .values()
            .try_for_each(one),
        Shape::MapOfLists => value
            .as_object()
            .ok_or_else(WrongType::default)?
            .values()
            .filter(|list| !list.is_null())
            .try_for_each(list),
    }
}

fn check_element(element: Element, value: &Value) -> Result<(), WrongType> {
    let is_int32 = || {
        value
            .as_i64()
            .is_some_and(|number| i32::try_from(number).is_ok())
    };
    let is_right = match element {
        Element::Message(id) => return check_message(Table::get().message(id), value),
        Element::String => value.is_string(),
        Element::Int32 => is_int32(),
        Element::Int64 => value.is_i64(),
        Element::Double => value.is_number(),
        Element::Bool => value.is_boolean(),
        Element::Quantity if value.is_number() => true,
        Element::Time | Element::MicroTime if value.is_null() => true,
        Element::Bytes | Element::Quantity | Element::Time | Element::MicroTime => {
            value.as_str().is_some_and(|text| is_text_of(element, text))
        }
        Element::IntOrString => value.is_string() || is_int32(),
        Element::Raw | Element::Fields | Element::SchemaOr(..) => true,
    };

    if is_right {
        Ok(())
    } else {
        Err(WrongType::default())
    }
}

/// Whether a string has the format of its type.
fn is_text_of(element: Element, text: &str) -> bool {
    match element {
        Element::Bytes => STANDARD.decode(text).is_ok(),
        Element::Quantity => Quantity::parse(text).is_ok(),
        // Go has no years before 0, which are written with a sign.
        Element::Time | Element::MicroTime => {
            text.starts_with(|first: char| first.is_ascii_digit())
                && text.parse::<jiff::Timestamp>().is_ok()
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Gvk;
    use crate::nesting::depth;

    #[test]
    fn only_what_is_too_deep_is_cut_off() {
        for levels in [1, SERVED_DEPTH_MAX - 1, SERVED_DEPTH_MAX, 1_000_000] {
            let deep = format!("{}\"]\"{}", "[".repeat(levels), "]".repeat(levels));
            let text = format!(r#"{{"a":"\"[{{\\","b":{deep},"c":{deep},"d":1}}"#);
            let object = parse(text.as_bytes()).unwrap();
            assert_eq!(depth(&object), SERVED_DEPTH_MAX.min(levels + 1));
            assert_eq!(
                (&object["a"], &object["b"], &object["d"]),
                (&json!("\"[{\\"), &object["c"], &json!(1))
            );
            assert_eq!(
                text.len() == object.to_string().len(),
                levels < SERVED_DEPTH_MAX
            );
        }
    }

    #[test]
    fn anything_but_a_json_object_is_refused() {
        for text in [
            "",
            "k8s\0",
            "[]",
            "{",
            "}",
            "{\"a",
            "{\"a\\",
            &format!(r#"{{"a":{{"{RESERVED_KEY}":"1"}}}}"#),
        ] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
        let error = check_keys(&json!({"a": [{"b": 1, RESERVED_KEY: "1"}]})).unwrap_err();

        assert!(error.message.ends_with("is reserved"));
        assert!(parse(format!(r#"{{"a":"{RESERVED_KEY}"}}"#).as_bytes()).is_some());
    }

    #[test]
    fn a_wrong_type_is_named_without_its_value() {
        let pod = TypeRef::of_kind(&Gvk::new("", "v1", "Pod")).unwrap();
        for (object, expected) in [
            (
                json!({"metadata": {"creationTimestamp": null}, "spec": {"later": 1, "overhead": {"cpu": 1}}}),
                "",
            ),
            (
                json!({"spec": {"containers": [{"args": [null]}]}}),
                ".spec.containers.args",
            ),
            (json!({"spec": {"priority": 1_u64 << 31}}), ".spec.priority"),
            (
                json!({"spec": {"overhead": {"cpu": "much"}}}),
                ".spec.overhead",
            ),
            (
                json!({"metadata": {"labels": {"a": 1}}}),
                ".metadata.labels",
            ),
            (
                json!({"status": {"startTime": "-000001-01-01T00:00:00Z"}}),
                ".status.startTime",
            ),
            (json!({"status": "fine"}), ".status"),
        ] {
            assert_eq!(
                check_types(pod, &object).err().unwrap_or_default(),
                expected
            );
        }
        assert_eq!(
            check_types(TypeRef::Untyped, &json!({"metadata": {"uid": 1}})),
            Err(".metadata.uid".to_owned())
        );
    }
}
