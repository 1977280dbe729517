//! Unpacks a layer into its own directory, with overlayfs' native whiteouts.
//!
//! Layers are untrusted and this process is root. The kernel therefore resolves every path *inside*
//! the layer's directory (`openat2` with `RESOLVE_IN_ROOT`): neither `..`, absolute paths nor
//! symbolic links from earlier entries lead out of it. [`super::archive`] limits memory and disk
//! use. Device nodes are skipped: the runtime provides a container's devices, and an image must not
//! create any on the node.
//!
//! Layers do not depend on each other. They are unpacked in parallel, shared by digest, and stacked
//! when mounted. [`parents`] adds what a layer leaves to those below it.
//!
//! xtask: root

#![allow(clippy::disallowed_methods, reason = "edge: stores images on disk")]

pub(crate) mod metadata;
pub(super) mod parents;
pub(super) mod reader;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use tar::EntryType;

use self::metadata::{set_opaque, through_proc};
use self::reader::{Entry, Reader};
use super::archive::{Allowance, Budget, check_room, decompressed};
use super::digest::HashingReader;
use super::limits::{LAYER_BYTES_MAX, PARENT_LINKS_MAX};
use crate::io::confined::open_confined;
use crate::io::directory::set_time;
use crate::io::removal::remove_tree;

const WHITEOUT_PREFIX: &[u8] = b".wh.";
/// Metadata of AUFS, which older tools included.
const AUFS_PREFIX: &[u8] = b".wh..wh.";
const OPAQUE_MARKER: &[u8] = b".wh..wh..opq";

/// The mode for directories without an archive entry.
const DIRECTORY_MODE: Mode = Mode::from_bits_truncate(0o755);
/// Bytes written between two checks of the budget.
const COPY_BYTES: u64 = 64 << 20;

/// The identity of an unpacked layer.
#[derive(Debug, PartialEq, Eq)]
pub struct Unpacked {
    /// Digest of the uncompressed archive.
    pub diff_id: String,
    pub bytes: u64,
}

/// Unpacks an archive (plain, gzip or zstd) into `target`, an empty directory.
pub(crate) fn unpack(source: impl Read, target: &Path) -> io::Result<Unpacked> {
    unpack_within(source, target, Budget::default())
}

fn unpack_within(source: impl Read, target: &Path, budget: Budget) -> io::Result<Unpacked> {
    let plain = decompressed(source, budget)?;
    let allowance = plain.allowance();
    let mut plain = HashingReader::new(plain, LAYER_BYTES_MAX);

    let root = rustix::fs::openat(
        CWD,
        target,
        OFlags::DIRECTORY | OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    rustix::fs::chmodat(&root, ".", DIRECTORY_MODE, AtFlags::empty())?;
    let mut unpacker = Unpacker {
        root,
        directories: Vec::new(),
        path_bytes_left: budget.path_bytes,
        bytes: 0,
        allowance,
    };

    let mut archive = Reader::new(&mut plain);
    while let Some(entry) = archive.next_entry()? {
        unpacker.entry(&entry, &mut archive).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("entry {:?}: {error}", String::from_utf8_lossy(&entry.path)),
            )
        })?;
    }

    unpacker.finish_directories()?;
    // The diffID also covers the padding after the last entry.
    let (diff_id, bytes) = plain.finish()?;
    Ok(Unpacked { diff_id, bytes })
}

struct Unpacker {
    root: OwnedFd,
    /// Modification times, set last because creating entries changes them. In whole seconds, by
    /// which [`parents`] tells these directories from implied ones.
    directories: Vec<(PathBuf, i64)>,
    /// Limits the size of `directories`.
    path_bytes_left: usize,
    /// Written so far. Sparse files expand to more than the archive contains.
    bytes: u64,
    allowance: Allowance,
}

impl Unpacker {
    fn entry(&mut self, entry: &Entry, data: &mut impl Read) -> io::Result<()> {
        let path = clean(&entry.path);
        // As in containerd, an entry for the root has no effect.
        let Some(name) = path.file_name() else {
            return Ok(());
        };
        let is_aufs = |part: Component<'_>| part.as_os_str().as_bytes().starts_with(AUFS_PREFIX);
        if name.as_bytes() != OPAQUE_MARKER && path.components().any(is_aufs) {
            return Ok(());
        }

        let parent = self.directory(path.parent().unwrap_or(Path::new("")))?;
        if name.as_bytes() == OPAQUE_MARKER {
            return set_opaque(&parent, OsStr::new("."));
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
            return whiteout(&parent, OsStr::from_bytes(hidden));
        }
        self.create(entry, data, &path, &parent, name)
    }

