//! Safe access to directories whose contents a pod or an image controls.
//!
//! An attacker may place symlinks, FIFOs and devices there, and replace entries at any time.
//! [`Directory::open`] takes a trusted path; all other paths are resolved beneath a descriptor with
//! `RESOLVE_BENEATH` and `RESOLVE_NO_SYMLINKS`. Only regular files are opened, and opening never
//! blocks. [`super::removal`] deletes whole trees.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path};

use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, RawDir, ResolveFlags, Timespec, Timestamps, Uid,
};
use rustix::io::Errno;

use super::id_map::{GROUPS, USERS};

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
/// Mode of a directory that belongs to a group, and whose new files do so too.
pub(crate) const SHARED_DIRECTORY: u32 = 0o2770;
/// Buffer size for `getdents`.
const ENTRIES_BYTES: usize = 32 * 1024;

#[derive(Debug)]
pub struct Directory {
    fd: OwnedFd,
}

/// Creates a directory with mode 0700, or changes an existing one to it.
///
/// # Errors
/// If it belongs to another user, who could replace its contents, or is sticky and therefore
/// shared, such as `/tmp`.
pub fn make_private(path: &Path) -> io::Result<()> {
    make_own(path, 0o700)
}

/// Whether `target` is a mount point. It stops there, before the server of a share would be asked.
pub(crate) fn is_mounted(target: &Path) -> bool {
    let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else {
        return false;
    };
    let entered = Directory::open(parent).and_then(|parent| parent.enter_same_mount(name));
    entered.is_err_and(|error| {
        rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::XDEV)
    })
}

/// Works like [`make_private`], with another mode.
pub(crate) fn make_own(path: &Path, mode: u32) -> io::Result<()> {
    const STICKY: u32 = 0o1000;

    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let directory = Directory::open(path)?;

    let status = rustix::fs::fstat(&directory.fd)?;
    let own = rustix::process::geteuid().as_raw();
    let refuse = |what: String| Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    if status.st_uid != own {
        return refuse(format!(
            "the directory belongs to user {} instead of user {own}",
            status.st_uid
        ));
    }
    if status.st_mode & STICKY != 0 {
        return refuse("the directory is shared by all users: choose a dedicated one".to_owned());
    }

    if status.st_mode & 0o777 != mode {
        directory.set_mode(mode)?;
    }
    Ok(())
}

