//! The two annotations by which a later run knows its copies, and whether they are up to date.
//!
//! A copy is compared with what the source had then, never with what the target has now. So an
//! edit in the target stays until the object changes in the source.

use data_encoding::HEXLOWER;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::object::{Kind, Object};
use crate::origin;

/// This annotation holds the uid of the source's namespace `kube-system`.
const COPIED_FROM: &str = "kontiki/copied-from";
/// This annotation holds the [`version`] that the original had when it was copied.
const COPIED_VERSION: &str = "kontiki/copied-version";

pub(crate) fn set(copy: &mut Object, original: &Object, cluster: &str) {
    let annotations = copy.metadata.annotations.get_or_insert_default();
    annotations.insert(COPIED_FROM.to_owned(), cluster.to_owned());
    annotations.insert(COPIED_VERSION.to_owned(), version(original));
}

/// Whether a copy from this cluster may replace the target's object.
pub(crate) fn is_replaceable(present: &Object, cluster: &str) -> bool {
    let is_copy = present.annotation(COPIED_FROM) == Some(cluster);
    (is_copy || origin::is_blank_account(present)) && present.metadata.deletion_timestamp.is_none()
}

/// Whether the target's object is a copy of the original as it is now.
pub(crate) fn is_current(present: &Object, original: &Object) -> bool {
    present.annotation(COPIED_VERSION) == Some(&version(original))
}

/// Whether the two objects differ only in what each cluster assigns.
pub(crate) fn is_same(present: &Object, original: &Object) -> bool {
    digest(present) == digest(original)
}

/// Returns a text that changes with the object. Unlike the resource version, it ignores the status.
fn version(object: &Object) -> String {
    match object.kind() {
        // Whoever may read only the metadata could test guesses against a digest.
        Kind::Secret => object.metadata.resource_version.clone().unwrap_or_default(),
        _ => digest(object),
    }
}

fn digest(object: &Object) -> String {
    let mut object = object.clone();
    if object.resource.has_status {
        object.remove("", "status");
    }

    let metadata = object.metadata;
    let labels = metadata.labels.unwrap_or_default();
    let annotations = metadata.annotations.unwrap_or_default();
    let mut content = json!([labels, annotations, object.fields]);
    content.sort_all_objects();
    HEXLOWER.encode(&Sha256::digest(content.to_string())[..12])
}
