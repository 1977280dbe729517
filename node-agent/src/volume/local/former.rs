//! Looks for a volume in the data directories that the agent had before.
//!
//! After a copy of the data directory, the volume exists twice. Pods that kept running, and all
//! pods of release 0.5.0, have then written to the former one.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use kontiki_rules::local_volumes::{FormerAge, FormerCopy};

use crate::io::directory::Directory;
use crate::io::walk::walk;

/// Compares the directory `former` with the present copy `own`. Returns `None` if there is no such
/// directory, or if it is the same one, as through a link.
pub(super) fn compare(
    former: &Path,
    own: &Path,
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
        _ if last_modified_s(former)? > last_modified_s(own)? => FormerAge::Newer,
        _ => FormerAge::Stale,
    };
    let path = former.display().to_string();
    Ok(Some(FormerCopy { path, age }))
}

/// Whole seconds, because tar and some file systems keep no more.
fn last_modified_s(path: &Path) -> io::Result<i64> {
    let mut latest = path.metadata()?.mtime();
    walk(Directory::open(path)?, |status| {
        latest = latest.max(status.st_mtime);
    })?;
    Ok(latest)
}
