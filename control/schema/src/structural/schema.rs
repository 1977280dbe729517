//! The parsed `openAPIV3Schema`: one node per value, small because large definitions have 20,000 of
//! them.
//!
//! Value validations under `allOf`, `anyOf`, `oneOf` and `not` are nodes too. [`Schema::parse`]
//! accepts whatever can be represented; whether a schema is structural is checked when the
//! definition is written.

use serde_json::Value;

use super::cel::Sizes;
use super::props::Props;
use crate::typed::{Items, apiextensions_v1 as v1};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Schema {
    pub type_: Type,
    pub is_nullable: bool,
    pub preserves_unknown_fields: bool,
    pub is_embedded_resource: bool,
    pub is_int_or_string: bool,
    list_type: Option<ListType>,
    map_type: Option<MapType>,
    /// Sorted by name.
    properties: Properties,
    pub additional: Additional,
    item: Option<Box<Schema>>,
    pub default: Option<Box<Value>>,
    list_map_keys: Box<[Box<str>]>,
    pub rules: Box<[Rule]>,
    pub limits: Option<Box<Limits>>,
    /// The sizes are for estimating the cost of rules.
    pub(crate) sizes: Sizes,
}

type Properties = Box<[(Box<str>, Schema)]>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Type {
    /// The type is not specified. That is allowed only with `x-kubernetes-int-or-string` or
    /// `x-kubernetes-preserve-unknown-fields`.
    #[default]
    Any,
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

/// `additionalProperties`.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Additional {
    #[default]
    Unspecified,
    /// `true` or `false`, without a schema.
    Allowed(bool),
    Schema(Box<Schema>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListType {
    Atomic,
    Set,
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapType {
    Atomic,
    Granular,
}

/// An entry of `x-kubernetes-validations`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub rule: String,
    pub message: String,
    pub message_expression: String,
    pub reason: Option<String>,
    pub field_path: String,
    pub optional_old_self: Option<bool>,
}

/// Value validations. Most nodes have none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits {
    pub format: Box<str>,
    pub pattern: Box<str>,
    pub maximum: Option<f64>,
    pub is_maximum_exclusive: bool,
    pub minimum: Option<f64>,
    pub is_minimum_exclusive: bool,
    pub multiple_of: Option<f64>,
    pub max_length: Option<i64>,
    pub min_length: Option<i64>,
    pub max_items: Option<i64>,
    pub min_items: Option<i64>,
    pub max_properties: Option<i64>,
    pub min_properties: Option<i64>,
    pub has_unique_items: bool,
    pub enumeration: Box<[Value]>,
    pub required: Box<[Box<str>]>,
    pub all_of: Box<[Schema]>,
    pub any_of: Box<[Schema]>,
    pub one_of: Box<[Schema]>,
    pub not: Option<Box<Schema>>,
}

/// What a [`Schema`] cannot represent.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unsupported {
    #[error("OpenAPIV3Schema '{0}' is not supported")]
    Keyword(&'static str),
    #[error("OpenAPIV3Schema 'items' must be a schema, but is an array")]
    ListOfItems,
}

impl Schema {
    /// Parses `JSONSchemaProps`. The error names an unsupported field.
    pub fn parse(props: &Value) -> Result<Self, String> {
        Self::read(Props::of(props)).map_err(|error| error.to_string())
    }

    pub(super) fn read(props: Props<'_>) -> Result<Self, Unsupported> {
        check_supported(props)?;

        let additional = match props.additional_properties() {
            Value::Null => Additional::Unspecified,
            Value::Bool(allowed) => Additional::Allowed(*allowed),
            schema => Additional::Schema(Box::new(Self::read(Props::of(schema))?)),
        };
        if props.items().is_array() {
            return Err(Unsupported::ListOfItems);
        }

        let limits = Limits::read(props)?;
        let default = props.default();
        let schema = Self {
            type_: props.known_type(),
            is_nullable: props.nullable(),
            preserves_unknown_fields: props.preserves_unknown_fields(),
            is_embedded_resource: props.x_kubernetes_embedded_resource(),
            is_int_or_string: props.x_kubernetes_int_or_string(),
            list_type: props.list_type(),
            map_type: props.map_type(),
            properties: read_properties(props)?,
            additional,
            item: read_optional(Props::of(props.items()))?,
            default: (!default.is_null()).then(|| Box::new(default.clone())),
            list_map_keys: texts(props.x_kubernetes_list_map_keys()),
            rules: props
                .x_kubernetes_validations()
                .iter()
                .map(Rule::read)
                .collect(),
            limits: (limits != Limits::default()).then(|| Box::new(limits)),
            sizes: Sizes::default(),
        };

        Ok(Self {
            sizes: Sizes::of(&schema),
            ..schema
        })
    }

    /// The schema of a property, or of any value if only `additionalProperties` has one.
    pub fn field(&self, name: &str) -> Option<&Self> {
        self.property(name).or_else(|| self.additional_schema())
    }

    /// The schema of a declared property.
    pub fn property(&self, name: &str) -> Option<&Self> {
        let at = self
            .properties
            .binary_search_by(|(known, _)| known.as_ref().cmp(name))
            .ok()?;
        Some(&self.properties[at].1)
    }

    /// Declared properties, sorted by name.
    pub fn properties(&self) -> impl ExactSizeIterator<Item = (&str, &Self)> {
        self.properties
            .iter()
            .map(|(name, schema)| (name.as_ref(), schema))
    }

    pub fn additional_schema(&self) -> Option<&Self> {
        if let Additional::Schema(schema) = &self.additional {
            Some(schema)
        } else {
            None
        }
    }

    /// The schema of a list's items.
    pub fn item(&self) -> Option<&Self> {
        self.item.as_deref()
    }

    pub fn list_type(&self) -> Option<ListType> {
        self.list_type
    }

    /// The fields that identify an item of a [`ListType::Map`] list.
    pub fn list_map_keys(&self) -> impl ExactSizeIterator<Item = &str> {
        self.keys().iter().map(AsRef::as_ref)
    }

    /// The same as a slice, for [`TypeRef`](crate::types::TypeRef).
    pub(crate) fn keys(&self) -> &[Box<str>] {
        &self.list_map_keys
    }

    pub fn map_type(&self) -> Option<MapType> {
        self.map_type
    }
}

impl Type {
    pub(super) fn named(name: &str) -> Self {
        match name {
            "array" => Self::Array,
            "boolean" => Self::Boolean,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "object" => Self::Object,
            "string" => Self::String,
            _ => Self::Any,
        }
    }

    /// Returns the name as a schema writes it, which is empty if the type is not specified.
    pub fn name(self) -> &'static str {
        match self {
            Self::Any => "",
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }
}

impl ListType {
    pub(super) const ALL: [Self; 3] = [Self::Atomic, Self::Set, Self::Map];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Atomic => "atomic",
            Self::Set => "set",
            Self::Map => "map",
        }
    }
}

