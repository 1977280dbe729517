//! Records which images pods use, so that neither the agent nor `kontiki image` removes the files
//! of a container.
//!
//! A pin is an empty file among the pod's volumes, and goes with them.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::Path;

use crate::io::files::{Files, write_text};

const PINS: &str = "kontiki~pinned-image";

pub fn pin(files: &Files, pod_uid: &str, image_id: &str) -> io::Result<()> {
    match write_text(&files.volume_dir(pod_uid, PINS, image_id), "") {
        // Another container or volume of the pod was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// The ids of the pinned images.
pub fn list(data_dir: &Path) -> io::Result<BTreeSet<String>> {
    let pods = data_dir.join("pods");
    let mut ids = BTreeSet::new();
    for uid in names(&pods)? {
        ids.extend(names(&pods.join(uid).join("volumes").join(PINS))?);
    }
    Ok(ids)
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        entries => entries?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stray_file_among_the_pods_pins_nothing() {
        let dir = tempfile::tempdir().unwrap();
        write_text(&dir.path().join("pods/stray"), "").unwrap();
        assert_eq!(list(dir.path()).unwrap(), BTreeSet::new());
    }
}
