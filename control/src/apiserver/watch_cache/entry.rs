//! A cached object.

use std::borrow::Cow;

use bytes::Bytes;
use kontiki_informers::panics::contained;
use kontiki_kinds::catalog::Kind;
use kontiki_schema::stored::{Outline, check_types, outline};
use kontiki_schema::typed;
use kontiki_schema::types::TypeRef;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::limits;
use crate::object::{AnyObject, at_revision};
use crate::storage::Stored;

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
    /// `object` is `stored` as parsed, or `null`. One that clients could not decode is logged and
    /// skipped.
    pub(crate) fn from_stored(kind: &Kind, stored: &Stored, object: Value) -> Option<Self> {
        let revision = stored.mod_revision;
        let read = || {
            if !object.is_object() {
                return Err(Defect::NotAnObject);
            }
            let object = complete(kind, object, revision);
            check_served(kind, stored, &object).map(|()| Self::new(kind, &object, revision))
        };

        let entry = contained(read).unwrap_or(Err(Defect::Panicked));
        let key = || String::from_utf8_lossy(&stored.key);
        entry
            .inspect_err(|defect| {
                let why = defect.to_string();
                tracing::error!(key = ?key(), why, "lists and watches omit a stored object");
            })
            .ok()
    }

    /// Like [`Self::from_stored`], several times faster. `None` unless `plain` can be served as it
    /// is stored.
    pub(crate) fn from_text(kind: &Kind, stored: &Stored, plain: &[u8]) -> Option<Self> {
        let (TypeRef::Message(message), false) = (kind.type_ref(), kind.strategy.is_converted())
        else {
            return None;
        };
        let Outline { head, version_at } =
            outline(message, plain, &kind.strategy.selected_paths())?;
        check_identity(kind, stored, &head).ok()?;

        let version = format!(r#","resourceVersion":"{}""#, stored.mod_revision);
        let json = [
            &plain[..version_at],
            version.as_bytes(),
            &plain[version_at..],
        ]
        .concat();
        contained(|| Self::with_json(kind, &head, stored.mod_revision, json.into()))
    }

    /// `object` already has `revision` as its `resourceVersion`.
    pub(crate) fn new(kind: &Kind, object: &Value, revision: i64) -> Self {
        // A copy, because the buffer is up to twice as large as its content.
        let json =
            Bytes::copy_from_slice(&serde_json::to_vec(object).expect("JSON values serialize"));
        Self::with_json(kind, object, revision, json)
    }

    fn with_json(kind: &Kind, object: &Value, revision: i64, json: Bytes) -> Self {
        let labels = typed::metadata(object)
            .labels()
            .json()
            .as_object()
            .into_iter()
            .flatten();
        let mut labels: Box<[_]> = labels
            .filter_map(|(k, v)| Some((k.clone(), v.as_str()?.to_owned())))
            .collect();
        labels.sort_unstable();

        Self {
            namespace: typed::metadata(object).namespace().into(),
            name: typed::metadata(object).name().into(),
            revision,
            labels,
            fields: kind.strategy.selectable_fields(object).into(),
            json,
        }
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        let at = self
            .labels
            .binary_search_by(|(other, _)| other.as_str().cmp(key))
            .ok()?;
        Some(&self.labels[at].1)
    }

    pub(crate) fn field(&self, field: &str) -> Option<&str> {
        match field {
            "metadata.name" => Some(&self.name),
            "metadata.namespace" => Some(&self.namespace),
            _ => self
                .fields
                .iter()
                .find(|(f, _)| f == field)
                .map(|(_, v)| v.as_str()),
        }
    }

    /// The decoded object.
    pub(crate) fn object(&self) -> Value {
        serde_json::from_slice(&self.json).expect("encoded by the cache")
    }

    /// The object with another `resourceVersion`. A DELETED event shows the last state at the
    /// revision of the deletion.
    pub(crate) fn json_at(&self, revision: i64) -> Bytes {
        if revision == self.revision {
            return self.json.clone();
        }

        let version = serde_json::from_str::<Versioned<'_>>(metadata_of(&self.json))
            .expect("encoded by the cache")
            .version;
        // `version` borrows from `self.json`, so their addresses give its offset.
        let start = version.get().as_ptr().addr() - self.json.as_ptr().addr();
        let before = &self.json[..start];
        let after = &self.json[start + version.get().len()..];
        [before, format!("\"{revision}\"").as_bytes(), after]
            .concat()
            .into()
    }
}