    fn create(
        &mut self,
        entry: &Entry,
        data: &mut impl Read,
        path: &Path,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> io::Result<()> {
        let kind = entry.kind;
        let is_file = matches!(
            kind,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse
        );
        check_room(&self.root, if is_file { entry.size } else { 0 })?;

        // A later entry replaces an earlier one. But directories merge, and a hard link may name
        // itself.
        if !matches!(kind, EntryType::Directory | EntryType::Link) {
            remove(parent, name)?;
        }

        match kind {
            EntryType::Directory => self.make_directory(entry, path, parent, name),
            _ if is_file => self.make_file(entry, data, parent, name),
            EntryType::Symlink | EntryType::Link if entry.link.is_empty() => {
                Err(io::Error::other("a link without target"))
            }
            EntryType::Symlink => {
                rustix::fs::symlinkat(OsStr::from_bytes(&entry.link), parent, name)?;
                metadata::apply(parent.as_fd(), name, entry)
            }
            EntryType::Link => self.make_hard_link(entry, path, parent, name),
            EntryType::Fifo => {
                rustix::fs::mknodat(parent, name, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
                metadata::apply(parent.as_fd(), name, entry)
            }
            // Still hides the name in lower layers.
            EntryType::Char | EntryType::Block => whiteout(parent, name),
            // Other entries, such as volume labels, are not files.
            _ => Ok(()),
        }
    }

    fn make_hard_link(
        &self,
        entry: &Entry,
        path: &Path,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> io::Result<()> {
        let target = clean(&entry.link);
        let target_name = target
            .file_name()
            .ok_or_else(|| io::Error::other("a hard link to a directory"))?;
        let target_parent = self.existing(target.parent().unwrap_or(Path::new("")))?;
        if target == path {
            return Ok(());
        }

        remove(parent, name)?;
        rustix::fs::linkat(&target_parent, target_name, parent, name, AtFlags::empty())?;

        // As in containerd, the link's header has the last word. Not for a link to a symbolic link,
        // which `chmod` would follow (CVE-2021-32760), and not needlessly, because `chown` clears
        // the file's capabilities.
        let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let found = (
            i64::from(stat.st_uid),
            i64::from(stat.st_gid),
            stat.st_mode & 0o7777,
        );
        if file_type(&stat) == FileType::RegularFile && found != (entry.uid, entry.gid, entry.mode)
        {
            metadata::apply(parent.as_fd(), name, entry)?;
        }
        Ok(())
    }

    fn make_file(
        &mut self,
        entry: &Entry,
        data: &mut impl Read,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> io::Result<()> {
        let size = entry.size;
        if self.bytes.saturating_add(size) > LAYER_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the layer is larger than {LAYER_BYTES_MAX} bytes"
            )));
        }

        let flags =
            OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(
            parent,
            name,
            flags,
            Mode::RUSR | Mode::WUSR,
        )?);

