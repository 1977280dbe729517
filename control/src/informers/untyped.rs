//! One type to watch all kinds with. The compiler creates the whole client anew for each type that is watched.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::DynamicResourceScope;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::object::Custom;
use super::resource::Resource;

/// An object of any kind, without `managedFields`.
#[derive(Clone, Debug)]
pub(crate) struct Untyped {
    metadata: ObjectMeta,
    /// Everything but the metadata.
    fields: Value,
}

impl Untyped {
    pub(crate) fn into_custom(mut self) -> Custom {
        Custom { metadata: self.metadata, spec: self.fields["spec"].take(), status: self.fields["status"].take() }
    }

    pub(crate) fn read<K>(self) -> serde_json::Result<K>
    where
        K: kube::Resource + DeserializeOwned,
    {
        let mut object: K = serde_json::from_value(self.fields)?;
        *object.meta_mut() = self.metadata;
        Ok(object)
    }
}

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut fields = Value::deserialize(deserializer)?;
        let mut metadata = fields.as_object_mut().and_then(|o| o.remove("metadata")).unwrap_or_default();
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.remove("managedFields");
        }
        Ok(Self { metadata: serde_json::from_value(metadata).map_err(D::Error::custom)?, fields })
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
