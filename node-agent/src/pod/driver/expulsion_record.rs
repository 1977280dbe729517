//! Lets an eviction or a preemption outlast a restart of the agent.
//!
//! The API learns of either only when the pod has ended. The record is in memory, because a full
//! disk is a cause of evictions, and it goes with the pod's volumes there.

#![allow(clippy::disallowed_methods)]

use std::path::PathBuf;

use crate::io::files::{Files, write_text};
use crate::pod::machine::Expulsion;

/// No volume can have this name.
const NAME: &str = ".expulsion";

/// A failure must not delay the eviction.
pub(super) fn write(files: &Files, uid: &str, expulsion: &Expulsion) {
    let json = serde_json::to_string(expulsion).expect("invariant: an expulsion is JSON");
    if let Err(error) = write_text(&path(files, uid), &json) {
        tracing::warn!(pod = uid, %error, "cannot record the pod's eviction");
    }
}

/// `None` if the record is missing or torn.
pub(super) fn read(files: &Files, uid: &str) -> Option<Expulsion> {
    serde_json::from_slice(&std::fs::read(path(files, uid)).ok()?).ok()
}

fn path(files: &Files, uid: &str) -> PathBuf {
    files.memory_volume_dir(uid, NAME)
}
