//! A cached object.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::{meta, set_meta};
use serde_json::Value;

use crate::apiserver::etcd::Stored;

/// An encoded object, and the values that selectors match.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub revision: i64,
    labels: Box<[(String, String)]>,
    fields: Box<[(Cow<'static, str>, String)]>,
    /// The full object, including `resourceVersion`.
    pub json: Bytes,
}

impl Entry {
    /// Decodes a stored object. One that is not JSON was not written by an API server, and is logged and skipped.
    #[must_use]
    pub(crate) fn from_stored(kind: &Kind, stored: &Stored) -> Option<Self> {
        let revision = stored.mod_revision;
        let Some(object) = parse(&stored.value) else {
            let key = String::from_utf8_lossy(&stored.key);
            tracing::error!(%key, "ignoring a stored object that is not JSON");
            return None;
        };
        Some(Self::new(kind, &complete(kind, object, revision), revision))
    }

    /// `object` already has `revision` as its `resourceVersion`.
    #[must_use]
    pub(crate) fn new(kind: &Kind, object: &Value, revision: i64) -> Self {
        let labels = object["metadata"]["labels"].as_object().into_iter().flatten();
        Self {
            namespace: meta(object, "namespace").into(),
            name: meta(object, "name").into(),
            revision,
            labels: labels.filter_map(|(k, v)| Some((k.clone(), v.as_str()?.to_owned()))).collect(),
            fields: kind.strategy.selectable_fields(object).into(),
            // A copy, because the buffer is up to twice as large as its content.
            json: Bytes::copy_from_slice(&serde_json::to_vec(object).expect("JSON values serialize")),
        }
    }

    #[must_use]
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    #[must_use]
    pub(crate) fn field(&self, field: &str) -> Option<&str> {
        match field {
            "metadata.name" => Some(&self.name),
            "metadata.namespace" => Some(&self.namespace),
            _ => self.fields.iter().find(|(f, _)| f == field).map(|(_, v)| v.as_str()),
        }
    }

    /// The decoded object.
    #[must_use]
    pub(crate) fn object(&self) -> Value {
        serde_json::from_slice(&self.json).expect("encoded by the cache")
    }

    /// The object with another `resourceVersion`. A DELETED event shows the last state at the revision of the deletion.
    #[must_use]
    pub(crate) fn json_at(&self, revision: i64) -> Bytes {
        if revision == self.revision {
            return self.json.clone();
        }
        let mut object = self.object();
        set_meta(&mut object, "resourceVersion", Some(revision.to_string().into()));
        serde_json::to_vec(&object).expect("JSON values serialize").into()
    }
}

/// Reads a stored object. `None` if it is not a JSON object.
#[must_use]
pub(crate) fn parse(value: &[u8]) -> Option<Value> {
    serde_json::from_slice(value).ok().filter(Value::is_object)
}

/// Brings a stored object into the form in which the kind is served, and adds its `resourceVersion`.
#[must_use]
pub(crate) fn complete(kind: &Kind, mut object: Value, revision: i64) -> Value {
    kind.strategy.convert_from_storage(&mut object);
    set_meta(&mut object, "resourceVersion", Some(revision.to_string().into()));
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.sort_keys();
    }
    object
}

/// Encodes an object for the store, without `resourceVersion`, which follows from the key's revision.
#[must_use]
pub(crate) fn encode(kind: &Kind, object: &Value) -> Bytes {
    let mut object = object.clone();
    kind.strategy.convert_to_storage(&mut object);
    set_meta(&mut object, "resourceVersion", None);
    serde_json::to_vec(&object).expect("JSON values serialize").into()
}
