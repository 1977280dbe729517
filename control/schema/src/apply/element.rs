//! One step of a path to a field: a name, a key of a list item, a value of a set, or an index.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use serde_json::{Map, Value};

use crate::json;

/// A step, with texts and values borrowed from the object or from its `managedFields`.
#[derive(Clone, Debug)]
pub(super) enum Element<'a> {
    Field(Cow<'a, str>),
    /// The fields that identify an item of a list, sorted by name.
    Key(Vec<(Cow<'a, str>, Cow<'a, Value>)>),
    Value(Cow<'a, Value>),
    Index(i64),
}

/// Why a step in `fieldsV1` is not read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NotRead {
    /// A newer version may know it.
    Unknown,
    Invalid(String),
}

impl<'a> Element<'a> {
    /// Parses `f:spec`, `k:{"name":"a"}`, `v:"x"` or `i:0`.
    pub(super) fn parse(text: &'a str) -> Result<Self, NotRead> {
        let invalid = |error: &dyn fmt::Display| NotRead::Invalid(format!("{text}: {error}"));
        let (kind, rest) = text
            .split_at_checked(2)
            .ok_or_else(|| invalid(&"key must be 2 characters long"))?;
        match kind {
            "f:" => Ok(Self::Field(rest.into())),
            "k:" => {
                let fields: Map<String, Value> =
                    serde_json::from_str(rest).map_err(|e| invalid(&e))?;
                Ok(Self::key(
                    fields
                        .into_iter()
                        .map(|(name, value)| (name.into(), Cow::Owned(value)))
                        .collect(),
                ))
            }
            "v:" => Ok(Self::Value(Cow::Owned(
                serde_json::from_str(rest).map_err(|e| invalid(&e))?,
            ))),
            "i:" => Ok(Self::Index(rest.parse().map_err(|e| invalid(&e))?)),
            _ if kind.ends_with(':') => Err(NotRead::Unknown),
            _ => Err(invalid(&"missing colon")),
        }
    }

    pub(super) fn key(mut fields: Vec<(Cow<'a, str>, Cow<'a, Value>)>) -> Self {
        fields.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Self::Key(fields)
    }

    /// The inverse of [`Self::parse`].
    pub(super) fn encode(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Key(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, value)| format!("{}:{value}", Value::from(name.as_ref())));
                format!("k:{{{}}}", fields.collect::<Vec<_>>().join(","))
            }
            Self::Value(value) => format!("v:{value}"),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

/// Formats the element as in error messages: `.spec`, `[name="a"]`, `[="x"]`, `[0]`.
impl fmt::Display for Element<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(fields) => {
                let fields = fields.iter().map(|(name, value)| format!("{name}={value}"));
                write!(f, "[{}]", fields.collect::<Vec<_>>().join(","))
            }
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

