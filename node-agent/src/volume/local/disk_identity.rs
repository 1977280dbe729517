//! Tells whether `volumes/` is the directory that the agent has used before.
//!
//! A disk that did not mount looks like one without volumes. So `volumes/` has a random id, and the
//! data directory remembers it, with whether it was a file system of its own: the files from before
//! a disk was added may still lie beneath its mount point.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_data_dir::durable;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::io::directory::is_mounted;
use crate::io::with_path;

/// The name of the [`Known`] file, in the data directory.
const KNOWN_FILE: &str = "volume-disk";
/// The name of the file with the id, in `volumes/`. Without a dot, so that `mv volumes/*` takes it.
const ID_FILE: &str = "disk-id";

/// Two first checks would each draw an id.
static CHECKING: Mutex<()> = Mutex::new(());

/// JSON. Other releases read it, so new fields need defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Known {
    /// `None` while there is nothing to miss, so that a disk can still be added.
    id: Option<String>,
    is_separate: bool,
    /// The paths that `volumes/` has had. Pods may have run on after a change of the data
    /// directory.
    paths: Vec<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error(
        "{dir} is not the disk that has this node's volumes. Mount that disk there, or delete \
         {known} to go on with what is there now"
    )]
    Other { dir: PathBuf, known: PathBuf },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Checks `dir`, and begins to guard it once it `has_volumes` or is a disk of its own. Returns the
/// other paths that it has had.
pub(super) fn check(dir: &Path, has_volumes: bool) -> Result<Vec<PathBuf>, DiskError> {
    let _checking = CHECKING.lock();
    let known_file = dir.with_file_name(KNOWN_FILE);
    let before: Known = match read(&known_file)? {
        Some(text) => serde_json::from_str(&text)
            .map_err(|error| with_path(&known_file, io::Error::other(error)))?,
        None => Known::default(),
    };

    let id = read(&dir.join(ID_FILE))?.map(|id| id.trim().to_owned());
    let is_separate = is_mounted(dir) || dir.is_symlink();
    if before.id.is_some() && (before.id != id || (before.is_separate && !is_separate)) {
        return Err(DiskError::Other {
            dir: dir.to_owned(),
            known: known_file,
        });
    }

    let mut known = Known {
        id: None,
        is_separate,
        paths: before.paths.clone(),
    };
    if has_volumes || is_separate {
        known.id = id.or_else(|| new_id(dir));
    }
    if known.id.is_some() && !known.paths.iter().any(|path| path == dir) {
        known.paths.push(dir.to_owned());
    }

    // A full disk must not keep pods from their volumes. The next check tries again.
    if known != before {
        let text = serde_json::to_vec(&known).map_err(io::Error::other);
        if let Err(error) = text.and_then(|text| durable::write(&known_file, &text)) {
            tracing::debug!(%error, "cannot record the disk of the volumes");
        }
    }

    known.paths.retain(|path| path != dir);
    Ok(known.paths)
}

fn new_id(dir: &Path) -> Option<String> {
    let id = format!("{:032x}", rand::random::<u128>());
    let written = durable::write(&dir.join(ID_FILE), format!("{id}\n").as_bytes());
    written.ok().map(|()| id)
}

fn read(path: &Path) -> io::Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(with_path(path, error)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn another_directory_is_refused_once_there_are_volumes_to_miss() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("volumes");
        let replace = |aside: &str| {
            fs::rename(&dir, data.path().join(aside)).unwrap();
            fs::create_dir(&dir).unwrap();
        };
        fs::create_dir(&dir).unwrap();

        check(&dir, false).unwrap();
        replace("empty");
        check(&dir, true).unwrap();
        replace("used");
        assert!(matches!(check(&dir, false), Err(DiskError::Other { .. })));

        fs::remove_file(data.path().join(KNOWN_FILE)).unwrap();
        check(&dir, false).unwrap();
    }

    #[test]
    fn the_files_beneath_a_missing_disk_are_refused_although_they_have_its_id() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("volumes");
        let disk = data.path().join("disk");
        fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, &dir).unwrap();
        check(&dir, false).unwrap();

        fs::remove_file(&dir).unwrap();
        fs::rename(&disk, &dir).unwrap();

        assert!(matches!(check(&dir, true), Err(DiskError::Other { .. })));
    }

    #[test]
    fn a_data_directory_remembers_where_it_was() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| root.path().join(name));
        fs::create_dir_all(old.join("volumes")).unwrap();
        assert!(check(&old.join("volumes"), true).unwrap().is_empty());

        fs::rename(&old, &new).unwrap();

        let former = check(&new.join("volumes"), true).unwrap();
        assert_eq!(former, [old.join("volumes")]);
    }
}
