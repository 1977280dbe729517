//! A cached object.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::verbs::{meta, set_meta};
use kontiki_schema::stored::check_types;
use serde_json::Value;

use crate::apiserver::etcd::Stored;
use crate::tasks::contained;

/// An encoded object, and the values that selectors match.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub namespace: Box<str>,
    pub name: Box<str>,
    pub revision: i64,
    /// Sorted.
    labels: Box<[(String, String)]>,
    fields: Box<[(Cow<'static, str>, String)]>,
    /// The full object, including `resourceVersion`.
    pub json: Bytes,
}

impl Entry {
    /// `object` is `stored` as parsed, or `null`. One that clients could not decode is logged and skipped.
    #[must_use]
    pub(crate) fn from_stored(kind: &Kind, stored: &Stored, object: Value) -> Option<Self> {
        let revision = stored.mod_revision;
        let read = || {
            if !object.is_object() {
                return Err("it is not a JSON object".to_owned());
            }
            let object = complete(kind, object, revision);
            check_served(kind, stored, &object).map(|()| Self::new(kind, &object, revision))
        };
        let entry = contained(read).unwrap_or_else(|| Err("reading it has panicked".to_owned()));
        let key = || String::from_utf8_lossy(&stored.key);
        entry.inspect_err(|why| tracing::error!(key = ?key(), why, "lists and watches omit a stored object")).ok()
    }

    /// `object` already has `revision` as its `resourceVersion`.
    #[must_use]
    pub(crate) fn new(kind: &Kind, object: &Value, revision: i64) -> Self {
        let labels = object["metadata"]["labels"].as_object().into_iter().flatten();
        let mut labels: Box<[_]> = labels.filter_map(|(k, v)| Some((k.clone(), v.as_str()?.to_owned()))).collect();
        labels.sort_unstable();
        Self {
            namespace: meta(object, "namespace").into(),
            name: meta(object, "name").into(),
            revision,
            labels,
            fields: kind.strategy.selectable_fields(object).into(),
            // A copy, because the buffer is up to twice as large as its content.
            json: Bytes::copy_from_slice(&serde_json::to_vec(object).expect("JSON values serialize")),
        }
    }

    #[must_use]
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        let at = self.labels.binary_search_by(|(other, _)| other.as_str().cmp(key)).ok()?;
        Some(&self.labels[at].1)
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

/// Checks that clients can decode an object in its served form, and will find it again under its name.
pub(crate) fn check_served(kind: &Kind, stored: &Stored, object: &Value) -> Result<(), String> {
    let (namespace, name) = (meta(object, "namespace"), meta(object, "name"));
    let key = if kind.namespaced { format!("/{namespace}/{name}") } else { format!("/{name}") };
    if name.is_empty() || !stored.key.ends_with(key.as_bytes()) {
        return Err("its name does not match its key".to_owned());
    }
    let is = |field: &str, wanted: &str| object[field] == wanted;
    // A definition may rename its kind.
    if kind.strategy.custom().is_none() && !(is("kind", &kind.kind) && is("apiVersion", &kind.api_version())) {
        return Err("it is of another kind".to_owned());
    }
    check_types(kind.type_ref(), object).map_err(|path| format!("{path} has a wrong type or format"))
}

/// Brings a stored object into the form in which the kind is served, and adds its `resourceVersion`.
#[must_use]
pub(crate) fn complete(kind: &Kind, mut object: Value, revision: i64) -> Value {
    kind.strategy.convert_from_storage(&mut object);
    // Only objects that something else has stored lack them. kubectl cannot decode an answer without.
    if let Value::Object(fields) = &mut object {
        fields.entry("kind").or_insert_with(|| kind.kind.as_str().into());
        fields.entry("apiVersion").or_insert_with(|| kind.api_version().into());
    }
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
