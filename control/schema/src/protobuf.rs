//! Decodes `application/vnd.kubernetes.protobuf` bodies to JSON and encodes responses, using the
//! schema table.
//!
//! A body is `k8s\0` and a `runtime.Unknown` with apiVersion, kind and the encoded message. Go's
//! protobuf encoder writes all non-pointer fields, even if zero, while its JSON encoder omits most
//! of them. Zero scalars are therefore dropped, except for pointers (`replicas: 0` is meaningful)
//! and fields that Go's JSON always contains. Unknown fields are skipped, because newer clients may
//! send them.

mod encode;
mod special;
mod wire;

use std::cell::Cell;

use serde_json::{Map, Value};

pub use encode::{ListEncoder, encode, encode_event};

use crate::Gvk;
use crate::limits;
use crate::status::ApiError;
use crate::table::{Element, Field, Message, MessageId, Shape, Simpler, Table};
use wire::{Reader, Wire};

const MAGIC: &[u8] = b"k8s\0";
/// Limits recursion. No API type is nested this deeply.
const DEPTH_MAX: u32 = 64;

/// Why a message is invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
enum DecodeError {
    #[error("truncated")]
    Truncated,
    #[error("unexpected wire type of field {0}")]
    WireType(u32),
    #[error("a string is not UTF-8")]
    Utf8,
    #[error("malformed {0}")]
    Malformed(&'static str),
    #[error("nested too deeply")]
    TooDeep,
    #[error("too many values")]
    TooMany,
}

/// Number of values and objects decoded so far.
#[derive(Debug, Default)]
struct Expansion {
    values: Cell<usize>,
    objects: Cell<usize>,
}

/// Depth of a value in its body.
#[derive(Clone, Copy)]
struct Position<'a> {
    depth: u32,
    expansion: &'a Expansion,
}

impl Position<'_> {
    fn deeper(self) -> Result<Self, DecodeError> {
        let depth = self.depth + 1;
        if depth > DEPTH_MAX {
            Err(DecodeError::TooDeep)
        } else {
            Ok(Self { depth, ..self })
        }
    }

    /// Counts a value before memory is allocated for it: an empty message takes only two bytes.
    fn count(self, element: Element) -> Result<(), DecodeError> {
        let Expansion { values, objects } = self.expansion;
        values.set(values.get() + 1);
        objects.set(objects.get() + usize::from(matches!(element, Element::Message(_))));
        let is_too_much =
            values.get() > limits::BODY_VALUES_MAX || objects.get() > limits::BODY_OBJECTS_MAX;
        if is_too_much {
            Err(DecodeError::TooMany)
        } else {
            Ok(())
        }
    }
}

/// Decodes a `k8s\0` envelope, including `apiVersion` and `kind`. 400 for an invalid message or an
/// unknown kind.
pub fn decode(body: &[u8]) -> Result<(Gvk, Value), ApiError> {
    decode_unknown(&open(body)?)
}

/// The `apiVersion` of a `k8s\0` envelope. 400 if it is invalid.
pub fn api_version(body: &[u8]) -> Result<&str, ApiError> {
    Ok(open(body)?.api_version)
}

/// Like [`decode`], for a message of a former version whose fields have the same numbers in
/// `api_version`.
pub fn decode_as(body: &[u8], api_version: &str) -> Result<Value, ApiError> {
    let unknown = Unknown {
        api_version,
        ..open(body)?
    };
    Ok(decode_unknown(&unknown)?.1)
}

fn open(body: &[u8]) -> Result<Unknown<'_>, ApiError> {
    let body = body.strip_prefix(MAGIC).ok_or_else(|| {
        ApiError::bad_request("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")
    })?;
    Unknown::parse(body)
        .map_err(|why| ApiError::bad_request(format!("invalid protobuf body: {why}")))
}