impl Directory {
    /// Opens a directory by a trusted path, following symlinks.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            fd: rustix::fs::openat(CWD, path, DIRECTORY, Mode::empty())?,
        })
    }

    /// Opens a directory beneath this one.
    pub fn enter(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self {
            fd: self.open_beneath(path.as_ref(), DIRECTORY, ResolveFlags::empty())?,
        })
    }

    /// Works like [`enter`](Self::enter), but fails on a mount point.
    pub(crate) fn enter_same_mount(&self, name: &OsStr) -> io::Result<Self> {
        Ok(Self {
            fd: self.open_beneath(Path::new(name), DIRECTORY, ResolveFlags::NO_XDEV)?,
        })
    }

    /// Opens a directory beneath this one. Missing ones are created with `mode`.
    pub fn make(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<Self> {
        let mut current = self.enter("")?;
        for part in path.as_ref().components() {
            let Component::Normal(name) = part else {
                return Err(io::ErrorKind::InvalidInput.into());
            };
            let is_new = match rustix::fs::mkdirat(&current.fd, name, Mode::from_raw_mode(mode)) {
                Ok(()) => true,
                Err(Errno::EXIST) => false,
                Err(error) => return Err(error.into()),
            };

            current = current.enter(name)?;
            if is_new {
                // Overrides the umask.
                current.set_mode(mode)?;
            }
        }
        Ok(current)
    }

    /// Opens a regular file beneath this directory for reading.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if it is not a regular file.
    pub fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_regular(path.as_ref(), OFlags::RDONLY)
    }

    /// Opens a regular file for appending, or creates it with `mode`.
    pub fn append_to_file(&self, name: &OsStr, mode: u32) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::APPEND;
        match self.open_regular(Path::new(name), flags) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }

        let flags = flags | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(mode);
        let file = rustix::fs::openat(&self.fd, component(name)?, flags, mode)?;
        // Overrides the umask.
        rustix::fs::fchmod(&file, mode)?;
        Ok(file.into())
    }

    /// Overwrites a regular file in place, or creates it with `mode`.
    pub fn write_file(&self, name: &OsStr, bytes: &[u8], mode: u32) -> io::Result<()> {
        match self.open_regular(Path::new(name), OFlags::WRONLY) {
            Ok(mut file) => {
                // Truncated afterwards, so that readers never find it empty.
                file.write_all(bytes)?;
                file.set_len(bytes.len() as u64)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.write_new_file(name, bytes, mode, None, None)
            }
            Err(error) => Err(error),
        }
    }

    /// Creates a file, which must not exist.
    pub fn write_new_file(
        &self,
        name: &OsStr,
        bytes: &[u8],
        mode: u32,
        owner: Option<u32>,
        group: Option<u32>,
    ) -> io::Result<()> {
        let flags =
            OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(
            &self.fd,
            component(name)?,
            flags,
            Mode::RUSR | Mode::WUSR,
        )?);
        file.write_all(bytes)?;

        // Before `fchmod`, because `fchown` clears the set-user-id and set-group-id bits.
        rustix::fs::fchown(
            &file,
            owner.map(|id| Uid::from_raw(USERS.usable(id))),
            group.map(|id| Gid::from_raw(GROUPS.usable(id))),
        )?;
        Ok(rustix::fs::fchmod(&file, Mode::from_raw_mode(mode))?)
    }

    /// The target of a symlink. Fails for anything else.
    pub fn read_link(&self, name: &OsStr) -> io::Result<OsString> {
        let target = rustix::fs::readlinkat(&self.fd, component(name)?, Vec::new())?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    pub fn make_link(&self, target: &Path, name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(target, &self.fd, component(name)?)?)
    }

    /// Renames within this directory, replacing a file or symlink of the new name.
    pub fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::renameat(
            &self.fd,
            component(from)?,
            &self.fd,
            component(to)?,
        )?)
    }

    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::fchmod(&self.fd, Mode::from_raw_mode(mode))?)
    }

    pub fn set_group(&self, group: Option<u32>) -> io::Result<()> {
        Ok(rustix::fs::fchown(
            &self.fd,
            None,
            group.map(|id| Gid::from_raw(GROUPS.usable(id))),
        )?)
    }

    /// Lets a group read and write the entry `name`, also new files in a directory. Returns whether
    /// it is a directory.
    pub fn share(&self, name: &OsStr, group: u32) -> io::Result<bool> {
        // With these flags, a symlink is opened itself.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let entry = self.open_beneath(Path::new(component(name)?), flags, ResolveFlags::empty())?;
        let mode = rustix::fs::fstat(&entry)?.st_mode;

        rustix::fs::chownat(
            &entry,
            "",
            None,
            Some(Gid::from_raw(GROUPS.usable(group))),
            AtFlags::EMPTY_PATH,
        )?;

        let added = match FileType::from_raw_mode(mode) {
            FileType::Symlink => return Ok(false),
            FileType::Directory => SHARED_DIRECTORY,
            _ => 0o660,
        };
        // After `chown`, which clears the set-user-id and set-group-id bits. A descriptor of
        // `O_PATH` has no `fchmod`.
        let path = format!("/proc/self/fd/{}", entry.as_raw_fd());
        rustix::fs::chmodat(
            CWD,
            path,
            Mode::from_raw_mode((mode & 0o7777) | added),
            AtFlags::empty(),
        )?;
        Ok(added == SHARED_DIRECTORY)
    }

    pub fn names(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        self.each_name(|name| names.push(name.to_owned()))?;
        Ok(names)
    }

    /// Visits the names one by one, because an attacker may have created millions.
    pub(crate) fn each_name(&self, mut visit: impl FnMut(&OsStr)) -> io::Result<()> {
        // Reopened, because a descriptor keeps its read position.
        let listed = rustix::fs::openat(&self.fd, ".", DIRECTORY, Mode::empty())?;
        let mut buffer = vec![MaybeUninit::uninit(); ENTRIES_BYTES];
        let mut entries = RawDir::new(&listed, &mut buffer);

        while let Some(entry) = entries.next() {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                visit(name);
            }
        }
        Ok(())
    }

    fn open_regular(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        // Opening a FIFO blocks and opening a device has side effects, so the type is checked with
        // O_PATH first.
        let found =
            self.open_beneath(path, OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::empty())?;
        if FileType::from_raw_mode(rustix::fs::fstat(&found)?.st_mode) != FileType::RegularFile {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "not a regular file",
            ));
        }

        // O_NONBLOCK, because a pod could block the open by holding a lease on the file.
        let flags = flags | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let reopened = format!("/proc/self/fd/{}", found.as_raw_fd());
        Ok(File::from(rustix::fs::openat(
            CWD,
            reopened,
            flags,
            Mode::empty(),
        )?))
    }

    fn open_beneath(&self, path: &Path, flags: OFlags, more: ResolveFlags) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | more;
        Ok(rustix::fs::openat2(
            &self.fd,
            path,
            flags,
            Mode::empty(),
            how,
        )?)
    }
}

/// Sets the times of access and modification of an entry, in seconds and nanoseconds. A symlink is
/// not followed.
pub(crate) fn set_time(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    (tv_sec, tv_nsec): (i64, i64),
) -> io::Result<()> {
    let time = Timespec { tv_sec, tv_nsec };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(rustix::fs::utimensat(
        parent,
        name,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Checks that `name` is a single component. `unlinkat` and its like would follow symlinks in a
/// longer path.
pub(crate) fn component(name: &OsStr) -> io::Result<&OsStr> {
    let is_single =
        !name.is_empty() && name != "." && name != ".." && !name.as_bytes().contains(&b'/');
    if is_single {
        Ok(name)
    } else {
        Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{name:?} is not a file name"),
        ))
    }
}

#[cfg(test)]
mod tests;