impl Ord for Element<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Field(a), Self::Field(b)) => a.cmp(b),
            (Self::Key(a), Self::Key(b)) => {
                let fields = a
                    .iter()
                    .zip(b)
                    .map(|(a, b)| a.0.cmp(&b.0).then_with(|| order(&a.1, &b.1)));
                fields
                    .fold(Ordering::Equal, Ordering::then)
                    .then(a.len().cmp(&b.len()))
            }
            (Self::Value(a), Self::Value(b)) => order(a, b),
            (Self::Index(a), Self::Index(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Element<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Element<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Element<'_> {}

impl Element<'_> {
    fn rank(&self) -> u8 {
        match self {
            Self::Field(_) => 0,
            Self::Key(_) => 1,
            Self::Value(_) => 2,
            Self::Index(_) => 3,
        }
    }
}

/// A total order of JSON values, in which 1 equals 1.0.
pub(super) fn order(a: &Value, b: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Number(_) => 0,
        Value::String(_) => 1,
        Value::Bool(_) => 2,
        Value::Array(_) => 3,
        Value::Object(_) => 4,
        Value::Null => 5,
    };

    match (a, b) {
        // Integers are compared as such, because `f64` rounds large ones.
        (Value::Number(x), Value::Number(y)) => match (x.as_i64(), y.as_i64()) {
            (Some(x), Some(y)) => x.cmp(&y),
            _ => x
                .as_f64()
                .unwrap_or_default()
                .total_cmp(&y.as_f64().unwrap_or_default()),
        },
        (Value::String(x), Value::String(y)) => x.cmp(y),
        (Value::Bool(x), Value::Bool(y)) => x.cmp(y),
        (Value::Array(x), Value::Array(y)) => x
            .iter()
            .zip(y)
            .map(|(x, y)| order(x, y))
            .find(|o| o.is_ne())
            .unwrap_or_else(|| x.len().cmp(&y.len())),
        (Value::Object(x), Value::Object(y)) => {
            let sorted = |map: &Map<String, Value>| {
                let mut entries: Vec<(String, Value)> = map.clone().into_iter().collect();
                entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
                entries
            };
            let x = sorted(x);
            let y = sorted(y);
            let entries = x
                .iter()
                .zip(&y)
                .map(|(x, y)| x.0.cmp(&y.0).then_with(|| order(&x.1, &y.1)));
            entries
                .fold(Ordering::Equal, Ordering::then)
                .then(x.len().cmp(&y.len()))
        }
        _ => rank(a).cmp(&rank(b)),
    }
}

/// Whether two values are equal to Kubernetes, for which 1 equals 1.0.
pub(super) fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(_), Value::Number(_)) => a == b || order(a, b).is_eq(),
        (Value::Array(x), Value::Array(y)) => {
            x.len() == y.len() && x.iter().zip(y).all(|(x, y)| is_same(x, y))
        }
        (Value::Object(x), Value::Object(y)) => json::all_members(x, y, is_same),
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_survive_encoding() {
        for text in [
            "f:spec",
            "f:",
            "f:a.b/c",
            r#"k:{"containerPort":80,"protocol":"TCP"}"#,
            r#"v:"x""#,
            "v:1",
            "i:3",
        ] {
            assert_eq!(Element::parse(text).unwrap().encode(), text);
        }
        let unsorted = Element::parse(r#"k:{"protocol": "TCP", "containerPort": 80}"#).unwrap();
        assert_eq!(
            unsorted.encode(),
            r#"k:{"containerPort":80,"protocol":"TCP"}"#
        );
        assert_eq!(Element::parse("z:new"), Err(NotRead::Unknown));

        for invalid in ["", "f", "spec", "k:{", "k:{}x", "i:x", "v:"] {
            assert!(
                matches!(Element::parse(invalid), Err(NotRead::Invalid(_))),
                "{invalid}"
            );
        }
    }

    #[test]
    fn elements_are_shown_as_in_kubernetes() {
        let shown = |text| Element::parse(text).unwrap().to_string();
        assert_eq!(shown("f:spec"), ".spec");
        assert_eq!(
            shown(r#"k:{"containerPort":80,"protocol":"TCP"}"#),
            r#"[containerPort=80,protocol="TCP"]"#
        );
        assert_eq!(shown(r#"v:"x""#), r#"[="x"]"#);
    }

    #[test]
    fn fields_sort_before_keys_values_and_indices() {
        let texts = [
            "f:a",
            "f:b",
            r#"k:{"name":"a"}"#,
            r#"k:{"name":"b"}"#,
            "v:1",
            "v:2.5",
            r#"v:"1""#,
            "i:0",
            "i:1",
        ];
        let elements: Vec<Element<'_>> = texts
            .iter()
            .map(|text| Element::parse(text).unwrap())
            .collect();

        assert!(elements.is_sorted());
        assert_eq!(
            Element::parse("v:1").unwrap(),
            Element::parse("v:1.0").unwrap()
        );
    }
}