fn decode_unknown(unknown: &Unknown<'_>) -> Result<(Gvk, Value), ApiError> {
    let gvk = Gvk::from_api_version(unknown.api_version, unknown.kind);
    let Some(message) = Table::get().kind(&gvk) else {
        let Unknown {
            api_version, kind, ..
        } = unknown;
        return Err(ApiError::bad_request(format!(
            "no kind \"{kind}\" is registered for version \"{api_version}\""
        )));
    };

    let mut object = Map::new();
    object.insert("apiVersion".into(), unknown.api_version.into());
    object.insert("kind".into(), unknown.kind.into());
    let expansion = Expansion::default();
    decode_fields(
        &mut object,
        message,
        &[],
        unknown.raw,
        Position {
            depth: 0,
            expansion: &expansion,
        },
    )
    .map_err(|e| {
        let Gvk { version, kind, .. } = &gvk;
        ApiError::bad_request(format!(
            "{kind} in version \"{version}\" cannot be handled as a {kind}: proto: {e}"
        ))
    })?;
    Ok((gvk, Value::Object(object)))
}

/// `runtime.Unknown`.
#[derive(Default)]
struct Unknown<'a> {
    api_version: &'a str,
    kind: &'a str,
    raw: &'a [u8],
}

impl<'a> Unknown<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut unknown = Self::default();
        let mut fields = Reader::new(body);
        while let Some((tag, wire)) = fields.next()? {
            // `runtime.Unknown` is {1: {1: apiVersion, 2: kind}, 2: raw}.
            match tag {
                1 => {
                    let mut type_meta = Reader::new(wire.bytes(tag)?);
                    while let Some((tag, wire)) = type_meta.next()? {
                        match tag {
                            1 => unknown.api_version = wire.text(tag)?,
                            2 => unknown.kind = wire.text(tag)?,
                            _ => {}
                        }
                    }
                }
                2 => unknown.raw = wire.bytes(tag)?,
                _ => {}
            }
        }
        Ok(unknown)
    }
}

/// Decodes fields of `message` into `object`. `outer` are the field numbers of the inlined messages
/// that contain them.
fn decode_fields(
    object: &mut Map<String, Value>,
    message: &'static Message,
    outer: &[u16],
    bytes: &[u8],
    at: Position<'_>,
) -> Result<(), DecodeError> {
    let mut fields = Reader::new(bytes);
    while let Some((tag, wire)) = fields.next()? {
        let is_at = |field: &&Field| u32::from(field.tag) == tag && *field.outer_tags == *outer;
        if let Some(field) = message.fields().iter().find(is_at) {
            decode_field(object, field, tag, wire, at)?;
            continue;
        }

        let inlined = message.fields().iter().find_map(|field| {
            let inner = field.outer_tags.get(..=outer.len())?;
            (inner.starts_with(outer) && u32::from(inner[outer.len()]) == tag).then_some(inner)
        });
        if let Some(inner) = inlined {
            decode_fields(object, message, inner, wire.bytes(tag)?, at.deeper()?)?;
        }
    }
    Ok(())
}

fn decode_field(
    object: &mut Map<String, Value>,
    field: &'static Field,
    tag: u32,
    wire: Wire<'_>,
    at: Position<'_>,
) -> Result<(), DecodeError> {
    match field.shape {
        Shape::One => {
            if let Some(value) = decode_element(field.element, tag, wire, at)? {
                let is_kept = field.is_pointer || field.is_required || !is_zero(&value);
                if is_kept {
                    object.insert(field.name.to_owned(), value);
                } else {
                    // The last of several scalars wins, even if it is zero.
                    object.shift_remove(field.name);
                }
            }
        }
        Shape::List => {
            let list = object
                .entry(field.name)
                .or_insert_with(|| Value::Array(Vec::new()));
            let Value::Array(list) = list else {
                return Err(DecodeError::Malformed("list"));
            };
            decode_item(list, field, tag, wire, at)?;
        }
        Shape::Map | Shape::MapOfLists => {
            let (key, value) = decode_entry(field, tag, wire, at)?;
            let map = object
                .entry(field.name)
                .or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(map) = map else {
                return Err(DecodeError::Malformed("map"));
            };
            map.insert(key, value);
        }
    }
    Ok(())
}

/// Whether Go's JSON encoder omits this value of a non-pointer field.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}

fn decode_item(
    list: &mut Vec<Value>,
    field: &'static Field,
    tag: u32,
    wire: Wire<'_>,
    at: Position<'_>,
) -> Result<(), DecodeError> {
    let is_number = matches!(field.element, Element::Int32 | Element::Int64);
    match wire {
        Wire::Bytes(packed) if is_number => {
            let mut numbers = Reader::new(packed);
            while !numbers.is_empty() {
                let number = Wire::Varint(numbers.varint()?);
                list.extend(decode_element(field.element, tag, number, at)?);
            }
        }
        wire => list.extend(decode_element(field.element, tag, wire, at)?),
    }
    Ok(())
}