impl MapType {
    pub(super) const ALL: [Self; 2] = [Self::Atomic, Self::Granular];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Atomic => "atomic",
            Self::Granular => "granular",
        }
    }
}

impl Rule {
    fn read(rule: v1::ValidationRule<'_>) -> Self {
        Self {
            rule: rule.rule().to_owned(),
            message: rule.message().to_owned(),
            message_expression: rule.message_expression().to_owned(),
            reason: rule.reason().map(str::to_owned),
            field_path: rule.field_path().to_owned(),
            optional_old_self: rule.optional_old_self(),
        }
    }
}

impl Limits {
    fn read(props: Props<'_>) -> Result<Self, Unsupported> {
        Ok(Self {
            format: props.format().into(),
            pattern: props.pattern().into(),
            maximum: props.maximum().as_f64(),
            is_maximum_exclusive: props.exclusive_maximum(),
            minimum: props.minimum().as_f64(),
            is_minimum_exclusive: props.exclusive_minimum(),
            multiple_of: props.multiple_of().as_f64(),
            max_length: props.max_length(),
            min_length: props.min_length(),
            max_items: props.max_items(),
            min_items: props.min_items(),
            max_properties: props.max_properties(),
            min_properties: props.min_properties(),
            has_unique_items: props.unique_items(),
            enumeration: props.enum_().as_slice().into(),
            required: texts(props.required()),
            all_of: read_all(props.all_of())?,
            any_of: read_all(props.any_of())?,
            one_of: read_all(props.one_of())?,
            not: read_optional(props.not())?,
        })
    }
}

