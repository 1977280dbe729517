//! The decoder: a serde visitor that tracks its position and the expected type.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use super::StrictError;
use super::leaf;
use crate::limits;
use crate::status::truncated;
use crate::table::{Element, Field, Message, Shape, Simpler, Table};

/// State of a decoding pass.
#[derive(Debug, Default)]
pub(super) struct Walk {
    /// The errors have no duplicates, and are at most [`limits::STRICT_ERRORS_MAX`].
    pub(super) strict_errors: Vec<StrictError>,
    /// Number of values and typed objects so far, aliases included.
    values: usize,
    objects: usize,
    /// The first type error. After it, only the syntax is checked.
    pub(super) type_error: Option<String>,
    path: Vec<Step>,
    /// The enclosing messages, innermost last.
    messages: Vec<&'static Message>,
    /// Enclosing [`Element::SchemaOr`]. In them, as in Go, unknown fields are dropped without an
    /// error.
    lenient_levels: usize,
    /// Whether a repeated field is decoded into its earlier value, see [`merge`].
    merges_duplicates: bool,
}

#[derive(Debug)]
enum Step {
    /// A message field.
    Field(&'static str),
    /// A map key, or a field without a schema.
    Key(String),
    Index(usize),
}

/// The expected type of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expect {
    Message(&'static Message),
    Field(&'static Field),
    /// An item of a list field, or a value of a map field.
    Element(&'static Field),
    /// A list in a map of lists.
    ListInMap(&'static Field),
    /// An item of a list that replaces a JSON schema, or base64.
    SimplerItem(Element),
    /// Any JSON.
    Anything,
}

/// The value at the current position. Decodes `null` as `None`.
pub(super) struct Node<'w> {
    pub(super) walk: &'w mut Walk,
    pub(super) expect: Expect,
}

impl Walk {
    /// Starts a walk for a JSON body. YAML becomes JSON before Go decodes it, and loses its
    /// duplicates on the way.
    pub(super) fn of_json() -> Self {
        Self {
            merges_duplicates: true,
            ..Self::default()
        }
    }

    /// Reports paths below `path`.
    pub(super) fn below(path: &str) -> Self {
        Self {
            path: vec![Step::Key(path.to_owned())],
            ..Self::default()
        }
    }

    /// `spec.containers[0].image`, ending with `last`, and truncated if long.
    fn path_to(&self, last: &str) -> String {
        let mut path = String::new();
        for step in &self.path {
            match step {
                Step::Index(at) => path.push_str(&format!("[{at}]")),
                Step::Field(name) => push_name(&mut path, name),
                Step::Key(name) => push_name(&mut path, name),
            }
            if path.len() > limits::FIELD_PATH_SIZE_MAX {
                break;
            }
        }
        push_name(&mut path, last);
        truncated(&path, limits::FIELD_PATH_SIZE_MAX).into_owned()
    }

    /// Records `unknown field "…"` or `duplicate field "…"`, up to the limit.
    fn strict_error(&mut self, what: fn(String) -> StrictError, field: &str) {
        if self.lenient_levels > 0 || self.strict_errors.len() >= limits::STRICT_ERRORS_MAX {
            return;
        }
        let error = what(self.path_to(field));
        if !self.strict_errors.contains(&error) {
            self.strict_errors.push(error);
        }
    }

    /// Counts a value before memory is allocated for it.
    fn count<E: Error>(&mut self) -> Result<(), E> {
        self.values += 1;
        if self.values > limits::BODY_VALUES_MAX {
            Err(E::custom(format_args!(
                "more than {} values",
                limits::BODY_VALUES_MAX
            )))
        } else {
            Ok(())
        }
    }

    /// Counts a typed object, which will grow by its defaults.
    fn count_object<E: Error>(&mut self) -> Result<(), E> {
        self.objects += 1;
        if self.objects > limits::BODY_OBJECTS_MAX {
            Err(E::custom(format_args!(
                "more than {} objects",
                limits::BODY_OBJECTS_MAX
            )))
        } else {
            Ok(())
        }
    }

    /// Reports a value of another type. Like Go, it names the innermost struct and the path without
    /// indices.
    fn wrong_type(&mut self, got: &str, expected: &str) {
        // Like Go, reports only the first such error.
        if self.type_error.is_some() {
            return;
        }

        let names: Vec<&str> = self
            .path
            .iter()
            .filter_map(|step| match step {
                Step::Field(name) => Some(*name),
                _ => None,
            })
            .collect();
        let place = match self.messages.last() {
            Some(message) if !names.is_empty() => {
                format!("struct field {}.{}", message.short_name(), names.join("."))
            }
            _ => "value".to_owned(),
        };
        self.fail(format!(
            "json: cannot unmarshal {got} into Go {place} of type {expected}"
        ));
    }

    fn fail(&mut self, error: String) {
        self.type_error.get_or_insert(error);
    }
}

fn push_name(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(&truncated(name, limits::FIELD_PATH_SIZE_MAX));
}

impl Expect {
    /// The name of the Go type.
    fn go_type(self) -> String {
        match self {
            Self::Message(message) => go_message(message),
            Self::Field(field) => match field.shape {
                Shape::One => go_element(field.element),
                Shape::List => format!("[]{}", go_element(field.element)),
                Shape::Map => format!("map[string]{}", go_element(field.element)),
                Shape::MapOfLists => format!("map[string][]{}", go_element(field.element)),
            },
            Self::Element(field) => go_element(field.element),
            Self::ListInMap(field) => format!("[]{}", go_element(field.element)),
            Self::SimplerItem(element) => go_element(element),
            Self::Anything => "interface {}".to_owned(),
        }
    }

    /// The expected scalar or message; `None` for a list or a map.
    fn element(self) -> Option<Element> {
        match self {
            Self::Field(field) if field.shape == Shape::One => Some(field.element),
            Self::Element(field) => Some(field.element),
            Self::SimplerItem(element) => Some(element),
            _ => None,
        }
    }

    fn message(self) -> Option<&'static Message> {
        match (self, self.element()) {
            (Self::Message(message), _) => Some(message),
            (_, Some(Element::Message(id) | Element::SchemaOr(_, id))) => {
                Some(Table::get().message(id))
            }
            _ => None,
        }
    }

    /// The items of a list that replaces a JSON schema.
    fn simpler_item(self) -> Option<Self> {
        match self.element() {
            Some(Element::SchemaOr(Simpler::List, id)) => {
                Some(Self::SimplerItem(Element::Message(id)))
            }
            Some(Element::SchemaOr(Simpler::Strings, _)) => {
                Some(Self::SimplerItem(Element::String))
            }
            _ => None,
        }
    }

    fn is_lenient(self) -> bool {
        matches!(self.element(), Some(Element::SchemaOr(..)))
    }

    fn is_untyped(self) -> bool {
        matches!(self, Self::Anything)
            || matches!(self.element(), Some(Element::Raw | Element::Fields))
    }
}

/// `v1.Container`.
fn go_message(message: &Message) -> String {
    let package = message.name.rsplit('.').nth(1).unwrap_or_default();
    format!("{package}.{}", message.short_name())
}

fn go_element(element: Element) -> String {
    let name = match element {
        // A time is decoded as a string first.
        Element::String | Element::Time | Element::MicroTime => "string",
        Element::Int32 => "int32",
        Element::Int64 => "int64",
        Element::Double => "float64",
        Element::Bool => "bool",
        Element::Bytes => "[]uint8",
        Element::Quantity => "resource.Quantity",
        Element::IntOrString => "intstr.IntOrString",
        Element::Raw => "runtime.RawExtension",
        Element::Fields => "v1.FieldsV1",
        Element::SchemaOr(Simpler::Bool, _) => "v1.JSONSchemaPropsOrBool",
        Element::SchemaOr(Simpler::List, _) => "v1.JSONSchemaPropsOrArray",
        Element::SchemaOr(Simpler::Strings, _) => "v1.JSONSchemaPropsOrStringArray",
        Element::Message(id) => return go_message(Table::get().message(id)),
    };
    name.to_owned()
}

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        self.walk.count()?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        Ok(self.scalar(value.into(), "bool"))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        Ok(self.scalar(value.into(), "number"))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        Ok(self.scalar(value.into(), "number"))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        let number = Number::from_f64(value).ok_or_else(|| E::custom("a number is not finite"))?;
        Ok(self.scalar(number.into(), "number"))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Self::Value, E> {
        Ok(self.scalar(value.into(), "string"))
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Self::Value, E> {
        Ok(self.scalar(value.into(), "string"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let Self { walk, expect } = self;
        let item = match expect {
            Expect::Field(field) if field.shape == Shape::List => Expect::Element(field),
            Expect::ListInMap(field) => Expect::Element(field),
            expect if expect.is_untyped() => Expect::Anything,
            // Go also reads a `[]byte` from a list of numbers.
            expect if matches!(expect.element(), Some(Element::Bytes)) => {
                Expect::SimplerItem(Element::Int64)
            }
            expect => match expect.simpler_item() {
                Some(item) => item,
                None => {
                    walk.wrong_type("array", &expect.go_type());
                    // The parser can only go on once the list is consumed.
                    while seq.next_element::<IgnoredAny>()?.is_some() {}
                    return Ok(None);
                }
            },
        };

        walk.lenient_levels += usize::from(expect.is_lenient());
        let mut items = Vec::new();
        loop {
            walk.path.push(Step::Index(items.len()));
            let next = seq.next_element_seed(Node {
                walk: &mut *walk,
                expect: item,
            })?;
            walk.path.pop();
            let Some(value) = next else { break };
            // As in Go, `null` in a list becomes the zero value.
            items.push(value.unwrap_or_else(|| leaf::zero(item.element())));
        }
        walk.lenient_levels -= usize::from(expect.is_lenient());

        if !matches!(expect.element(), Some(Element::Bytes)) {
            return Ok(Some(Value::Array(items)));
        }
        Ok(leaf::listed_bytes(&items)
            .inspect_err(|number| walk.wrong_type(&format!("number {number}"), "uint8"))
            .ok())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let Self { walk, expect } = self;
        if let Some(message) = expect.message() {
            walk.count_object()?;
            walk.messages.push(message);
            walk.lenient_levels += usize::from(expect.is_lenient());
            let object = message_fields(walk, message, map)?;
            walk.lenient_levels -= usize::from(expect.is_lenient());
            walk.messages.pop();
            return Ok(Some(Value::Object(object)));
        }

        let value = match expect {
            Expect::Field(field) if field.shape == Shape::Map => Expect::Element(field),
            Expect::Field(field) if field.shape == Shape::MapOfLists => Expect::ListInMap(field),
            expect if expect.is_untyped() => Expect::Anything,
            expect => {
                walk.wrong_type("object", &expect.go_type());
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                return Ok(None);
            }
        };

        let mut object = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            if object.contains_key(&key) {
                walk.strict_error(StrictError::Duplicate, &key);
            }
            walk.path.push(Step::Key(key.clone()));
            let entry = map.next_value_seed(Node {
                walk: &mut *walk,
                expect: value,
            })?;
            walk.path.pop();
            object.insert(key, entry.unwrap_or_else(|| leaf::zero(value.element())));
        }
        Ok(Some(Value::Object(object)))
    }
}

fn message_fields<'de, A: MapAccess<'de>>(
    walk: &mut Walk,
    message: &'static Message,
    mut map: A,
) -> Result<Map<String, Value>, A::Error> {
    let mut object = Map::new();
    let mut seen: Vec<&'static str> = Vec::new();
    while let Some(key) = map.next_key::<String>()? {
        let (name, expect) = match message.field(&key) {
            Some(field) => (field.name, Expect::Field(field)),
            None if message.is_kind && key == "apiVersion" => ("apiVersion", Expect::Anything),
            None if message.is_kind && key == "kind" => ("kind", Expect::Anything),
            None => {
                map.next_value::<IgnoredAny>()?;
                walk.strict_error(StrictError::Unknown, &key);
                continue;
            }
        };

        if seen.contains(&name) {
            walk.strict_error(StrictError::Duplicate, name);
        } else {
            seen.push(name);
        }

        walk.path.push(Step::Field(name));
        let value = map.next_value_seed(Node {
            walk: &mut *walk,
            expect,
        })?;
        walk.path.pop();

        match (value, object.get_mut(&key)) {
            (Some(value), Some(earlier)) if walk.merges_duplicates => merge(earlier, value, expect),
            (Some(value), _) => drop(object.insert(key, value)),
            (None, _) => {}
        }
    }
    Ok(object)
}

/// Go keeps what a struct or a map already has when it decodes into it again.
fn merge(earlier: &mut Value, later: Value, expect: Expect) {
    let is_map = matches!(expect, Expect::Field(field) if matches!(field.shape, Shape::Map | Shape::MapOfLists));
    match (earlier, later, expect.message()) {
        (Value::Object(earlier), Value::Object(later), Some(message)) => {
            for (name, value) in later {
                let expect = message.field(&name).map_or(Expect::Anything, Expect::Field);
                merge(earlier.entry(name).or_insert(Value::Null), value, expect);
            }
        }
        (Value::Object(earlier), Value::Object(later), None) if is_map => earlier.extend(later),
        (earlier, later, _) => *earlier = later,
    }
}

impl Node<'_> {
    fn scalar(self, value: Value, got: &str) -> Option<Value> {
        if self.expect.is_untyped() {
            return Some(value);
        }

        match self
            .expect
            .element()
            .map(|element| leaf::read(element, value))
        {
            Some(Ok(value)) => return Some(value),
            Some(Err(leaf::Invalid::Format(why))) => self.walk.fail(why),
            Some(Err(leaf::Invalid::Number(number))) => {
                self.walk
                    .wrong_type(&format!("number {number}"), &self.expect.go_type());
            }
            Some(Err(leaf::Invalid::Type)) | None => {
                self.walk.wrong_type(got, &self.expect.go_type())
            }
        }
        None
    }
}