/// The value of `metadata` in the JSON of an [`Entry`].
pub(crate) fn metadata_of(json: &[u8]) -> &str {
    serde_json::from_slice::<WithMetadata<'_>>(json)
        .expect("encoded by the cache")
        .metadata
        .get()
}

#[derive(Deserialize)]
struct WithMetadata<'a> {
    #[serde(borrow)]
    metadata: &'a RawValue,
}

#[derive(Deserialize)]
struct Versioned<'a> {
    #[serde(borrow, rename = "resourceVersion")]
    version: &'a RawValue,
}

/// Why clients could not use a stored object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Defect {
    #[error("it is not a JSON object")]
    NotAnObject,
    #[error("its name does not match its key")]
    OtherName,
    #[error("it is of another kind")]
    OtherKind,
    #[error("{path} has a wrong type or format")]
    WrongType { path: String },
    #[error("reading it has panicked")]
    Panicked,
}

/// Checks that clients can decode an object in its served form, and will find it again under its
/// name.
pub(crate) fn check_served(kind: &Kind, stored: &Stored, object: &Value) -> Result<(), Defect> {
    check_identity(kind, stored, object)?;
    check_types(kind.type_ref(), object).map_err(|path| Defect::WrongType { path })
}

fn check_identity(kind: &Kind, stored: &Stored, object: &Value) -> Result<(), Defect> {
    let namespace = typed::metadata(object).namespace();
    let name = typed::metadata(object).name();
    let key = if kind.namespaced {
        format!("/{namespace}/{name}")
    } else {
        format!("/{name}")
    };
    if name.is_empty() || !stored.key.ends_with(key.as_bytes()) {
        return Err(Defect::OtherName);
    }

    let object = AnyObject(object);
    // A definition may rename its kind.
    if kind.strategy.custom().is_none()
        && !(object.is_of(kind) && object.api_version() == Some(&kind.api_version()))
    {
        return Err(Defect::OtherKind);
    }
    Ok(())
}

/// Brings a stored object into the form in which the kind is served, and adds its
/// `resourceVersion`.
pub(crate) fn complete(kind: &Kind, mut object: Value, revision: i64) -> Value {
    kind.strategy.convert_from_storage(&mut object);

    // Only objects that something else has stored lack them. kubectl cannot decode an answer
    // without.
    if let Value::Object(fields) = &mut object {
        fields
            .entry("kind")
            .or_insert_with(|| kind.kind.as_str().into());
        fields
            .entry("apiVersion")
            .or_insert_with(|| kind.api_version().into());
    }

    at_revision(object, revision)
}

/// Encodes an object for the store, without `resourceVersion`, which follows from the key's
/// revision.
pub(crate) fn encode(kind: &Kind, object: &Value) -> Bytes {
    let mut object = Cow::Borrowed(object);
    if kind.strategy.is_converted() {
        kind.strategy.convert_to_storage(object.to_mut());
    }

    let mut json = Vec::with_capacity(limits::ENCODING_BUFFER_SIZE);
    let members = object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| match value {
            Value::Object(metadata) if name == "metadata" => (name, Member::Metadata(metadata)),
            value => (name, Member::Other(value)),
        });
    serde_json::Serializer::new(&mut json)
        .collect_map(members)
        .expect("JSON values serialize");
    json.into()
}

/// A member of an object as it is stored.
enum Member<'a> {
    /// Sorted, so that [`Entry::from_text`] accepts it.
    Metadata(&'a Map<String, Value>),
    Other(&'a Value),
}

impl Serialize for Member<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Metadata(metadata) => {
                let mut members: Vec<_> = metadata
                    .iter()
                    .filter(|(name, _)| *name != "resourceVersion")
                    .collect();
                members.sort_unstable_by_key(|(name, _)| *name);
                serializer.collect_map(members)
            }
            Self::Other(value) => value.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests;
