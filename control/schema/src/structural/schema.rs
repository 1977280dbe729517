//! The parsed `openAPIV3Schema`: one node per value, small because large definitions have 20,000 of
//! them.
//!
//! Value validations under `allOf`, `anyOf`, `oneOf` and `not` are nodes too. [`Schema::parse`]
//! accepts whatever can be represented; whether a schema is structural is checked when the
//! definition is written.

use serde_json::{Map, Value};

use super::cel::Sizes;
use crate::typed::apiextensions_v1 as v1;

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

impl Schema {
    /// Parses `JSONSchemaProps`. The error names an unsupported field.
    pub fn parse(props: &Value) -> Result<Self, String> {
        let empty = Map::new();
        let props = Props(props.as_object().unwrap_or(&empty));
        props.check_supported()?;

        let additional = match props.get("additionalProperties") {
            None => Additional::Unspecified,
            Some(Value::Bool(allowed)) => Additional::Allowed(*allowed),
            Some(schema) => Additional::Schema(Box::new(Self::parse(schema)?)),
        };
        if props.get("items").is_some_and(Value::is_array) {
            return Err("OpenAPIV3Schema 'items' must be a schema, but is an array".to_owned());
        }

        let limits = Limits::parse(&props)?;
        let schema = Self {
            type_: Type::named(props.text("type")),
            is_nullable: props.flag("nullable"),
            preserves_unknown_fields: props.flag("x-kubernetes-preserve-unknown-fields"),
            is_embedded_resource: props.flag("x-kubernetes-embedded-resource"),
            is_int_or_string: props.flag("x-kubernetes-int-or-string"),
            list_type: match props.text("x-kubernetes-list-type") {
                "atomic" => Some(ListType::Atomic),
                "set" => Some(ListType::Set),
                "map" => Some(ListType::Map),
                _ => None,
            },
            map_type: match props.text("x-kubernetes-map-type") {
                "atomic" => Some(MapType::Atomic),
                "granular" => Some(MapType::Granular),
                _ => None,
            },
            properties: props.properties()?,
            additional,
            item: props.schema("items")?,
            default: props
                .get("default")
                .map(|default| Box::new(default.clone())),
            list_map_keys: props.texts("x-kubernetes-list-map-keys"),
            rules: props
                .list("x-kubernetes-validations")
                .iter()
                .map(Rule::parse)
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
    fn named(name: &str) -> Self {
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

impl Rule {
    fn parse(rule: &Value) -> Self {
        let rule = v1::ValidationRule::of(rule);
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
    fn parse(props: &Props<'_>) -> Result<Self, String> {
        Ok(Self {
            format: props.text("format").into(),
            pattern: props.text("pattern").into(),
            maximum: props.float("maximum"),
            is_maximum_exclusive: props.flag("exclusiveMaximum"),
            minimum: props.float("minimum"),
            is_minimum_exclusive: props.flag("exclusiveMinimum"),
            multiple_of: props.float("multipleOf"),
            max_length: props.integer("maxLength"),
            min_length: props.integer("minLength"),
            max_items: props.integer("maxItems"),
            min_items: props.integer("minItems"),
            max_properties: props.integer("maxProperties"),
            min_properties: props.integer("minProperties"),
            has_unique_items: props.flag("uniqueItems"),
            enumeration: props.list("enum").into(),
            required: props.texts("required"),
            all_of: props.schemas("allOf")?,
            any_of: props.schemas("anyOf")?,
            one_of: props.schemas("oneOf")?,
            not: props.schema("not")?,
        })
    }
}

/// `JSONSchemaProps` of a decoded definition. Absent, `null` and zero values are the same, as in
/// Go.
#[derive(Clone, Copy, Debug)]
pub(super) struct Props<'a>(pub(super) &'a Map<String, Value>);

impl<'a> Props<'a> {
    pub(super) fn get(&self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub(super) fn text(&self, name: &str) -> &'a str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.get(name).and_then(Value::as_bool).unwrap_or_default()
    }

    pub(super) fn integer(&self, name: &str) -> Option<i64> {
        self.get(name).and_then(Value::as_i64)
    }

    fn float(&self, name: &str) -> Option<f64> {
        self.get(name).and_then(Value::as_f64)
    }

    pub(super) fn list(&self, name: &str) -> &'a [Value] {
        self.get(name)
            .and_then(Value::as_array)
            .map_or(&[], Vec::as_slice)
    }

    fn texts(&self, name: &str) -> Box<[Box<str>]> {
        self.list(name)
            .iter()
            .filter_map(Value::as_str)
            .map(Into::into)
            .collect()
    }

    /// A single nested schema. A list of schemas is not one.
    pub(super) fn nested(&self, name: &str) -> Option<Props<'a>> {
        self.get(name).and_then(Value::as_object).map(Props)
    }

    /// A map of schemas such as `properties`.
    pub(super) fn nested_by_name(&self, name: &str) -> impl Iterator<Item = (&'a str, Props<'a>)> {
        let map = self.get(name).and_then(Value::as_object);
        map.into_iter()
            .flatten()
            .filter_map(|(name, schema)| Some((name.as_str(), Props(schema.as_object()?))))
    }

    pub(super) fn property(&self, name: &str) -> Option<Props<'a>> {
        self.get("properties")?.get(name)?.as_object().map(Props)
    }

    fn schema(&self, name: &str) -> Result<Option<Box<Schema>>, String> {
        self.get(name)
            .map(|schema| Schema::parse(schema).map(Box::new))
            .transpose()
    }

    fn schemas(&self, name: &str) -> Result<Box<[Schema]>, String> {
        self.list(name).iter().map(Schema::parse).collect()
    }

    fn properties(&self) -> Result<Properties, String> {
        let Some(map) = self.get("properties").and_then(Value::as_object) else {
            return Ok(Box::default());
        };
        let mut properties = map
            .iter()
            .map(|(name, schema)| Ok((name.as_str().into(), Schema::parse(schema)?)))
            .collect::<Result<Vec<(Box<str>, Schema)>, String>>()?;
        properties.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        Ok(properties.into())
    }

    fn check_supported(&self) -> Result<(), String> {
        let is_set = |name: &str| match self.get(name) {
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
        match unsupported.iter().find(|(name, _)| is_set(name)) {
            Some((_, shown)) => Err(format!("OpenAPIV3Schema '{shown}' is not supported")),
            None => Ok(()),
        }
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
