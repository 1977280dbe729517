//! Mistakes in metadata that are repaired with a warning, instead of failing the write.

use std::collections::HashSet;

use kontiki_kinds::admission::Warnings;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_schema::{apply, typed};
use serde_json::Value;

/// How far a write has come. The warning names the stage, which tells whose mistake it is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    Requested,
    Mutated,
}

/// Keeps the first of equal owner references.
pub(super) fn merge_owners(
    object: &mut Value,
    old: Option<&Value>,
    stage: Stage,
    warnings: &Warnings,
) {
    let owners = typed::metadata(object).owner_references().as_slice();
    // Stored duplicates stay: a writer that may not change owners would be refused for the repair.
    let is_stored = |old| typed::metadata(old).owner_references().as_slice() == owners;
    if owners.len() < 2 || old.is_some_and(is_stored) {
        return;
    }

    let mut seen = HashSet::new();
    let (unique, repeated): (Vec<&Value>, Vec<&Value>) =
        owners.iter().partition(|owner| seen.insert(*owner));
    if repeated.is_empty() {
        return;
    }

    let uids: Vec<&str> = repeated
        .iter()
        .filter_map(|owner| owner["uid"].as_str())
        .collect();
    let when = match stage {
        Stage::Requested => "",
        Stage::Mutated => " after mutating admission happens",
    };
    warnings.add(format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner \
         references in 1.20+, and may reject such requests as early as 1.24; please fix your \
         requests; duplicate UID(s) observed: {}",
        uids.join(", ")
    ));

    let unique: Value = unique.into_iter().cloned().collect();
    set_meta(object, "ownerReferences", Some(unique));
}

/// Undoes what mutating admission has done to `managedFields`, if no apply could read them now.
pub(super) fn restore_managers(object: &mut Value, before: Option<Value>, warnings: &Warnings) {
    if let Some(why) = apply::restore_invalid_managers(object, before) {
        warnings.add(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused \
             by an outdated mutating admission controller; please fix your requests: {why}"
        ));
    }
}