fn read_optional(props: Props<'_>) -> Result<Option<Box<Schema>>, Unsupported> {
    let schema = props.present().map(Schema::read).transpose()?;
    Ok(schema.map(Box::new))
}

fn read_all<'a>(list: Items<'a, Props<'a>>) -> Result<Box<[Schema]>, Unsupported> {
    list.iter().map(Schema::read).collect()
}

fn read_properties(props: Props<'_>) -> Result<Properties, Unsupported> {
    let mut properties: Vec<(Box<str>, Schema)> = Vec::with_capacity(props.properties().len());
    for (name, property) in props.properties().iter() {
        properties.push((name.into(), Schema::read(property)?));
    }

    properties.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    Ok(properties.into())
}

fn texts<'a>(list: Items<'a, &'a str>) -> Box<[Box<str>]> {
    let texts = list.as_slice().iter().filter_map(Value::as_str);
    texts.map(Into::into).collect()
}

fn check_supported(props: Props<'_>) -> Result<(), Unsupported> {
    let is_set = |name: &str| match props.keyword(name) {
        None => false,
        Some(Value::String(text)) => !text.is_empty(),
        Some(Value::Object(map)) => name == "additionalItems" || !map.is_empty(),
        Some(_) => true,
    };

    let unsupported = [
        ("id", "id"),
        ("$schema", "schema"),
        ("$ref", "$ref"),
        ("patternProperties", "patternProperties"),
        ("dependencies", "dependencies"),
        ("additionalItems", "additionalItems"),
        ("definitions", "definitions"),
    ];
    match unsupported.into_iter().find(|(name, _)| is_set(name)) {
        Some((_, shown)) => Err(Unsupported::Keyword(shown)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_schema_is_read_into_a_tree() {
        let schema = Schema::parse(&json!({
            "type": "object",
            "properties": {
                "ports": {
                    "type": "array",
                    "x-kubernetes-list-type": "map",
                    "x-kubernetes-list-map-keys": ["port"],
                    "items": {"type": "object", "properties": {"port": {"type": "integer", "minimum": 1}}},
                },
                "labels": {"type": "object", "x-kubernetes-map-type": "atomic", "additionalProperties": {"type": "string"}},
            },
        }))
        .unwrap();
        let ports = schema.field("ports").unwrap();
        assert_eq!(ports.list_type(), Some(ListType::Map));
        assert_eq!(ports.list_map_keys().collect::<Vec<_>>(), ["port"]);

        let port = ports.item().unwrap().field("port").unwrap();
        assert_eq!(
            (port.type_, port.limits.as_ref().unwrap().minimum),
            (Type::Integer, Some(1.0))
        );

        let labels = schema.field("labels").unwrap();
        assert_eq!(labels.map_type(), Some(MapType::Atomic));
        assert_eq!(labels.field("app").unwrap().type_, Type::String);
        assert!(schema.field("other").is_none());
    }

    #[test]
    fn unsupported_fields_are_named() {
        for (props, error) in [
            (
                json!({"$ref": "#/x"}),
                "OpenAPIV3Schema '$ref' is not supported",
            ),
            (
                json!({"properties": {"a": {"id": "x"}}}),
                "OpenAPIV3Schema 'id' is not supported",
            ),
            (
                json!({"items": [{}]}),
                "OpenAPIV3Schema 'items' must be a schema, but is an array",
            ),
        ] {
            assert_eq!(Schema::parse(&props), Err(error.to_owned()));
        }
    }

    /// 20,000 nodes of a large definition then take a few megabytes.
    #[test]
    fn a_node_is_small() {
        assert!(size_of::<Schema>() <= 112, "{}", size_of::<Schema>());
    }
}