        let mut left = size;
        while left > 0 {
            // Never zero: the reader fails on a truncated archive.
            let copied = io::copy(&mut data.by_ref().take(left.min(COPY_BYTES)), &mut file)?;
            left -= copied;
            self.bytes += copied;
            self.allowance.check(self.bytes)?;
        }
        drop(file);
        metadata::apply(parent.as_fd(), name, entry)
    }

    fn make_directory(
        &mut self,
        entry: &Entry,
        path: &Path,
        parent: &OwnedFd,
        name: &OsStr,
    ) -> io::Result<()> {
        match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
            Ok(()) => {}
            Err(Errno::EXIST) => {
                let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
                if is_whiteout(&stat) {
                    replace_whiteout(parent, name)?;
                } else if file_type(&stat) != FileType::Directory {
                    remove(parent, name)?;
                    rustix::fs::mkdirat(parent, name, Mode::RWXU)?;
                }
            }
            Err(error) => return Err(error.into()),
        }

        // Directories stay in memory until the end, because each new entry changes their
        // modification time.
        let left = self
            .path_bytes_left
            .checked_sub(path.as_os_str().len() + size_of::<(PathBuf, i64)>());
        self.path_bytes_left =
            left.ok_or_else(|| io::Error::other("the layer has too many directories"))?;
        self.directories.push((path.to_owned(), entry.modified.0));
        metadata::apply(parent.as_fd(), name, entry)
    }

    /// Opens the directory at `path` and creates missing ones (0755, root). Up to
    /// [`PARENT_LINKS_MAX`] symbolic links to missing directories are followed, inside the layer.
    fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.existing(path) {
            Err(error) if is_absent(&error) => {}
            result => return result,
        }

        let mut links_left = PARENT_LINKS_MAX;
        let mut current = self.existing(Path::new(""))?;
        let mut so_far = PathBuf::new();
        // Remaining components, the next one last.
        let mut ahead = reversed(path);
        while let Some(name) = ahead.pop() {
            current = match open_or_create(&current, &name)? {
                Some(next) => {
                    so_far.push(&name);
                    next
                }
                None => match self.existing(&so_far.join(&name)) {
                    Ok(next) => {
                        so_far.push(&name);
                        next
                    }
                    // A dangling link: start again at the root, and create its target.
                    Err(error) if is_absent(&error) && links_left > 0 => {
                        links_left -= 1;
                        let link = rustix::fs::readlinkat(&current, &name, Vec::new())?;
                        let target = so_far.join(OsStr::from_bytes(link.as_bytes()));
                        ahead.extend(reversed(&clean(target.as_os_str().as_bytes())));
                        so_far = PathBuf::new();
                        self.existing(Path::new(""))?
                    }
                    Err(error) => return Err(error),
                },
            };
        }
        Ok(current)
    }

    fn existing(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        Ok(open_confined(
            &self.root,
            path,
            OFlags::DIRECTORY | OFlags::PATH,
            how,
        )?)
    }

    fn finish_directories(&self) -> io::Result<()> {
        for (path, seconds) in &self.directories {
            // A later entry may have replaced it.
            if let Ok(directory) = self.existing(path) {
                set_time(directory.as_fd(), OsStr::new("."), (*seconds, 0))?;
            }
        }
        Ok(())
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

fn reversed(path: &Path) -> Vec<OsString> {
    path.components()
        .rev()
        .map(|part| part.as_os_str().to_owned())
        .collect()
}

/// Opens the directory `name`, creating it if nothing has that name. `None` for a symbolic link.
fn open_or_create(parent: &OwnedFd, name: &OsStr) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::DIRECTORY | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = || rustix::fs::openat(parent, name, flags, Mode::empty());
    match open() {
        Err(Errno::NOENT) => make_implied_directory(parent, name)?,
        Err(Errno::NOTDIR) => {
            let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if file_type(&stat) == FileType::Symlink {
                return Ok(None);
            }
            if is_whiteout(&stat) {
                replace_whiteout(parent, name)?;
            }
        }
        result => return Ok(Some(result?)),
    }
    Ok(Some(open()?))
}

/// Normalises an entry's path: without `.`, `..` and leading slashes.
pub(super) fn clean(bytes: &[u8]) -> PathBuf {
    let mut path = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(bytes)).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                path.pop();
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    path
}

fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

fn is_whiteout(stat: &Stat) -> bool {
    file_type(stat) == FileType::CharacterDevice && stat.st_rdev == 0
}

/// Hides a name in lower layers. An entry of this layer stays, even if it precedes the whiteout
/// (image-spec, layer.md, "Whiteouts").
fn whiteout(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    if name.is_empty() || name == "." || name == ".." {
        return Err(io::Error::other("whiteout without a name"));
    }

    match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if file_type(&stat) == FileType::Directory => set_opaque(parent, name),
        Ok(_) => Ok(()),
        Err(Errno::NOENT) => {
            // To overlayfs, a character device 0/0 is a whiteout.
            let device = rustix::fs::makedev(0, 0);
            Ok(rustix::fs::mknodat(
                parent,
                name,
                FileType::CharacterDevice,
                Mode::empty(),
                device,
            )?)
        }
        Err(error) => Err(error.into()),
    }
}

/// Replaces a whiteout by an opaque directory, which also hides the name in lower layers.
fn replace_whiteout(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    remove(parent, name)?;
    make_implied_directory(parent, name)?;
    set_opaque(parent, name)
}

/// Creates a directory that has no archive entry. `chmod` overrides the umask.
fn make_implied_directory(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    rustix::fs::mkdirat(parent, name, DIRECTORY_MODE)?;
    Ok(rustix::fs::chmodat(
        parent,
        name,
        DIRECTORY_MODE,
        AtFlags::empty(),
    )?)
}

/// Removes an earlier entry of this layer.
fn remove(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => remove_tree(&through_proc(parent, name)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests;
