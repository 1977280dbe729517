//! The entries of a configuration file, with their values as they are written.
//!
//! YAML would turn `1.10` into 1.1 and `no` into false. So the file is read twice: for the shape of
//! each value, and then for its text.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, bail};
use kontiki_encodings::yaml;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value};

pub enum Entry {
    /// What YAML takes for a boolean, and its text.
    Switch(bool, String),
    One(String),
    /// A list, or a map as `key=value`.
    Many(Vec<String>),
    Absent,
}

/// The entries whose key `is_wanted`, in the file's order.
pub fn read(text: &[u8], is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<(String, Entry)>> {
    let shapes = match yaml::from_slice(text)? {
        Value::Null => return Ok(Vec::new()),
        Value::Object(shapes) => shapes,
        _ => bail!("expected keys and values, such as `name: first`"),
    };

    let entries = yaml::from_slice_seed(
        text,
        Texts {
            shapes: &shapes,
            is_wanted,
        },
    )?;

    let is_repeated =
        |(key, _): &(String, Entry)| entries.iter().filter(|(other, _)| other == key).count() > 1;
    if let Some((key, _)) = entries.iter().find(|entry| is_repeated(entry)) {
        bail!("key {key:?} already set");
    }
    Ok(entries)
}

struct Texts<'a> {
    shapes: &'a Map<String, Value>,
    is_wanted: &'a dyn Fn(&str) -> bool,
}

impl<'de> DeserializeSeed<'de> for Texts<'_> {
    type Value = Vec<(String, Entry)>;

    fn deserialize<D: serde::Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Texts<'_> {
    type Value = Vec<(String, Entry)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys and values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            if !(self.is_wanted)(&key) {
                map.next_value::<IgnoredAny>()?;
                continue;
            }

            let pairs = |pairs: BTreeMap<String, String>| {
                pairs.iter().map(|(k, v)| format!("{k}={v}")).collect()
            };
            let entry = match self.shapes.get(&key).unwrap_or(&Value::Null) {
                Value::Null => map.next_value().map(|IgnoredAny| Entry::Absent),
                Value::Bool(is_on) => map.next_value().map(|text| Entry::Switch(*is_on, text)),
                Value::Number(_) | Value::String(_) => map.next_value().map(Entry::One),
                Value::Array(_) => map.next_value().map(Entry::Many),
                Value::Object(_) => map.next_value().map(pairs).map(Entry::Many),
            };
            let entry = entry.map_err(|error| A::Error::custom(format_args!("{key}: {error}")))?;
            entries.push((key, entry));
        }
        Ok(entries)
    }
}
