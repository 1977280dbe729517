//! How large a value can be. Where its schema sets no limit, the size of a request does.

use std::collections::HashSet;

use crate::structural::cel::types::{Object, Type};
use crate::structural::cel::value::unescaped;
use crate::structural::{Schema, Type as SchemaType};

const REQUEST_SIZE_MAX: u64 = 3 << 20;
/// The largest size of a value, without the quotes or brackets around it.
const CONTENT_SIZE_MAX: u64 = REQUEST_SIZE_MAX - 2;
const CHARACTER_SIZE_MAX: u64 = 4;
const NAME_LENGTH_MAX: u64 = 253;
const DEVICE_ENTRIES_MAX: u64 = 32;
const DEVICE_DOMAIN_LENGTH_MAX: u64 = 63;
const DEVICE_NAME_LENGTH_MAX: u64 = 32;
const DEVICE_ATTRIBUTE_LENGTH_MAX: u64 = 64;

/// The sizes that take long to compute. Each schema keeps its own, because every term of a rule may
/// ask for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The size of the smallest valid value, as JSON.
    json_min: u32,
    /// The size of the longest string in `enum`.
    choice_max: u32,
}

impl Sizes {
    /// The schema's parts must already have theirs.
    pub fn of(schema: &Schema) -> Self {
        let choices = schema.limits.iter().flat_map(|limits| &limits.enumeration);
        let choice_max = choices
            .map(|choice| choice.as_str().map_or(0, str::len))
            .max()
            .unwrap_or(0);
        let [json_min, choice_max] =
            [json_size_min(schema), choice_max].map(|size| size.try_into().unwrap_or(u32::MAX));
        Self {
            json_min,
            choice_max,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(in crate::structural::cel) enum Shape<'s> {
    Declared(Object<'s>),
    /// The metadata of a resource, and what its schema says about them.
    Metadata(Option<&'s Schema>),
    /// A string that the schema does not declare, and its size.
    Text(u64),
    /// The variable of a device selector.
    Device,
    /// A device's attributes or capacities, by domain.
    Domains {
        are_attributes: bool,
    },
    /// The attributes or capacities of one domain, by name.
    Domain {
        are_attributes: bool,
    },
}

impl<'s> Shape<'s> {
    fn of(schema: &'s Schema) -> Self {
        Self::Declared(Object {
            schema,
            is_resource: schema.is_embedded_resource,
        })
    }

    fn schema(self) -> Option<&'s Schema> {
        if let Self::Declared(object) = self {
            Some(object.schema)
        } else {
            None
        }
    }

    pub(super) fn field(self, field: &str) -> Option<Self> {
        let name = unescaped(field);
        match (self, &*name) {
            (Self::Declared(object), "apiVersion" | "kind") if has_implied_head(object) => {
                Some(Self::Text(CONTENT_SIZE_MAX))
            }
            (Self::Declared(object), "metadata") if has_implied_head(object) => {
                Some(Self::Metadata(object.schema.property("metadata")))
            }
            (Self::Declared(object), name) => object.schema.property(name).map(Self::of),
            (Self::Metadata(schema), name) => {
                let limit = NAME_LENGTH_MAX - u64::from(name == "generateName");
                let declared = schema
                    .and_then(|schema| count(schema.property(name)?.limits.as_ref()?.max_length));
                Some(Self::Text(
                    declared.unwrap_or(limit).min(limit) * CHARACTER_SIZE_MAX,
                ))
            }
            (Self::Device, "driver") => Some(Self::Text(DEVICE_DOMAIN_LENGTH_MAX)),
            (Self::Device, name @ ("attributes" | "capacity")) => Some(Self::Domains {
                are_attributes: name == "attributes",
            }),
            (Self::Domain { are_attributes }, _) if are_attributes => self.element(),
            (Self::Text(_) | Self::Device | Self::Domains { .. } | Self::Domain { .. }, _) => None,
        }
    }

    /// A list's item or a map's value.
    pub(super) fn element(self) -> Option<Self> {
        match self {
            Self::Domains { are_attributes } => Some(Self::Domain { are_attributes }),
            Self::Domain { are_attributes } if are_attributes => {
                Some(Self::Text(DEVICE_ATTRIBUTE_LENGTH_MAX))
            }
            Self::Domain { .. } => Some(Self::Text(0)),
            _ => self
                .schema()
                .and_then(|schema| schema.item().or(schema.additional_schema()))
                .map(Self::of),
        }
    }

    /// A schema cannot limit the keys of a map, so they are free.
    pub(super) fn key(self) -> Option<Self> {
        match self {
            Self::Domains { .. } => Some(Self::Text(DEVICE_DOMAIN_LENGTH_MAX)),
            Self::Domain { .. } => Some(Self::Text(DEVICE_NAME_LENGTH_MAX)),
            _ => self.schema()?.additional_schema().map(|_| Self::Text(0)),
        }
    }

    /// Returns the largest size, in bytes or items. Numbers and objects have no size.
    pub(super) fn size_max(self) -> u64 {
        let schema = match self {
            Self::Declared(object) => object.schema,
            Self::Metadata(_) | Self::Device => return 0,
            Self::Domains { .. } | Self::Domain { .. } => return DEVICE_ENTRIES_MAX,
            Self::Text(size) => return size,
        };

        let limits = schema.limits.as_deref();
        if let Some(item) = schema.item() {
            let declared = limits.and_then(|limits| count(limits.max_items));
            declared.unwrap_or_else(|| {
                CONTENT_SIZE_MAX / (u64::from(item.sizes.json_min) + ",".len() as u64)
            })
        } else if let Some(value) = schema.additional_schema() {
            let declared = limits.and_then(|limits| count(limits.max_properties));
            declared.unwrap_or_else(|| {
                CONTENT_SIZE_MAX / (u64::from(value.sizes.json_min) + r#""ab":,"#.len() as u64)
            })
        } else if schema.type_ == SchemaType::String || schema.is_int_or_string {
            text_size_max(schema)
        } else {
            0
        }
    }
}

/// How often a value of this schema fits into a request.
pub fn occurrences_max(schema: &Schema) -> u64 {
    REQUEST_SIZE_MAX / (u64::from(schema.sizes.json_min) + 1)
}

/// Whether `apiVersion`, `kind` and `metadata` are those of any resource, because the schema does
/// not declare them all.
fn has_implied_head(object: Object<'_>) -> bool {
    let declares = |schema: &Schema, names: [&str; 2]| {
        names.iter().all(|name| schema.property(name).is_some())
    };
    let metadata = object.schema.property("metadata");
    let is_declared = declares(object.schema, ["apiVersion", "kind"])
        && metadata.is_some_and(|metadata| declares(metadata, ["name", "generateName"]));
    object.is_resource && !is_declared
}

fn text_size_max(schema: &Schema) -> u64 {
    let Some(limits) = &schema.limits else {
        return CONTENT_SIZE_MAX;
    };
    match (&*limits.format, count(limits.max_length)) {
        ("date", _) => 12,
        ("date-time" | "duration", _) => 32,
        ("byte", length) => length.unwrap_or(CONTENT_SIZE_MAX),
        (_, Some(length)) => length.saturating_mul(CHARACTER_SIZE_MAX),
        (_, None) if limits.enumeration.is_empty() || schema.is_int_or_string => CONTENT_SIZE_MAX,
        (_, None) => schema.sizes.choice_max.into(),
    }
}

fn json_size_min(schema: &Schema) -> usize {
    let limits = schema.limits.as_deref();
    // The length of the shortest JSON of each type, such as `true`, `"0"` or `"2006-01-02"`.
    match (schema.type_, limits.map_or("", |limits| &*limits.format)) {
        (SchemaType::Any | SchemaType::Integer | SchemaType::Number, _) => 1,
        (SchemaType::Boolean, _) => 4,
        (SchemaType::String, "duration") => 3,
        (SchemaType::String, "date") => 12,
        (SchemaType::String, "date-time") => 21,
        (SchemaType::String | SchemaType::Array, _) => 2,
        (SchemaType::Object, _) => {
            let required: HashSet<&str> = limits
                .iter()
                .flat_map(|limits| &limits.required)
                .map(AsRef::as_ref)
                .collect();
            // A client may leave out a required field that has a default.
            let sent = schema.properties().filter(|(name, property)| {
                required.contains(name)
                    && property.default.is_none()
                    && Type::of(property, false).is_some()
            });
            let sizes = sent.map(|(name, property)| {
                name.len() + r#""":,"#.len() + property.sizes.json_min as usize
            });
            2 + sizes.sum::<usize>()
        }
    }
}

fn count(limit: Option<i64>) -> Option<u64> {
    limit.map(|limit| limit.try_into().unwrap_or(0))
}
