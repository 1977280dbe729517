//! Opens and creates paths inside a container's root.
//!
//! Any component may be a symlink that an attacker placed in the image or a volume, and may change
//! at any time. `openat2` with `RESOLVE_IN_ROOT` lets the kernel confine the resolution, and
//! callers continue with the descriptor instead of the path (CVE-2021-30465, CVE-2024-45310).

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    FileType, Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, openat, readlinkat,
};
use rustix::io::{Errno, Result};

use crate::io::confined::open_confined;
use crate::runtime::limits::DANGLING_LINKS_MAX;

/// A parsed path in a container, allocated before the child is cloned.
#[derive(Debug, Clone)]
pub(super) struct Target {
    /// `a/b/c` for `/a/b/c`; empty for the root.
    path: PathBuf,
}

impl Target {
    /// Returns `None` if the path is relative or contains `..` or a NUL.
    pub(super) fn parse(path: &Path) -> Option<Self> {
        let path: PathBuf = path.strip_prefix("/").ok()?.components().collect();
        let is_plain = path
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        (is_plain && !path.as_os_str().as_bytes().contains(&0)).then_some(Self { path })
    }

    pub(super) fn is_root(&self) -> bool {
        self.depth() == 0
    }

    pub(super) fn depth(&self) -> usize {
        self.path.components().count()
    }

    /// This path as seen from `outer`, if it lies below that.
    pub(super) fn below(&self, outer: &Self) -> Option<Self> {
        let path = self.path.strip_prefix(&outer.path).ok()?.to_owned();
        Some(Self { path }).filter(|inner| !inner.is_root())
    }

    pub(super) fn relative(&self) -> &Path {
        if self.is_root() {
            Path::new(".")
        } else {
            &self.path
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "/{}", self.path.display())
    }
}

