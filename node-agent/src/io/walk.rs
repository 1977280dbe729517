//! Visits everything in a directory that pods fill.
//!
//! A pod can nest directories without end and change them meanwhile. So nothing recurses, one
//! descriptor is open for each level, and every entry is opened beneath its parent, without
//! following symlinks or entering other mounts.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use rustix::fs::{AtFlags, Dir, FileType, Stat};

use super::directory::Directory;
use crate::limits::MEASURED_DEPTH_MAX;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Walked {
    All,
    /// The walk has ended at [`MEASURED_DEPTH_MAX`].
    TooDeep,
}

/// Shows `visit` the status of each entry beneath `top`.
pub(crate) fn walk(top: Directory, mut visit: impl FnMut(&Stat)) -> io::Result<Walked> {
    let mut open = vec![(Dir::read_from(&top)?, top)];
    while let Some((entries, directory)) = open.last_mut() {
        let Some(entry) = entries.read().and_then(Result::ok) else {
            open.pop();
            continue;
        };
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }

        // An entry may disappear at any time.
        let Ok(status) = rustix::fs::statat(&*directory, name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        visit(&status);

        if FileType::from_raw_mode(status.st_mode) == FileType::Directory
            && let Ok(inner) = directory.enter_same_mount(OsStr::from_bytes(name.to_bytes()))
        {
            if open.len() == MEASURED_DEPTH_MAX {
                return Ok(Walked::TooDeep);
            }
            open.push((Dir::read_from(&inner)?, inner));
        }
    }
    Ok(Walked::All)
}
