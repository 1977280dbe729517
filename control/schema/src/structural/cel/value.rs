//! Values of expressions. JSON is not copied: it becomes a value where an expression reads it.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::IpAddr;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde_json::{Value as Json, json};

use super::budget::Error;
use super::containers::{Key, List, Map};
use super::functions::{Access, Decision, Semver, Url, parse_duration};
use crate::limits;
use crate::structural::errors::go_type;
use crate::structural::{Schema, Type as SchemaType};

#[derive(Clone, Debug)]
pub enum Value<'v> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'v>),
    Bytes(Rc<[u8]>),
    /// A duration in nanoseconds, like Go's.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'v>),
    Map(Map<'v>),
    Optional(Option<Rc<Value<'v>>>),
    /// The name of a type.
    Type(&'static str),
    /// A quantity in nano-units.
    Quantity(i128),
    Ip(IpAddr),
    Cidr(IpAddr, u8),
    Url(Rc<Url>),
    Semver(Rc<Semver>),
    Format(&'static str),
    /// `authorizer`, or what it is being asked.
    Access(Rc<Access<'v>>),
    Decision(Rc<Decision>),
}

#[derive(Clone, Debug)]
pub enum Text<'v> {
    Borrowed(&'v str),
    Owned(Rc<str>),
}

/// Names that stand for types.
pub(super) const TYPE_NAMES: [&str; 13] = [
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
];

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Owned(text) => text,
        }
    }
}

impl<'v> From<&'v Json> for Value<'v> {
    /// A value without a schema.
    fn from(json: &'v Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(*flag),
            Json::Number(number) => match number.as_i64() {
                Some(number) => Self::Int(number),
                None => Self::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(text) => Self::String(Text::Borrowed(text)),
            Json::Array(items) => Self::List(List::Json(items, None)),
            Json::Object(map) => Self::Map(Map::Json(map, None)),
        }
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::String(Text::Owned(text.into()))
    }
}

impl<'v> FromIterator<Value<'v>> for Value<'v> {
    fn from_iter<I: IntoIterator<Item = Self>>(items: I) -> Self {
        Self::List(List::Owned(items.into_iter().collect()))
    }
}

impl<'v> Value<'v> {
    /// A value with the type of its schema: times and durations are no strings, and `1` may be a
    /// double.
    pub fn typed(json: &'v Json, schema: &'v Schema) -> Result<Self, Error> {
        let format = schema.limits.as_ref().map_or("", |limits| &*limits.format);
        let invalid = |what: &str, text: &str| Error::failed(format!("Invalid {what} {text}"));
        Ok(match (schema.type_, json) {
            (_, Json::Null) if schema.is_nullable => Self::Null,
            (SchemaType::Any, _) => Self::from(json),
            (_, Json::Null) => {
                return Err(Error::failed(
                    "invalid data, got null for schema with nullable=false",
                ));
            }
            (SchemaType::Object, Json::Object(map)) => Self::Map(Map::Json(map, Some(schema))),
            (SchemaType::Array, Json::Array(items)) => Self::List(List::Json(items, Some(schema))),
            (SchemaType::Number, Json::Number(number)) => {
                Self::Double(number.as_f64().unwrap_or(f64::NAN))
            }
            // A whole number may be written as `1.0`.
            (SchemaType::Integer, Json::Number(number)) => Self::Int(
                number
                    .as_i64()
                    .unwrap_or_else(|| number.as_f64().unwrap_or_default() as i64),
            ),
            (SchemaType::String, Json::String(text)) => match format {
                "duration" => {
                    Self::Duration(parse_duration(text).ok_or_else(|| invalid("duration", text))?)
                }
                "date-time" => Self::Timestamp(
                    text.parse()
                        .map_err(|_| invalid("date-time formatted string", text))?,
                ),
                "date" => {
                    let time = format!("{text}T00:00:00Z").parse();
                    Self::Timestamp(time.map_err(|_| invalid("date formatted string", text))?)
                }
                "byte" => Self::Bytes(
                    STANDARD
                        .decode(text)
                        .map_err(|_| invalid("byte formatted string", text))?
                        .into(),
                ),
                _ => Self::from(json),
            },
            (SchemaType::Boolean, Json::Bool(_)) => Self::from(json),
            (type_, _) => return Err(wrong_data(type_, json)),
        })
    }

