//! Reads a document into a struct as Go's `encoding/json` does.
//!
//! Images, CDI files and seccomp profiles are tested against programs in Go. A key in another case,
//! such as `user` for `User`, works there. Ignoring it here would run the container as root.
//!
//! - A key matches a field in any case, and of several the last one counts.
//! - `null` is an empty list, map or string.

use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};

/// Any document, with the keys of its objects in their order.
#[derive(Debug)]
pub(crate) enum Document {
    Object(Vec<(String, Document)>),
    Array(Vec<Document>),
    Scalar(Value),
}

pub(crate) fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    T::deserialize(serde_json::from_slice::<Document>(json)?)
}

/// Returns the member of an object that Go would read into the field `name`, or `null`.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    let found = members.rfind(|(key, _)| is_same_key(key, name));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Go folds case by Unicode, in which two more letters have an ASCII letter as their other case.
fn is_same_key(key: &str, field: &str) -> bool {
    let fold = |letter: char| match letter {
        '\u{212a}' => 'k',
        '\u{17f}' => 's',
        letter => letter.to_ascii_lowercase(),
    };
    key.chars().map(fold).eq(field.chars().map(fold))
}

impl Document {
    fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(Value::Null))
    }

    /// Returns `empty` in place of `null`.
    fn or(self, empty: Self) -> Self {
        if self.is_null() { empty } else { self }
    }
}

impl<'de> Deserializer<'de> for Document {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Object(members) => {
                MapDeserializer::new(members.into_iter()).deserialize_any(visitor)
            }
            Self::Array(items) => SeqDeserializer::new(items.into_iter()).deserialize_any(visitor),
            Self::Scalar(value) => value.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let members = match self.or(Self::Object(Vec::new())) {
            Self::Object(members) => members,
            other => return other.deserialize_any(visitor),
        };

        let mut known: Vec<(String, Self)> = Vec::new();
        for (key, value) in members {
            let Some(field) = fields.iter().find(|field| is_same_key(&key, field)) else {
                continue;
            };
            match known.iter_mut().find(|(name, _)| name == field) {
                // In Go, `null` leaves a string as it is.
                Some((_, Self::Scalar(_))) if value.is_null() => {}
                Some((_, earlier)) => *earlier = value,
                None => known.push(((*field).to_owned(), value)),
            }
        }
        Self::Object(known).deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.or(Self::Array(Vec::new())).deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.or(Self::Object(Vec::new())).deserialize_any(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.or(Self::Scalar("".into())).deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Self::Scalar(value) => value.deserialize_enum(name, variants, visitor),
            other => other.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct tuple
        tuple_struct identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Document {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(DocumentVisitor)
    }
}

struct DocumentVisitor;

impl<'de> Visitor<'de> for DocumentVisitor {
    type Value = Document;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Document, A::Error> {
        let members = std::iter::from_fn(|| map.next_entry().transpose());
        members.collect::<Result<_, _>>().map(Document::Object)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Document, A::Error> {
        let items = std::iter::from_fn(|| seq.next_element().transpose());
        items.collect::<Result<_, _>>().map(Document::Array)
    }

    fn visit_unit<E>(self) -> Result<Document, E> {
        Ok(Document::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Document, E> {
        Ok(Document::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Document, E> {
        Ok(Document::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Document, E> {
        Ok(Document::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Document, E> {
        Ok(Document::Scalar(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Document, E> {
        Ok(Document::Scalar(value.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(default, rename_all = "PascalCase")]
    struct Config {
        user: String,
        env: Vec<String>,
        labels: BTreeMap<String, u8>,
        inner: Option<Box<Config>>,
    }

    fn read(json: &str) -> Config {
        from_slice(json.as_bytes()).unwrap()
    }

    #[test]
    fn the_last_key_of_any_case_fills_a_field() {
        for (json, user) in [
            (r#"{"user": "a"}"#, "a"),
            (r#"{"user": "a", "User": "b"}"#, "b"),
            (r#"{"User": "b", "USER": "a"}"#, "a"),
            (r#"{"User": "a", "user": null}"#, "a"),
            (r#"{"u\u017fer": "a"}"#, "a"),
            (r#"{"users": "a"}"#, ""),
        ] {
            assert_eq!(read(json).user, user, "{json}");
        }
    }

    #[test]
    fn the_keys_of_a_map_keep_their_case_also_in_a_nested_struct() {
        let inner = read(r#"{"inner": {"labels": {"a": 1, "A": 2}}}"#).inner;

        let labels = BTreeMap::from([("A".to_owned(), 2), ("a".to_owned(), 1)]);
        assert_eq!(inner.unwrap().labels, labels);
    }

    #[test]
    fn null_is_empty_but_a_wrong_type_is_an_error() {
        let nulls = r#"{"User": null, "Env": null, "Labels": null, "Inner": null}"#;
        assert_eq!(read(nulls), Config::default());

        let error = from_slice::<Config>(br#"{"env": "A=b"}"#).unwrap_err();
        assert!(error.to_string().contains("expected a sequence"), "{error}");
    }
}
