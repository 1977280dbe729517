//! Opens and creates paths inside a container's root.
//!
//! Any component may be a symlink that an attacker placed in the image or a volume, and may change at any time.
//! `openat2` with `RESOLVE_IN_ROOT` lets the kernel confine the resolution, and callers continue with the descriptor
//! instead of the path (CVE-2021-30465, CVE-2024-45310).

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, chmodat, fstat, mkdirat, openat};
use rustix::io::{Errno, Result};

use crate::io::confined::open_confined;

/// A parsed path in a container, allocated before the child is cloned.
#[derive(Debug, Clone)]
pub(super) struct Target {
    /// `a`, `a/b`, `a/b/c` for `/a/b/c`; empty for the root.
    prefixes: Vec<CString>,
    names: Vec<CString>,
}

impl Target {
    /// Returns `None` if the path is relative or contains `..` or a NUL.
    pub(super) fn parse(path: &std::path::Path) -> Option<Self> {
        use std::os::unix::ffi::OsStrExt as _;
        let mut target = Self { prefixes: Vec::new(), names: Vec::new() };
        let mut so_far = Vec::new();
        if !path.is_absolute() {
            return None;
        }
        for component in path.components().skip(1) {
            let std::path::Component::Normal(name) = component else { return None };
            if !so_far.is_empty() {
                so_far.push(b'/');
            }
            so_far.extend_from_slice(name.as_bytes());
            target.prefixes.push(CString::new(so_far.clone()).ok()?);
            target.names.push(CString::new(name.as_bytes()).ok()?);
        }
        Some(target)
    }

    pub(super) fn is_root(&self) -> bool {
        self.prefixes.is_empty()
    }

    pub(super) fn depth(&self) -> usize {
        self.prefixes.len()
    }

    fn whole(&self) -> &CStr {
        self.prefixes.last().map_or(c".", |path| path.as_c_str())
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "/{}", self.prefixes.last().map_or("".into(), |path| path.to_string_lossy()))
    }
}

/// Opens a directory by a trusted path: of the node, or of the pod's mount namespace.
pub(super) fn open_directory(path: impl rustix::path::Arg) -> Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Opens `path` below `root`, which symlinks cannot leave.
pub(super) fn open_in(root: BorrowedFd<'_>, path: &CStr, flags: OFlags) -> Result<OwnedFd> {
    open_confined(root, path, flags, ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)
}

/// Opens `target`, which must exist, with `O_PATH`.
pub(super) fn find(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    open_in(root, target.whole(), OFlags::PATH)
}

/// Opens the directory `target`. Missing directories are created with mode 0755.
pub(super) fn make_directory(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    make_directories(root, target, |_| Ok(()))
}

/// Like [`make_directory`], but missing directories get the mode of `root`, as in the kubelet: whoever can write to a
/// volume can write to a new directory in it.
pub(super) fn make_directory_like(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    let mode = Mode::from_raw_mode(fstat(root)?.st_mode & 0o7777);
    // A descriptor of `O_PATH` has no `fchmod`. Regardless of the umask.
    let set_mode = |made: &OwnedFd| chmodat(CWD, format!("/proc/self/fd/{}", made.as_raw_fd()), mode, AtFlags::empty());
    make_directories(root, target, set_mode)
}

fn make_directories(root: BorrowedFd<'_>, target: &Target, made: impl Fn(&OwnedFd) -> Result<()>) -> Result<OwnedFd> {
    let mut current = open_in(root, c".", OFlags::PATH | OFlags::DIRECTORY)?;
    for (prefix, name) in target.prefixes.iter().zip(&target.names) {
        current = match open_in(root, prefix, OFlags::PATH | OFlags::DIRECTORY) {
            Err(Errno::NOENT) => {
                let is_new = match mkdirat(&current, name.as_c_str(), Mode::from_raw_mode(0o755)) {
                    Ok(()) => true,
                    // A dangling symlink, on which the next open fails.
                    Err(Errno::EXIST) => false,
                    Err(error) => return Err(error),
                };
                let found = open_in(root, prefix, OFlags::PATH | OFlags::DIRECTORY)?;
                if is_new {
                    made(&found)?;
                }
                found
            }
            result => result?,
        };
    }
    Ok(current)
}

/// Opens `target` as a mount point for a file. A missing one is created.
pub(super) fn make_file(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    match find(root, target) {
        Err(Errno::NOENT) => {}
        result => return result,
    }
    let (Some(name), [parents @ .., _]) = (target.names.last(), target.prefixes.as_slice()) else {
        return Err(Errno::ISDIR);
    };
    let parent = Target { prefixes: parents.to_vec(), names: target.names[..parents.len()].to_vec() };
    let parent = make_directory(root, &parent)?;
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    drop(openat(&parent, name.as_c_str(), flags, Mode::from_raw_mode(0o644))?);
    find(root, target)
}

pub(super) fn is_directory(fd: impl AsFd) -> Result<bool> {
    Ok(FileType::from_raw_mode(rustix::fs::fstat(fd)?.st_mode) == FileType::Directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn symlinks_cannot_leave_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        let target = Target::parse(Path::new("/link/x/y")).unwrap();
        // An absolute symlink is resolved below the root, where its target does not exist.
        assert!(make_directory(root_fd.as_fd(), &target).is_err());
        assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn missing_directories_and_files_are_created() {
        let root = tempfile::tempdir().unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        make_directory(root_fd.as_fd(), &Target::parse(Path::new("/a/b")).unwrap()).unwrap();
        make_file(root_fd.as_fd(), &Target::parse(Path::new("/a/c/file")).unwrap()).unwrap();
        assert!(root.path().join("a/b").is_dir() && root.path().join("a/c/file").is_file());
    }

    #[test]
    fn directories_in_a_volume_get_its_mode() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("old")).unwrap();
        std::fs::set_permissions(root.path().join("old"), std::fs::Permissions::from_mode(0o700)).unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o2777)).unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        make_directory_like(root_fd.as_fd(), &Target::parse(Path::new("/old/a/b")).unwrap()).unwrap();
        let mode = |path: &str| std::fs::metadata(root.path().join(path)).unwrap().mode() & 0o7777;
        assert_eq!((mode("old"), mode("old/a"), mode("old/a/b")), (0o700, 0o2777, 0o2777));
    }

    #[test]
    fn relative_paths_and_parent_components_are_rejected() {
        assert!(Target::parse(Path::new("relative")).is_none());
        assert!(Target::parse(Path::new("/a/../b")).is_none());
        assert!(Target::parse(Path::new("/")).unwrap().is_root());
    }
}