    pub(super) fn of_part(json: &'v Json, schema: Option<&'v Schema>) -> Result<Self, Error> {
        schema.map_or_else(|| Ok(Self::from(json)), |schema| Self::typed(json, schema))
    }

    /// A map with text keys, such as `variables` of a policy.
    pub fn map(entries: impl IntoIterator<Item = (String, Self)>) -> Self {
        let entries = entries
            .into_iter()
            .map(|(name, value)| (Key::String(name.into()), value));
        Self::Map(Map::Owned(Rc::new(entries.collect())))
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Ip(_) => "net.IP",
            Self::Cidr(..) => "net.CIDR",
            Self::Url(_) => "kubernetes.URL",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Access(_) => "kubernetes.authorization.Authorizer",
            Self::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// The value as JSON, if it has such a form.
    pub fn to_json(&self) -> Result<Json, Error> {
        Ok(match self {
            Self::Null | Self::Optional(None) => Json::Null,
            Self::Bool(flag) => json!(flag),
            Self::Int(number) => json!(number),
            Self::Uint(number) => json!(number),
            Self::Double(number) => json!(number),
            Self::Optional(Some(value)) => value.to_json()?,
            Self::List(List::Json(items, _)) => Json::Array(items.to_vec()),
            Self::List(List::Owned(items)) => {
                Json::Array(items.iter().map(Value::to_json).collect::<Result<_, _>>()?)
            }
            Self::Map(Map::Json(map, _)) => Json::Object((*map).clone()),
            Self::Map(Map::Owned(map) | Map::Domains(map)) => {
                let entry =
                    |(key, value): (&Key, &Value<'_>)| Ok((key.to_string(), value.to_json()?));
                Json::Object(map.iter().map(entry).collect::<Result<_, Error>>()?)
            }
            Self::Bytes(bytes) => STANDARD.encode(bytes).into(),
            _ => super::functions::to_text(self)
                .ok_or_else(|| Error::failed(format!("{} has no JSON form", self.type_name())))?
                .into(),
        })
    }

    /// About how many bytes and parts it has, at most [`limits::CEL_VALUE_SIZE_MAX`]. Parts that
    /// occur repeatedly count repeatedly.
    pub(super) fn size(&self) -> usize {
        self.size_up_to(limits::CEL_VALUE_SIZE_MAX)
    }

    /// Takes time proportional to the result.
    pub(super) fn size_up_to(&self, max: usize) -> usize {
        let mut left = max;
        self.measure(&mut left).map_or(max, |()| max - left)
    }

    /// `None` as soon as nothing is left.
    fn measure(&self, left: &mut usize) -> Option<()> {
        let own = match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::Url(url) => url.size(),
            _ => 1,
        };
        *left = left.checked_sub(own + 1)?;

        match self {
            Self::List(List::Json(all, _)) => all.iter().try_for_each(|it| measure_json(it, left)),
            Self::Map(Map::Json(all, _)) => all.values().try_for_each(|it| measure_json(it, left)),
            Self::List(List::Owned(all)) => all.iter().try_for_each(|it| it.measure(left)),
            Self::Map(Map::Owned(all) | Map::Domains(all)) => {
                all.values().try_for_each(|it| it.measure(left))
            }
            Self::Optional(Some(value)) => value.measure(left),
            _ => Some(()),
        }
    }

    /// Whether it is its type's default, which `optional.ofNonZeroValue` takes for none.
    pub(super) fn is_zero(&self) -> bool {
        match self {
            Self::Null | Self::Optional(None) => true,
            Self::Bool(flag) => !flag,
            Self::Int(number) | Self::Duration(number) => *number == 0,
            Self::Uint(number) => *number == 0,
            Self::Double(number) => *number == 0.0,
            Self::String(text) => text.is_empty(),
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::List(list) => list.len() == 0,
            Self::Map(map) => map.len() == 0,
            _ => false,
        }
    }

    /// The order of values that have one. Numbers compare across types.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(b)),
            (Self::String(a), Self::String(b)) => Some((**a).cmp(&**b)),
            (Self::Bytes(a), Self::Bytes(b)) => Some(a.cmp(b)),
            (Self::Duration(a), Self::Duration(b)) => Some(a.cmp(b)),
            (Self::Timestamp(a), Self::Timestamp(b)) => Some(a.cmp(b)),
            (Self::Quantity(a), Self::Quantity(b)) => Some(a.cmp(b)),
            (Self::Double(a), b) => a.partial_cmp(&b.as_double()?),
            (a, Self::Double(b)) => a.as_double()?.partial_cmp(b),
            (a, b) => Some(a.as_integer()?.cmp(&b.as_integer()?)),
        }
    }

    fn as_double(&self) -> Option<f64> {
        match self {
            Self::Double(number) => Some(*number),
            other => Some(other.as_integer()? as f64),
        }
    }

    fn as_integer(&self) -> Option<i128> {
        match self {
            Self::Int(number) => Some((*number).into()),
            Self::Uint(number) => Some((*number).into()),
            _ => None,
        }
    }
}

