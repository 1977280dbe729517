//! Conversions between types, and optional values.

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::times::{duration_text, parse_duration, timestamp};
use super::{Called, operators};
use crate::structural::errors::go_float;

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], budget: &mut Budget) -> Called<'v> {
    let [value] = args else {
        return operators::optional(function, args);
    };

    let failed = || {
        let to = match function {
            "duration" => "google.protobuf.Duration",
            "timestamp" => "google.protobuf.Timestamp",
            _ => function,
        };
        Error::failed(format!(
            "type conversion error from '{}' to '{to}'",
            value.type_name()
        ))
    };

    let converted = match (function, value) {
        ("dyn", _)
        | ("bool", Value::Bool(_))
        | ("int", Value::Int(_))
        | ("uint", Value::Uint(_)) => Some(value.clone()),
        ("duration", Value::Duration(_)) | ("timestamp", Value::Timestamp(_)) => {
            Some(value.clone())
        }
        ("double", Value::Double(_)) | ("bytes", Value::Bytes(_)) => Some(value.clone()),
        ("type", _) => Some(Value::Type(value.type_name())),
        ("string", _) => {
            if let Err(error) = budget.charge_text(value.size()) {
                return Some(Err(error));
            }
            to_text(value).map(Value::from)
        }
        ("int", Value::Uint(number)) => i64::try_from(*number).ok().map(Value::Int),
        // `as` would saturate, where CEL requires an error.
        ("int", Value::Double(number)) => {
            (number.abs() < i64::MAX as f64).then_some(Value::Int(*number as i64))
        }
        ("int", Value::String(text)) => text.parse().ok().map(Value::Int),
        ("int", Value::Timestamp(time)) => Some(Value::Int(time.as_second())),
        ("uint", Value::Int(number)) => u64::try_from(*number).ok().map(Value::Uint),
        ("uint", Value::Double(number)) => {
            (*number >= 0.0 && *number < u64::MAX as f64).then_some(Value::Uint(*number as u64))
        }
        ("uint", Value::String(text)) => text.parse().ok().map(Value::Uint),
        ("double", Value::Int(number)) => Some(Value::Double(*number as f64)),
        ("double", Value::Uint(number)) => Some(Value::Double(*number as f64)),
        ("double", Value::String(text)) => text.parse().ok().map(Value::Double),
        ("bytes", Value::String(text)) => Some(Value::Bytes(text.as_bytes().into())),
        ("bool", Value::String(text)) => match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(Value::Bool(false)),
            _ => None,
        },
        ("duration", Value::String(text)) => parse_duration(text).map(Value::Duration),
        ("duration", Value::Int(nanos)) => Some(Value::Duration(*nanos)),
        ("timestamp", Value::String(text)) => text.parse().ok().and_then(timestamp),
        ("timestamp", Value::Int(seconds)) => jiff::Timestamp::from_second(*seconds)
            .ok()
            .and_then(timestamp),
        _ => return operators::optional(function, args),
    };

    if let Value::String(text) = value
        && !matches!(function, "dyn" | "type" | "string")
        && let Err(error) = budget.charge(text.len() / 10)
    {
        return Some(Err(error));
    }
    Some(converted.ok_or_else(failed))
}

/// The text of a value, as `string()` returns it. Lists, maps and the like have none.
pub(in crate::structural::cel) fn to_text(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::String(text) => text.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(f64::INFINITY) => "+Inf".to_owned(),
        Value::Double(f64::NEG_INFINITY) => "-Inf".to_owned(),
        Value::Double(number) => go_float(*number),
        Value::Bytes(bytes) => String::from_utf8(bytes.to_vec()).ok()?,
        Value::Duration(nanos) => duration_text(*nanos),
        Value::Timestamp(time) => time.to_string(),
        Value::Ip(ip) => ip.to_string(),
        Value::Cidr(ip, length) => format!("{ip}/{length}"),
        Value::Type(name) => (*name).to_owned(),
        _ => return None,
    })
}
