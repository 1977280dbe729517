//! Looks for a volume in the data directories that the agent had before.
//!
//! After a copy of the data directory, the volume exists twice. Pods that kept running, and all
//! pods of release 0.5.0, have then written to the former one. Until a pod gets the present
//! copy, the two must therefore be alike.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use kontiki_rules::local_volumes::{FormerAge, FormerCopy};
use rustix::fs::FileType;

use crate::io::directory::Directory;
use crate::io::walk::walk;

/// Compares the directory `former` with the present copy `own`. Returns `None` if there is no such
/// directory, or if it is the same one, as through a link.
pub(super) fn compare(
    former: &Path,
    own: &Path,
    is_own_in_use: bool,
    is_mounted: &dyn Fn(&Path) -> bool,
) -> io::Result<Option<FormerCopy>> {
    let identity = |path: &Path| {
        let metadata = path.metadata().ok().filter(|it| it.is_dir())?;
        Some((metadata.dev(), metadata.ino()))
    };

    let age = match (identity(former), identity(own)) {
        (None, _) => return Ok(None),
        (theirs, ours) if theirs == ours => return Ok(None),
        (_, None) => FormerAge::Current,
        _ if is_mounted(former) => FormerAge::Current,
        _ => {
            let (theirs, ours) = (Summary::of(former)?, Summary::of(own)?);
            let is_covered = theirs.modified_s <= ours.modified_s
                && (is_own_in_use || theirs.files == ours.files);
            if is_covered {
                FormerAge::Stale
            } else {
                FormerAge::Newer
            }
        }
    };
    let path = former.display().to_string();
    Ok(Some(FormerCopy { path, age }))
}

/// Times are in whole seconds, because tar and some file systems keep no more.
struct Summary {
    /// The latest time of modification, also of a directory.
    modified_s: i64,
    files: Sums,
}

/// Of the regular files, which every tool copies.
#[derive(Default, PartialEq, Eq)]
struct Sums {
    count: u64,
    bytes: i128,
    modified_s: i128,
}

impl Summary {
    fn of(path: &Path) -> io::Result<Self> {
        let mut modified_s = path.metadata()?.mtime();
        let mut files = Sums::default();

        walk(Directory::open(path)?, |status| {
            modified_s = modified_s.max(status.st_mtime);
            if FileType::from_raw_mode(status.st_mode) == FileType::RegularFile {
                files.count += 1;
                files.bytes += i128::from(status.st_size);
                files.modified_s += i128::from(status.st_mtime);
            }
        })?;
        Ok(Self { modified_s, files })
    }
}