/// A map is a list of {1: key, 2: value} messages. A missing value is zero.
fn decode_entry(
    field: &'static Field,
    tag: u32,
    wire: Wire<'_>,
    at: Position<'_>,
) -> Result<(String, Value), DecodeError> {
    let mut key = String::new();
    let mut value = None;
    let mut entry = Reader::new(wire.bytes(tag)?);
    while let Some((tag, wire)) = entry.next()? {
        match tag {
            1 => key = wire.text(tag)?.to_owned(),
            2 if field.is_wrapped => {
                let mut items = Vec::new();
                let mut wrapped = Reader::new(wire.bytes(tag)?);
                while let Some((tag, wire)) = wrapped.next()? {
                    items.extend(decode_element(field.element, tag, wire, at)?);
                }
                value = Some(Value::Array(items));
            }
            2 => value = decode_element(field.element, tag, wire, at)?,
            _ => {}
        }
    }

    let value = value.unwrap_or_else(|| match (field.shape, field.element) {
        (Shape::MapOfLists, _) => Value::Array(Vec::new()),
        (_, Element::Message(_)) => Value::Object(Map::new()),
        (_, Element::Int32 | Element::Int64) => 0.into(),
        (_, Element::Bool) => false.into(),
        (_, Element::Time | Element::MicroTime | Element::Raw) => Value::Null,
        _ => "".into(),
    });
    Ok((key, value))
}

/// `None` for values that JSON omits: the zero time, and an empty raw extension.
fn decode_element(
    element: Element,
    tag: u32,
    wire: Wire<'_>,
    at: Position<'_>,
) -> Result<Option<Value>, DecodeError> {
    at.count(element)?;
    Ok(Some(match element {
        Element::String => wire.text(tag)?.into(),
        // Negative numbers are sign-extended to 64 bits.
        Element::Int32 => (wire.varint(tag)? as i32).into(),
        Element::Int64 => (wire.varint(tag)? as i64).into(),
        Element::Bool => (wire.varint(tag)? != 0).into(),
        Element::Double => f64::from_bits(wire.fixed64(tag)?).into(),
        Element::Bytes => special::base64(wire.bytes(tag)?),
        Element::Quantity => special::quantity(wire.bytes(tag)?)?,
        Element::IntOrString => special::int_or_string(wire.bytes(tag)?)?,
        Element::Time => return special::time(wire.bytes(tag)?, 0),
        Element::MicroTime => return special::time(wire.bytes(tag)?, 6),
        Element::Raw => return special::raw(wire.bytes(tag)?),
        Element::Fields => return special::fields(wire.bytes(tag)?),
        Element::Message(id) => {
            let mut object = Map::new();
            decode_fields(
                &mut object,
                Table::get().message(id),
                &[],
                wire.bytes(tag)?,
                at.deeper()?,
            )?;
            Value::Object(object)
        }
        Element::SchemaOr(simpler, id) => decode_schema_or(simpler, id, wire.bytes(tag)?, at)?,
    }))
}

/// {1: bool, 2: schema}, {1: schema, 2: schemas} or {1: schema, 2: strings}.
fn decode_schema_or(
    simpler: Simpler,
    id: MessageId,
    bytes: &[u8],
    at: Position<'_>,
) -> Result<Value, DecodeError> {
    let mut value = if simpler == Simpler::Bool {
        false.into()
    } else {
        Value::Null
    };
    let mut items = Vec::new();
    let mut fields = Reader::new(bytes);
    while let Some((tag, wire)) = fields.next()? {
        let schema = || decode_element(Element::Message(id), tag, wire, at);
        match (tag, simpler) {
            (1, Simpler::Bool) => value = (wire.varint(tag)? != 0).into(),
            (2, Simpler::List) => items.extend(schema()?),
            (2, Simpler::Strings) => items.push(wire.text(tag)?.into()),
            (1 | 2, _) => value = schema()?.unwrap_or_default(),
            _ => {}
        }
    }

    Ok(if items.is_empty() {
        value
    } else {
        Value::Array(items)
    })
}

#[cfg(test)]
mod tests;