/// Validation finds such values first, except for those that an update does not change.
fn wrong_data(expected: SchemaType, json: &Json) -> Error {
    let expected = match expected {
        SchemaType::Object => "a map for the provided schema with type=object",
        SchemaType::Array => "an array for the provided schema with type=array",
        SchemaType::Integer => "int",
        SchemaType::Number => "float",
        SchemaType::Boolean => "bool",
        SchemaType::String | SchemaType::Any => "string",
    };
    let got = if expected.starts_with('a') {
        String::new()
    } else {
        format!(", got {}", go_type(json))
    };
    Error::failed(format!("invalid data, expected {expected}{got}"))
}

fn measure_json(json: &Json, left: &mut usize) -> Option<()> {
    *left = left.checked_sub(json.as_str().map_or(1, str::len) + 1)?;
    match json {
        Json::Array(items) => items.iter().try_for_each(|item| measure_json(item, left)),
        Json::Object(map) => map.values().try_for_each(|value| measure_json(value, left)),
        _ => Some(()),
    }
}

impl PartialEq for Value<'_> {
    /// Values of different types are unequal, except for numbers. So are values that cannot be
    /// read.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::List(a), Self::List(b)) => a == b,
            (Self::Map(a), Self::Map(b)) => a == b,
            (Self::Optional(a), Self::Optional(b)) => a == b,
            (Self::Type(a), Self::Type(b)) | (Self::Format(a), Self::Format(b)) => a == b,
            (Self::Ip(a), Self::Ip(b)) => a == b,
            (Self::Cidr(a, length), Self::Cidr(b, other_length)) => {
                a == b && length == other_length
            }
            (Self::Url(a), Self::Url(b)) => a == b,
            (Self::Semver(a), Self::Semver(b)) => a == b,
            _ => self.compare(other) == Some(Ordering::Equal),
        }
    }
}

/// What expressions may read of an object's metadata.
pub(super) fn metadata_schema() -> &'static Schema {
    static METADATA: LazyLock<Schema> = LazyLock::new(|| {
        let text = json!({"type": "string"});
        let schema = json!({"type": "object", "properties": {"name": text, "generateName": text}});
        Schema::parse(&schema).expect("the schema is valid")
    });
    &METADATA
}

/// Words that are no identifiers.
pub const RESERVED_WORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Turns the name of a field in an expression into the actual one: `x__dash__y` into `x-y`,
/// `__in__` into `in`.
pub(super) fn unescaped(name: &str) -> Cow<'_, str> {
    if !name.contains("__") {
        return Cow::Borrowed(name);
    }
    let inner = name
        .strip_prefix("__")
        .and_then(|name| name.strip_suffix("__"));
    if let Some(inner) = inner.filter(|inner| RESERVED_WORDS.contains(inner)) {
        return Cow::Owned(inner.to_owned());
    }

    let mut found = String::new();
    let mut rest = name;
    while let Some((before, after)) = rest.split_once("__") {
        found.push_str(before);
        let escapes = [
            ("underscores__", "__"),
            ("dot__", "."),
            ("dash__", "-"),
            ("slash__", "/"),
        ];
        let escape = escapes
            .iter()
            .find_map(|(escape, c)| Some((after.strip_prefix(escape)?, *c)));
        let (after, c) = escape.unwrap_or((after, "__"));
        found.push_str(c);
        rest = after;
    }
    found.push_str(rest);
    Cow::Owned(found)
}
