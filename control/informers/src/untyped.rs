//! One type to watch all kinds with. The compiler creates the whole client anew for each type that
//! is watched.
//!
//! Only the metadata is parsed here. The rest stays text until it is read as its type, so no tree
//! of JSON values is built.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::DynamicResourceScope;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Error, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::codec::Codec;
use super::object::Custom;
use super::resource::Resource;

/// An object of any kind, without `managedFields`. It can only be deserialised from JSON text.
#[derive(Clone, Debug, Default)]
pub struct Untyped {
    pub kind: String,
    pub metadata: ObjectMeta,
    /// A JSON object with all other fields.
    fields: String,
}

impl Untyped {
    /// All fields but `kind` and `metadata`.
    pub fn fields(&self) -> serde_json::Result<Value> {
        serde_json::from_str(&self.fields)
    }

    pub fn into_custom(self) -> serde_json::Result<Custom> {
        let mut fields = self.fields()?;
        Ok(Custom {
            metadata: self.metadata,
            spec: fields["spec"].take(),
            status: fields["status"].take(),
        })
    }

    pub fn decode<K: kube::Resource + Codec>(self) -> serde_json::Result<K> {
        self.read_with(K::from_json)
    }

    /// Decodes the object of a deletion, which must not get lost. If the fields cannot be read,
    /// only the metadata is.
    pub fn decode_deleted<K: kube::Resource + Codec>(self) -> serde_json::Result<K> {
        self.read_with(|text| K::from_json(text).or_else(|_| K::from_json("{}")))
    }

    /// Reads the object, for a kind without a [`Codec`]: it compiles a parser in the caller's
    /// crate.
    pub fn read<K: kube::Resource + DeserializeOwned>(self) -> serde_json::Result<K> {
        self.read_with(kontiki_rules::objects::parse)
    }

    fn read_with<K: kube::Resource>(
        self,
        parse: fn(&str) -> serde_json::Result<K>,
    ) -> serde_json::Result<K> {
        let mut object = parse(&self.fields)?;
        *object.meta_mut() = self.metadata;
        Ok(object)
    }
}

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Untyped;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Untyped, A::Error> {
        let mut object = Untyped {
            fields: "{".to_owned(),
            ..Untyped::default()
        };
        while let Some(name) = map.next_key::<String>()? {
            match name.as_str() {
                "kind" => object.kind = map.next_value()?,
                "metadata" => object.metadata = map.next_value_seed(MetadataVisitor)?,
                _ => {
                    let comma = if object.fields.len() > 1 { "," } else { "" };
                    let text: &RawValue = map.next_value()?;
                    write!(object.fields, "{comma}{}:{text}", Value::String(name))
                        .map_err(A::Error::custom)?;
                }
            }
        }
        object.fields.push('}');
        Ok(object)
    }
}

struct MetadataVisitor;

impl<'de> DeserializeSeed<'de> for MetadataVisitor {
    type Value = ObjectMeta;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<ObjectMeta, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for MetadataVisitor {
    type Value = ObjectMeta;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("metadata")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ObjectMeta, A::Error> {
        ObjectMeta::deserialize(MapAccessDeserializer::new(WithoutManagedFields(map)))
    }
}

/// No controller reads them, and they are often half of an object.
struct WithoutManagedFields<A>(A);

impl<'de, A: MapAccess<'de>> MapAccess<'de> for WithoutManagedFields<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        while let Some(name) = self.0.next_key::<String>()? {
            if name != "managedFields" {
                return seed.deserialize(StrDeserializer::new(&name)).map(Some);
            }
            self.0.next_value::<IgnoredAny>()?;
        }
        Ok(None)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(seed)
    }
}

impl kube::Resource for Untyped {
    type DynamicType = Resource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &Resource) -> Cow<'_, str> {
        resource.kind.as_ref().into()
    }

    fn group(resource: &Resource) -> Cow<'_, str> {
        resource.group.as_ref().into()
    }

    fn version(resource: &Resource) -> Cow<'_, str> {
        resource.version.as_ref().into()
    }

    fn plural(resource: &Resource) -> Cow<'_, str> {
        resource.plural.as_ref().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use kube::core::WatchEvent;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_watched_object_is_read_whole_but_for_its_managed_fields() {
        let metadata =
            json!({"managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}], "name": "a"});
        let spec = json!({"containers": [{"name": "c", "args": ["\"}\n"]}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "odd \"": 1, "metadata": metadata, "spec": spec});
        let line = json!({"type": "ADDED", "object": pod}).to_string();
        let WatchEvent::<Untyped>::Added(object) = serde_json::from_str(&line).unwrap() else {
            panic!("it is added")
        };
        let mut expected: Pod = serde_json::from_value(pod).unwrap();
        expected.metadata.managed_fields = None;
        assert_eq!(object.clone().decode::<Pod>().unwrap(), expected);
        assert_eq!(object.read::<Pod>().unwrap(), expected);
    }

    #[test]
    fn a_deleted_object_with_malformed_fields_keeps_its_metadata() {
        let text = json!({"metadata": {"uid": "u"}, "spec": {"containers": 1}}).to_string();
        let object: Untyped = serde_json::from_str(&text).unwrap();

        assert!(object.clone().decode::<Pod>().is_err());
        let pod: Pod = object.decode_deleted().unwrap();
        assert_eq!(pod.metadata.uid.as_deref(), Some("u"));
    }
}
