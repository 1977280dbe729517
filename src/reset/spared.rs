//! What a reset leaves in a server's directory: the backups of other servers and foreign files may be there.

use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::backup;

/// They may have a disk of their own, and a server cannot join again while they have anything in them.
const STATE: [&str; 2] = ["member", "pki"];

/// The entries of `server_dir` that are mount points or hold its `--backup-dir`.
pub fn of_server(server_dir: &Path) -> Vec<PathBuf> {
    let backups = backup::named_directory(server_dir).and_then(|dir| dir.canonicalize().ok());
    let holds_backups = |entry: &Path| {
        backups.as_ref().zip(entry.canonicalize().ok()).is_some_and(|(dir, entry)| dir.starts_with(entry))
    };

    let mut entries = super::entries(server_dir);
    entries.retain(|entry| !STATE.iter().any(|name| entry.ends_with(name)) && !entry.is_symlink());
    entries.retain(|entry| holds_backups(entry) || may_be_mount_point(entry));
    entries
}

/// A share that does not answer is one too.
fn may_be_mount_point(path: &Path) -> bool {
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT, StatxFlags::empty()) {
        Ok(about) => about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
        Err(_) => true,
    }
}
