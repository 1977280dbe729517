//! The annotations by which a later run knows its copies, and in which cluster they have changed.
//!
//! Each side is compared only with its own past, because the clusters assign different defaults and
//! addresses.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::object::{Kind, Object};
use crate::origin;

/// This annotation holds the uid of the source's namespace `kube-system`.
const COPIED_FROM: &str = "kontiki/copied-from";
/// This annotation holds the [`version`] that the original had when it was copied.
const COPIED_VERSION: &str = "kontiki/copied-version";
/// This annotation holds the [`state`] of the copy, as the target has stored it.
const COPIED_STATE: &str = "kontiki/copied-state";
/// The target's controller sets this annotation of a Deployment.
const REVISION: &str = "deployment.kubernetes.io/revision";

pub(crate) fn set(copy: &mut Object, original: &Object, cluster: &str) {
    let annotations = copy.metadata.annotations.get_or_insert_default();
    annotations.insert(COPIED_FROM.to_owned(), cluster.to_owned());
    annotations.insert(COPIED_VERSION.to_owned(), version(original));
    // The original may be a copy itself.
    annotations.remove(COPIED_STATE);
}

/// Returns the annotation for a copy that has just been written. `uid` is its original's.
pub(crate) fn of_written(written: &Object, uid: &str) -> BTreeMap<String, String> {
    [(COPIED_STATE.to_owned(), state(written, uid))].into()
}

/// Whether an update may discard a change in the target. Without a recorded state, it may.
pub(crate) fn is_edited(present: &Object, uid: &str) -> bool {
    present.annotation(COPIED_FROM).is_some()
        && present.annotation(COPIED_STATE) != Some(&state(present, uid))
}

/// Whether two copies are of the same version of their original.
pub(crate) fn has_same_version(present: &Object, copy: &Object) -> bool {
    present.annotation(COPIED_VERSION) == copy.annotation(COPIED_VERSION)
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

/// Returns a text that changes with each edit of a copy that an update would discard.
fn state(copy: &Object, uid: &str) -> String {
    let mut copy = copy.clone();
    copy.remove_annotation(COPIED_STATE);
    copy.remove_annotation(REVISION);

    match copy.kind() {
        Kind::CronJob => drop(copy.remove("/spec", "suspend")),
        // The uid is only in the source, so the target's metadata does not help to guess a value.
        Kind::Secret => copy.fields["salt"] = uid.into(),
        _ => {}
    }
    digest(&copy)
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
