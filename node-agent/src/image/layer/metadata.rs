//! Sets owner, mode, modification time and extended attributes of unpacked entries.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Gid, Mode, Uid, XattrFlags};
use tar::EntryType;

use super::reader::Entry;
use crate::io::directory::set_time;
use crate::io::id_map;

pub(crate) const PAX_XATTR_PREFIX: &str = "SCHILY.xattr.";

/// Sets the owner first, because `chown` clears set-user-id bits and capabilities. As in
/// containerd, the mode overrides an ACL.
pub(super) fn apply(parent: BorrowedFd<'_>, name: &OsStr, entry: &Entry) -> io::Result<()> {
    let uid = Uid::from_raw(id_map::USERS.usable(id(entry.uid)?));
    let gid = Gid::from_raw(id_map::GROUPS.usable(id(entry.gid)?));
    rustix::fs::chownat(
        parent,
        name,
        Some(uid),
        Some(gid),
        AtFlags::SYMLINK_NOFOLLOW,
    )?;

    set_xattrs(parent, name, entry)?;
    // `chmod` would follow the link, perhaps out of the layer.
    if entry.kind != EntryType::Symlink {
        rustix::fs::chmodat(
            parent,
            name,
            Mode::from_raw_mode(entry.mode),
            AtFlags::empty(),
        )?;
    }
    set_time(parent, name, entry.modified)
}

/// Rejects 4294967295, which `chown` takes as "unchanged": the file would stay root's.
fn id(value: i64) -> io::Result<u32> {
    let id = u32::try_from(value).ok().filter(|id| *id != u32::MAX);
    id.ok_or_else(|| io::Error::other(format!("{value} is not a user or group id")))
}

/// The attribute that hides a directory's lower layers. In a user namespace, overlays are mounted
/// with `userxattr`.
pub(crate) fn opaque_xattr() -> &'static str {
    if id_map::is_rootless() {
        "user.overlay.opaque"
    } else {
        "trusted.overlay.opaque"
    }
}

pub(crate) fn set_opaque(parent: &impl AsFd, name: &OsStr) -> io::Result<()> {
    Ok(rustix::fs::lsetxattr(
        through_proc(parent, name),
        opaque_xattr(),
        b"y",
        XattrFlags::empty(),
    )?)
}

/// Images may set file capabilities, ACLs and user attributes. Others would control the node's
/// overlayfs (`trusted.overlay.`) or its security modules (`security.selinux`, `security.ima`).
pub(crate) fn is_allowed(key: &str) -> bool {
    let is_own = key.starts_with("user.") && !key.starts_with("user.overlay.");
    is_own || key == "security.capability" || key.starts_with("system.posix_acl_")
}

/// Sets the extended attributes from PAX headers.
fn set_xattrs(parent: BorrowedFd<'_>, name: &OsStr, entry: &Entry) -> io::Result<()> {
    for (key, value) in entry.xattrs.iter().filter(|(key, _)| is_allowed(key)) {
        match rustix::fs::lsetxattr(through_proc(&parent, name), key, value, XattrFlags::empty()) {
            // Some file systems lack ACLs or user attributes. All that can hold pods support
            // capabilities.
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => {}
            // The kernel allows user attributes on files and directories only.
            Err(rustix::io::Errno::PERM) if key.starts_with("user.") => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A path for system calls without a directory descriptor. Only for those that do not follow the
/// last component.
pub(crate) fn through_proc(directory: &impl AsFd, name: &OsStr) -> PathBuf {
    let fd = std::os::fd::AsRawFd::as_raw_fd(&directory.as_fd());
    Path::new("/proc/self/fd").join(fd.to_string()).join(name)
}
