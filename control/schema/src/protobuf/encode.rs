//! Encodes responses for clients that accept only protobuf.
//!
//! Unlike Go, it leaves out absent scalars instead of writing zeros. Go decodes both alike.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Value};

use super::MAGIC;
use crate::Gvk;
use crate::table::{Element, Field, Message, Shape, Simpler, Table};

const META_GROUP: &str = "meta.k8s.io";
const OBJECT_META: &str = "meta.v1.ObjectMeta";

/// Encodes an object, or a list such as `PodList`, with its `k8s\0` envelope. `None` for a kind
/// without protobuf, or if the object does not match its type.
pub fn encode(object: &Value, gvk: &Gvk) -> Option<Vec<u8>> {
    let members = object.as_object()?;
    let mut raw = Vec::new();
    let mut out = if let Some(message) = Table::get().kind(gvk) {
        fields(&mut raw, message, members, &[])?;
        envelope(gvk, raw.len())
    } else if gvk.group == META_GROUP && gvk.kind == "PartialObjectMetadata" {
        raw = metadata(1, OBJECT_META, members)?;
        envelope(gvk, raw.len())
    } else {
        let list = ListEncoder::new(gvk)?;
        for item in object["items"].as_array().into_iter().flatten() {
            list.write_item(&mut raw, item)?;
        }
        list.head(object, raw.len())?
    };

    out.extend_from_slice(&raw);
    Some(out)
}

/// Encodes a list item by item. Lists are not in the table: each has a `ListMeta` and its items.
#[derive(Clone, Debug)]
pub struct ListEncoder {
    gvk: Gvk,
    metadata_tag: u16,
    items_tag: u16,
    /// `None` for `PartialObjectMetadata`, which is not in the table either.
    item: Option<&'static Message>,
}

impl ListEncoder {
    /// `gvk` is that of the list. `None` if it has no protobuf.
    pub fn new(gvk: &Gvk) -> Option<Self> {
        let item = match (gvk.group.as_str(), gvk.kind.strip_suffix("List")?) {
            (META_GROUP, "PartialObjectMetadata") => None,
            (group, kind) => Some(Table::get().kind(&Gvk::new(group, &gvk.version, kind))?),
        };
        let (metadata_tag, items_tag) = match (item, gvk.version.as_str()) {
            (None, "v1beta1") => (2, 1),
            _ => (1, 2),
        };

        Some(Self {
            gvk: gvk.clone(),
            metadata_tag,
            items_tag,
            item,
        })
    }

    /// All that comes before the items. `items_size` is what [`Self::write_item`] writes for all
    /// of them. Of `list`, only the metadata is read.
    pub fn head(&self, list: &Value, items_size: usize) -> Option<Vec<u8>> {
        let metadata = metadata(self.metadata_tag, "meta.v1.ListMeta", list.as_object()?)?;
        let mut out = envelope(&self.gvk, metadata.len() + items_size);
        out.extend_from_slice(&metadata);
        Some(out)
    }

    /// Appends an item. `None` if it does not match its type.
    pub fn write_item(&self, out: &mut Vec<u8>, item: &Value) -> Option<()> {
        let item = item.as_object()?;
        let mut bytes = Vec::new();
        match self.item {
            Some(message) => fields(&mut bytes, message, item, &[])?,
            None => bytes = metadata(1, OBJECT_META, item)?,
        }

        put_bytes(out, self.items_tag, &bytes);
        Some(())
    }
}

/// All that comes before a message of `size` bytes.
fn envelope(gvk: &Gvk, size: usize) -> Vec<u8> {
    let api_version = if gvk.group.is_empty() {
        gvk.version.clone()
    } else {
        format!("{}/{}", gvk.group, gvk.version)
    };
    let mut type_meta = Vec::new();
    put_bytes(&mut type_meta, 1, api_version.as_bytes());
    put_bytes(&mut type_meta, 2, gvk.kind.as_bytes());

    let mut out = MAGIC.to_vec();
    put_bytes(&mut out, 1, &type_meta);
    put_length(&mut out, 2, size);
    out
}

/// The `metadata` of an object or a list, as the field `tag` of the type `message`.
fn metadata(tag: u16, message: &str, object: &Map<String, Value>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(Value::Object(metadata)) = object.get("metadata") {
        fields(&mut bytes, Table::get().named(message)?, metadata, &[])?;
    }

    let mut out = Vec::new();
    put_bytes(&mut out, tag, &bytes);
    Some(out)
}

