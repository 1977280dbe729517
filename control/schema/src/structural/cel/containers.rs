//! Lists and maps, of JSON or of values.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::{Map as JsonMap, Value as Json};

use super::budget::Error;
use super::value::{Text, Value, unescaped};
use crate::structural::{ListType, Schema};

#[derive(Clone, Debug)]
pub enum List<'v> {
    Json(&'v [Json], Option<&'v Schema>),
    Owned(Rc<[Value<'v>]>),
}

#[derive(Clone, Debug)]
pub enum Map<'v> {
    Json(&'v JsonMap<String, Json>, Option<&'v Schema>),
    Owned(Rc<BTreeMap<Key, Value<'v>>>),
    /// Any other key reads as an empty map, but is not `in` it.
    Domains(Rc<BTreeMap<Key, Value<'v>>>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Bool(bool),
    Int(i64),
    /// Only if it is not an `Int`.
    Uint(u64),
    String(Rc<str>),
}

impl<'v> List<'v> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Owned(items) => items.len(),
        }
    }

    pub(super) fn get(&self, at: usize) -> Option<Result<Value<'v>, Error>> {
        match self {
            Self::Json(items, schema) => Some(Value::of_part(
                items.get(at)?,
                schema.and_then(Schema::item),
            )),
            Self::Owned(items) => items.get(at).cloned().map(Ok),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Result<Value<'v>, Error>> + '_ {
        (0..self.len()).filter_map(|at| self.get(at))
    }

    pub(super) fn items(&self) -> Result<Vec<Value<'v>>, Error> {
        self.iter().collect()
    }

    /// The items as JSON text. Comparing lists without order by these takes less than quadratic
    /// time.
    fn sorted_texts(&self) -> Result<Vec<String>, Error> {
        let text = |item: Result<Value<'v>, Error>| {
            let mut json = item?.to_json()?;
            json.sort_all_objects();
            Ok(json.to_string())
        };
        let mut texts = self.iter().map(text).collect::<Result<Vec<_>, Error>>()?;
        texts.sort_unstable();
        Ok(texts)
    }

    /// The schema of a list whose order does not count.
    pub(super) fn unordered(&self) -> Option<&'v Schema> {
        let Self::Json(_, Some(schema)) = self else {
            return None;
        };
        matches!(schema.list_type(), Some(ListType::Set | ListType::Map)).then_some(*schema)
    }
}

impl PartialEq for List<'_> {
    fn eq(&self, other: &Self) -> bool {
        if self.len() != other.len() {
            return false;
        }
        if self.unordered().or(other.unordered()).is_some() {
            return match (self.sorted_texts(), other.sorted_texts()) {
                (Ok(ours), Ok(theirs)) => ours == theirs,
                _ => false,
            };
        }
        self.iter()
            .zip(other.iter())
            .all(|pair| matches!(pair, (Ok(a), Ok(b)) if a == b))
    }
}

impl<'v> Map<'v> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json(map, _) => map.len(),
            Self::Owned(map) | Self::Domains(map) => map.len(),
        }
    }

    pub(super) fn get(&self, key: &Value<'v>) -> Option<Result<Value<'v>, Error>> {
        match self {
            Self::Json(map, schema) => {
                let Value::String(name) = key else {
                    return None;
                };
                let json = map.get(&**name)?;
                Some(Value::of_part(
                    json,
                    schema.and_then(|schema| schema.field(name)),
                ))
            }
            Self::Owned(map) => map.get(&Key::new(key)?).cloned().map(Ok),
            Self::Domains(map) => {
                let domain = map.get(&Key::new(key)?).cloned();
                Some(Ok(domain.unwrap_or_else(|| Value::map([]))))
            }
        }
    }

    pub(super) fn contains(&self, key: &Value<'v>) -> bool {
        match self {
            Self::Domains(map) => Key::new(key).is_some_and(|key| map.contains_key(&key)),
            _ => self.get(key).is_some(),
        }
    }

    /// A field, whose name may be escaped because it is no identifier.
    pub(super) fn field(&self, name: &'v str) -> Option<Result<Value<'v>, Error>> {
        let exact = self.get(&Value::String(Text::Borrowed(name)));
        exact.or_else(|| match unescaped(name) {
            Cow::Borrowed(_) => None,
            Cow::Owned(name) => self.get(&name.into()),
        })
    }

    pub(super) fn keys(&self) -> Vec<Value<'v>> {
        match self {
            Self::Json(map, _) => map
                .keys()
                .map(|name| Value::String(Text::Borrowed(name)))
                .collect(),
            Self::Owned(map) | Self::Domains(map) => map.keys().map(Key::to_value).collect(),
        }
    }
}

impl PartialEq for Map<'_> {
    fn eq(&self, other: &Self) -> bool {
        let has = |key: &Value<'_>| match (self.get(key), other.get(key)) {
            (Some(Ok(a)), Some(Ok(b))) => a == b,
            _ => false,
        };
        self.len() == other.len() && self.keys().iter().all(has)
    }
}

impl Key {
    /// `None` for a value that cannot be a key.
    pub(super) fn new(value: &Value<'_>) -> Option<Self> {
        Some(match value {
            Value::Bool(flag) => Self::Bool(*flag),
            Value::Int(number) => Self::Int(*number),
            Value::Uint(number) => i64::try_from(*number).map_or(Self::Uint(*number), Self::Int),
            Value::Double(number) if number.fract() == 0.0 && number.abs() < 9e15 => {
                Self::Int(*number as i64)
            }
            Value::String(Text::Owned(text)) => Self::String(text.clone()),
            Value::String(text) => Self::String((**text).into()),
            _ => return None,
        })
    }

    fn to_value<'v>(&self) -> Value<'v> {
        match self {
            Self::Bool(flag) => Value::Bool(*flag),
            Self::Int(number) => Value::Int(*number),
            Self::Uint(number) => Value::Uint(*number),
            Self::String(text) => Value::String(Text::Owned(text.clone())),
        }
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Bool(flag) => flag.fmt(f),
            Self::Int(number) => number.fmt(f),
            Self::Uint(number) => number.fmt(f),
            Self::String(text) => f.write_str(text),
        }
    }
}
