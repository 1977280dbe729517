//! Hands a document to serde, the way Go's JSON decoder fills a struct.

use std::rc::Rc;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::Error;
use super::scalar::{Meaning, Scalar};
use super::tree::{Content, Entry, Node};

struct Items<'a>(std::slice::Iter<'a, Rc<Node>>);

struct Entries<'a> {
    rest: std::slice::Iter<'a, Entry>,
    /// The fields of the struct that is being read. Without a value they are absent.
    fields: &'static [&'static str],
    /// The value of the last key.
    value: Option<&'a Node>,
}

impl Node {
    pub(super) fn give_to<'de, S: DeserializeSeed<'de>>(&self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
            .map_err(|error| error.or_in_line(self.line))
    }
}

impl<'de> Deserializer<'de> for &Node {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.content {
            Content::Scalar(scalar) => visit_scalar(scalar, visitor),
            Content::List(items) => visitor.visit_seq(Items(items.iter())),
            Content::Map(entries) => visitor.visit_map(Entries::new(entries, &[])),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.content {
            Content::Scalar(scalar) => {
                visitor.visit_str(if self.is_null() { "" } else { &scalar.text })
            }
            Content::List(_) | Content::Map(_) => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_null() {
            visitor.visit_seq(Items([].iter()))
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match &self.content {
            Content::Map(entries) => visitor.visit_map(Entries::new(entries, fields)),
            Content::Scalar(_) if self.is_null() => visitor.visit_map(Entries::new(&[], fields)),
            Content::Scalar(scalar) => visit_scalar(scalar, visitor),
            // A derived struct would take the items as its fields, in order.
            Content::List(_) => Err(Error::custom("expected keys and values, found a list")),
        }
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
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match &self.content {
            Content::Scalar(scalar) => {
                visitor.visit_enum(StrDeserializer::<Error>::new(&scalar.text))
            }
            Content::Map(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Entries::new(entries, &[])))
            }
            Content::List(_) | Content::Map(_) => self.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct
        identifier ignored_any
    }
}

fn visit_scalar<'de, V: Visitor<'de>>(scalar: &Scalar, visitor: V) -> Result<V::Value, Error> {
    match scalar.meaning {
        Meaning::Null => visitor.visit_unit(),
        Meaning::Bool(value) => visitor.visit_bool(value),
        Meaning::Signed(value) => visitor.visit_i64(value),
        Meaning::Unsigned(value) => visitor.visit_u64(value),
        Meaning::Float(value) if !value.is_finite() => Err(Error::custom("a number is not finite")),
        // Go's way leads through JSON text, where `1.0` is written as `1`.
        Meaning::Float(value) => match value.to_string().parse() {
            Ok(integer) => visitor.visit_i64(integer),
            Err(_) => visitor.visit_f64(value),
        },
        Meaning::Text => visitor.visit_str(&scalar.text),
    }
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.0.next().map(|item| item.give_to(seed)).transpose()
    }
}

impl<'a> Entries<'a> {
    fn new(entries: &'a [Entry], fields: &'static [&'static str]) -> Self {
        Self {
            rest: entries.iter(),
            fields,
            value: None,
        }
    }
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let fields = self.fields;
        let is_absent =
            |entry: &Entry| entry.value.is_null() && fields.iter().any(|field| *field == entry.key);
        let Some(entry) = self.rest.find(|entry| !is_absent(entry)) else {
            return Ok(None);
        };

        self.value = Some(&entry.value);
        let key = seed.deserialize(StrDeserializer::<Error>::new(&entry.key));
        key.map(Some).map_err(|error| error.or_in_line(entry.line))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value
            .take()
            .expect("serde asks for a key before its value")
            .give_to(seed)
    }
}
