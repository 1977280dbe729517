//! Checks and normalizes scalars.

use jiff::Timestamp;
use kontiki_encodings::bytes;
use kontiki_encodings::quantity;
use serde_json::{Map, Value};

use crate::table::{Element, Simpler};

/// Why a scalar is invalid.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Invalid {
    /// Another JSON type.
    Type,
    /// A number out of range.
    Number(String),
    /// An invalid string, with the message of Go's parser.
    Format(String),
}

/// Returns the normalized value.
pub(super) fn read(element: Element, value: Value) -> Result<Value, Invalid> {
    match (element, &value) {
        (Element::String, Value::String(_))
        | (Element::Bool, Value::Bool(_))
        | (Element::Double, Value::Number(_)) => Ok(value),
        (Element::Int32, Value::Number(number)) => match number.as_i64() {
            Some(n) if i32::try_from(n).is_ok() => Ok(value),
            _ => Err(Invalid::Number(number.to_string())),
        },
        (Element::Int64, Value::Number(number)) if number.is_i64() => Ok(value),
        (Element::Int64, Value::Number(number)) => Err(Invalid::Number(number.to_string())),
        (Element::Bytes, Value::String(text)) => bytes::decode(text)
            .map(|decoded| bytes::encode(&decoded).into())
            .map_err(Invalid::Format),
        (Element::Quantity, Value::Number(_) | Value::String(_)) => quantity::canonical(&value)
            .map(Value::from)
            .map_err(|error| Invalid::Format(error.to_string())),
        (Element::IntOrString, Value::String(_)) => Ok(value),
        (Element::IntOrString, Value::Number(_)) => read(Element::Int32, value),
        (Element::Time, Value::String(text)) => time(text, 0),
        (Element::MicroTime, Value::String(text)) => time(text, 6),
        (Element::Raw | Element::Fields, _)
        | (Element::SchemaOr(Simpler::Bool, _), Value::Bool(_)) => Ok(value),
        (Element::SchemaOr(Simpler::Bool, _), _) => Err(Invalid::Format(
            "boolean or JSON schema expected".to_owned(),
        )),
        _ => Err(Invalid::Type),
    }
}

/// The value of `null` in a list or map.
pub(super) fn zero(element: Option<Element>) -> Value {
    match element {
        None | Some(Element::Raw | Element::Fields | Element::Time | Element::MicroTime) => {
            Value::Null
        }
        Some(Element::String | Element::Bytes) => "".into(),
        Some(Element::Quantity) => "0".into(),
        Some(Element::Int32 | Element::Int64 | Element::Double | Element::IntOrString) => 0.into(),
        Some(Element::Bool | Element::SchemaOr(Simpler::Bool, _)) => false.into(),
        Some(Element::Message(_) | Element::SchemaOr(..)) => Value::Object(Map::new()),
    }
}

/// Go also takes bytes as a list of numbers. The error is an item that is no byte.
pub(super) fn listed_bytes(items: &[Value]) -> Result<Value, &Value> {
    let listed = items.iter().map(|item| {
        item.as_u64()
            .and_then(|number| u8::try_from(number).ok())
            .ok_or(item)
    });
    Ok(bytes::encode(&listed.collect::<Result<Vec<u8>, _>>()?).into())
}

/// Parses an RFC 3339 time. Returns it in UTC with `digits` fractional digits.
fn time(text: &str, digits: usize) -> Result<Value, Invalid> {
    match text.parse::<Timestamp>() {
        Ok(time) => Ok(format!("{time:.digits$}").into()),
        Err(_) => {
            let layout = if digits == 0 {
                "2006-01-02T15:04:05Z07:00"
            } else {
                "2006-01-02T15:04:05.000000Z07:00"
            };
            Err(Invalid::Format(format!(
                "parsing time {text:?} as {layout:?}: cannot parse {text:?} as \"2006\""
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scalars_are_normalized() {
        for (element, value, kept) in [
            (Element::Quantity, json!(2), json!("2")),
            (
                Element::Time,
                json!("2026-01-01T02:00:00+02:00"),
                json!("2026-01-01T00:00:00Z"),
            ),
            (
                Element::MicroTime,
                json!("2026-01-01T00:00:00.123456789Z"),
                json!("2026-01-01T00:00:00.123456Z"),
            ),
            (Element::IntOrString, json!("50%"), json!("50%")),
            (Element::Bytes, json!("aGk="), json!("aGk=")),
        ] {
            assert_eq!(read(element, value), Ok(kept));
        }

        assert_eq!(
            read(Element::Int32, json!(3_000_000_000_i64)),
            Err(Invalid::Number("3000000000".to_owned()))
        );
        assert_eq!(read(Element::IntOrString, json!(true)), Err(Invalid::Type));
        assert!(matches!(
            read(Element::Time, json!("yesterday")),
            Err(Invalid::Format(_))
        ));
        assert!(matches!(
            read(Element::Bytes, json!("a?")),
            Err(Invalid::Format(_))
        ));
    }
}