/// Encodes a watch event, such as `ADDED`, with an object from [`encode`]. The stream puts its
/// length in front, as four bytes, most significant first.
pub fn encode_event(type_: &str, object: &[u8]) -> Vec<u8> {
    let mut raw = Vec::new();
    put_bytes(&mut raw, 1, object);
    let mut out = Vec::new();
    put_bytes(&mut out, 1, type_.as_bytes());
    put_bytes(&mut out, 2, &raw);
    out
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_number(out: &mut Vec<u8>, tag: u16, number: u64) {
    put_varint(out, u64::from(tag) << 3);
    put_varint(out, number);
}

fn put_length(out: &mut Vec<u8>, tag: u16, length: usize) {
    put_varint(out, u64::from(tag) << 3 | 2);
    put_varint(out, length as u64);
}

fn put_bytes(out: &mut Vec<u8>, tag: u16, bytes: &[u8]) {
    put_length(out, tag, bytes.len());
    out.extend_from_slice(bytes);
}

/// Encodes the fields of an object that the inlined message at `outer` contains.
fn fields(
    out: &mut Vec<u8>,
    message: &Message,
    object: &Map<String, Value>,
    outer: &[u16],
) -> Option<()> {
    let mut inlined = Vec::new();
    for field in message.fields() {
        let Some(value) = object.get(field.name).filter(|value| !value.is_null()) else {
            continue;
        };
        if *field.outer_tags == *outer {
            encode_field(out, field, value)?;
        } else if let Some(inner) = field.outer_tags.get(..=outer.len())
            && inner.starts_with(outer)
            && !inlined.contains(&inner)
        {
            let mut bytes = Vec::new();
            fields(&mut bytes, message, object, inner)?;
            put_bytes(out, inner[outer.len()], &bytes);
            inlined.push(inner);
        }
    }
    Some(())
}

fn encode_field(out: &mut Vec<u8>, field: &Field, value: &Value) -> Option<()> {
    match field.shape {
        Shape::One => element(out, field.tag, field.element, value)?,
        Shape::List => {
            for item in value.as_array()? {
                element(out, field.tag, field.element, item)?;
            }
        }
        Shape::Map | Shape::MapOfLists => {
            for (key, value) in value.as_object()? {
                let mut entry = Vec::new();
                put_bytes(&mut entry, 1, key.as_bytes());
                if field.shape == Shape::Map {
                    element(&mut entry, 2, field.element, value)?;
                } else {
                    // A protobuf map cannot hold a repeated value, so the list is a message of its
                    // own.
                    let mut items = Vec::new();
                    for item in value.as_array().into_iter().flatten() {
                        element(&mut items, 1, field.element, item)?;
                    }
                    put_bytes(&mut entry, 2, &items);
                }
                put_bytes(out, field.tag, &entry);
            }
        }
    }
    Some(())
}

fn element(out: &mut Vec<u8>, tag: u16, element_type: Element, value: &Value) -> Option<()> {
    let mut inner = Vec::new();
    match element_type {
        Element::String => inner.extend_from_slice(value.as_str()?.as_bytes()),
        // Negative numbers are sign-extended to 64 bits.
        Element::Int32 | Element::Int64 => {
            put_number(out, tag, value.as_i64()? as u64);
            return Some(());
        }
        Element::Bool => {
            put_number(out, tag, u64::from(value.as_bool()?));
            return Some(());
        }
        Element::Double => {
            // Wire type 1: a fixed 64-bit value.
            put_varint(out, u64::from(tag) << 3 | 1);
            out.extend_from_slice(&value.as_f64()?.to_le_bytes());
            return Some(());
        }
        Element::Bytes => inner = STANDARD.decode(value.as_str()?).ok()?,
        Element::Quantity => put_bytes(&mut inner, 1, value.as_str()?.as_bytes()),
        // {1: type, 2: number, 3: string}, where type 1 means a string.
        Element::IntOrString => match value {
            Value::String(text) => {
                put_number(&mut inner, 1, 1);
                put_bytes(&mut inner, 3, text.as_bytes());
            }
            number => put_number(&mut inner, 2, number.as_i64()? as u64),
        },
        // Go's zero time is an empty message.
        Element::Time | Element::MicroTime if value.is_null() => {}
        Element::Time | Element::MicroTime => {
            let time: Timestamp = value.as_str()?.parse().ok()?;
            put_number(&mut inner, 1, time.as_second() as u64);
            put_number(
                &mut inner,
                2,
                u64::from(time.subsec_nanosecond().unsigned_abs()),
            );
        }
        Element::Raw | Element::Fields => {
            put_bytes(&mut inner, 1, &serde_json::to_vec(value).ok()?)
        }
        Element::Message(id) => fields(
            &mut inner,
            Table::get().message(id),
            value.as_object()?,
            &[],
        )?,
        Element::SchemaOr(simpler, id) => {
            let schema = Element::Message(id);
            match (simpler, value) {
                (Simpler::Bool, Value::Bool(is_allowed)) => {
                    put_number(&mut inner, 1, u64::from(*is_allowed))
                }
                (Simpler::Bool, value) => {
                    put_number(&mut inner, 1, 1);
                    element(&mut inner, 2, schema, value)?;
                }
                (simpler, Value::Array(items)) => {
                    let item_type = if simpler == Simpler::Strings {
                        Element::String
                    } else {
                        schema
                    };
                    for item in items {
                        element(&mut inner, 2, item_type, item)?;
                    }
                }
                (_, value) => element(&mut inner, 1, schema, value)?,
            }
        }
    }

    put_bytes(out, tag, &inner);
    Some(())
}
