//! What the JSON objects of all kinds have in common, including custom resources.

use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::typed::Items;
use kontiki_schema::typed::meta_v1::{ObjectMeta, ObjectMetaSetter};
use kontiki_schema::views;
use serde_json::Value;

views! {
    /// An object of any kind. Its name, uid and version stay JSON, for the answers that repeat
    /// them even if they are null. [`kontiki_schema::typed::metadata`] reads them as text.
    AnyObject {
        kind "/kind": Option<&'a str>,
        api_version "/apiVersion": Option<&'a str>,
        name "/metadata/name": &'a Value,
        uid "/metadata/uid": &'a Value,
        resource_version "/metadata/resourceVersion": &'a Value,
        spec "/spec": &'a Value,
        items "/items": Items<'a, &'a Value>,
    }

    /// The body of an error response, which need not be a Status.
    ErrorBody {
        message "/message": Option<&'a str>,
    }
}

impl AnyObject<'_> {
    pub(crate) fn is_of(self, kind: &Kind) -> bool {
        self.kind() == Some(&kind.kind)
    }

    pub(crate) fn kind_name(self) -> Option<KindName> {
        KindName::parse(self.kind()?)
    }
}

/// Writes the metadata, which it creates if there are none.
pub(crate) fn edit_metadata(object: &mut Value) -> ObjectMetaSetter<'_> {
    ObjectMeta::edit(&mut object["metadata"]).create()
}

/// Copies a field of the metadata, or removes it if `from` has none.
pub(crate) fn copy_metadata_field(from: &Value, to: &mut Value, field: &str) {
    let metadata = kontiki_schema::typed::metadata(from).json();
    set_meta(to, field, metadata.get(field).cloned());
}

/// Sets the `resourceVersion`, and sorts the metadata as they are served.
pub(crate) fn at_revision(mut object: Value, revision: i64) -> Value {
    set_meta(
        &mut object,
        "resourceVersion",
        Some(revision.to_string().into()),
    );
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.sort_keys();
    }
    object
}

pub(crate) fn without_type(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|name, _| name != "kind" && name != "apiVersion");
    }
    object
}