/// Opens a directory by a trusted path: of the node, or of the pod's mount namespace.
pub(super) fn open_directory(path: impl rustix::path::Arg) -> Result<OwnedFd> {
    rustix::fs::open(
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// Opens `path` below `root`, which symlinks cannot leave.
pub(super) fn open_in(
    root: BorrowedFd<'_>,
    path: impl rustix::path::Arg + Copy,
    flags: OFlags,
) -> Result<OwnedFd> {
    open_confined(
        root,
        path,
        flags,
        ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
    )
}

/// Opens `target`, which must exist, with `O_PATH`.
pub(super) fn find(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    open_in(root, target.relative(), OFlags::PATH)
}

/// Opens the directory `target`. Missing directories are created with mode 0755, also behind
/// dangling symlinks.
pub(super) fn make_directory(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    make(
        root,
        target,
        FileType::Directory,
        DANGLING_LINKS_MAX,
        |_| Ok(()),
    )
}

/// Opens `target` as a mount point for a file. A missing one is created, also behind dangling
/// symlinks.
pub(super) fn make_file(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    make(
        root,
        target,
        FileType::RegularFile,
        DANGLING_LINKS_MAX,
        |_| Ok(()),
    )
}

/// Opens a directory in a volume. As in the kubelet, a dangling symlink is an error, and missing
/// directories get the mode of `root`: whoever can write to a volume can write to a new directory
/// in it.
pub(super) fn make_directory_like(root: BorrowedFd<'_>, target: &Target) -> Result<OwnedFd> {
    let mode = Mode::from_raw_mode(fstat(root)?.st_mode & 0o7777);

    // Regardless of the umask. `O_PATH` has no `fchmod`, and the pod's mount namespace no `/proc`.
    let set_mode = |made: &OwnedFd| {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        fchmod(openat(made, c".", flags, Mode::empty())?, mode)
    };

    make(root, target, FileType::Directory, 0, set_mode)
}

/// The text of a dangling symlink only extends the path, which the kernel resolves from `root`
/// again at every step. So each entry is created in a directory that was found inside the root.
fn make(
    root: BorrowedFd<'_>,
    target: &Target,
    last: FileType,
    mut links_left: usize,
    made: impl Fn(&OwnedFd) -> Result<()>,
) -> Result<OwnedFd> {
    let (mut current, mut so_far) = (
        open_in(root, c".", OFlags::PATH | OFlags::DIRECTORY)?,
        PathBuf::new(),
    );

    // Remaining components, the next one last.
    let mut ahead = Vec::from_iter(reversed(&target.path));
    while let Some(name) = ahead.pop() {
        let is_directory = last == FileType::Directory || !ahead.is_empty();
        let flags = if is_directory {
            OFlags::PATH | OFlags::DIRECTORY
        } else {
            OFlags::PATH
        };
        let path = so_far.join(&name);

        current = match open_in(root, &path, flags) {
            Err(Errno::NOENT) => {
                if let Ok(link) = readlinkat(&current, &name, Vec::new()) {
                    links_left = links_left.checked_sub(1).ok_or(Errno::NOENT)?;
                    ahead.extend(reversed(Path::new(OsStr::from_bytes(link.as_bytes()))));
                    continue;
                }

                let is_new = create(&current, &name, is_directory)?;
                let found = open_in(root, &path, flags)?;
                if is_new {
                    made(&found)?;
                }
                found
            }
            result => result?,
        };
        so_far = path;
    }
    Ok(current)
}

fn reversed(path: &Path) -> impl Iterator<Item = OsString> {
    path.iter().rev().map(OsStr::to_owned)
}

/// Returns false if another container was faster. Neither call follows a symlink.
fn create(parent: &OwnedFd, name: &OsStr, is_directory: bool) -> Result<bool> {
    let created = if is_directory {
        mkdirat(parent, name, Mode::from_raw_mode(0o755))
    } else {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        openat(parent, name, flags, Mode::from_raw_mode(0o644)).map(drop)
    };
    match created {
        Err(Errno::EXIST) => Ok(false),
        result => result.map(|()| true),
    }
}

pub(super) fn is_directory(fd: impl AsFd) -> Result<bool> {
    Ok(FileType::from_raw_mode(rustix::fs::fstat(fd)?.st_mode) == FileType::Directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_cannot_leave_the_root() {
        let outside = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        let target = Target::parse(Path::new("/link/x/y")).unwrap();
        assert_eq!(
            make_directory_like(root_fd.as_fd(), &target).unwrap_err(),
            Errno::NOENT
        );

        make_directory(root_fd.as_fd(), &target).unwrap();
        assert!(
            root.path()
                .join(outside.path().strip_prefix("/").unwrap())
                .join("x/y")
                .is_dir()
        );
        assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_targets_of_dangling_symlinks_are_created() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("root");
        std::fs::create_dir_all(root.join("usr/etc")).unwrap();
        let links = [
            ("etc", "usr/etc"),
            ("usr/etc/resolv.conf", "../run/resolv.conf"),
            ("chain", "./up/"),
            ("up", "../new/../top"),
            ("loop", "gone/../loop"),
        ];
        links.iter().for_each(|(name, target)| {
            std::os::unix::fs::symlink(target, root.join(name)).unwrap()
        });
        let root_fd = open_directory(&root).unwrap();
        let file =
            |path| make_file(root_fd.as_fd(), &Target::parse(Path::new(path)).unwrap()).map(drop);

        assert_eq!(
            ["/etc/resolv.conf", "/chain/file", "/loop"].map(file),
            [Ok(()), Ok(()), Err(Errno::LOOP)]
        );
        assert!(root.join("usr/run/resolv.conf").is_file() && root.join("top/file").is_file());
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 1);
    }

    #[test]
    fn missing_directories_and_files_are_created() {
        let root = tempfile::tempdir().unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        make_directory(root_fd.as_fd(), &Target::parse(Path::new("/a/b")).unwrap()).unwrap();
        make_file(
            root_fd.as_fd(),
            &Target::parse(Path::new("/a/c/file")).unwrap(),
        )
        .unwrap();
        assert!(root.path().join("a/b").is_dir() && root.path().join("a/c/file").is_file());
    }

    #[test]
    fn directories_in_a_volume_get_its_mode() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("old")).unwrap();
        std::fs::set_permissions(
            root.path().join("old"),
            std::fs::Permissions::from_mode(0o700),
        )
        .unwrap();
        std::fs::set_permissions(root.path(), std::fs::Permissions::from_mode(0o2777)).unwrap();
        let root_fd = open_directory(root.path()).unwrap();
        make_directory_like(
            root_fd.as_fd(),
            &Target::parse(Path::new("/old/a/b")).unwrap(),
        )
        .unwrap();
        let mode = |path: &str| std::fs::metadata(root.path().join(path)).unwrap().mode() & 0o7777;

        assert_eq!(
            (mode("old"), mode("old/a"), mode("old/a/b")),
            (0o700, 0o2777, 0o2777)
        );
    }

    #[test]
    fn relative_paths_and_parent_components_are_rejected() {
        assert!(Target::parse(Path::new("relative")).is_none());
        assert!(Target::parse(Path::new("/a/../b")).is_none());
        assert!(Target::parse(Path::new("/")).unwrap().is_root());
    }
}
