//! Writes a [`stream`](super::stream) into an empty directory.
//!
//! The sender is another node, which is not trusted. Each name is a single component, each file is
//! created exclusively in a directory that this import has made, and no symlink is followed.

use std::ffi::OsStr;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::lchown;
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, XattrFlags};

use super::stream::{Attribute, File, Frame, invalid, path_of, travels};
use crate::io::directory::{Directory, component, set_time};
use crate::io::with_path;
use crate::limits::MOVED_DEPTH_MAX;

struct Import<'a> {
    input: &'a mut dyn Read,
    root: &'a Directory,
}

/// Fills the directory `name`, and returns the sender's digest.
pub(super) fn read(parent: &Directory, name: &str, input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let top = match Frame::read(input)? {
        Frame::File(file) if FileType::from_raw_mode(file.mode) == FileType::Directory => file,
        _ => return Err(invalid("the volume is not a directory")),
    };

    let root = &parent.enter_same_mount(name.as_ref())?;
    let mut import = Import { input, root };
    import.children(root, 0)?;
    set_metadata(parent, name.as_ref(), &top)?;

    match Frame::read(input)? {
        Frame::End { digest } => Ok(digest),
        _ => Err(out_of_order()),
    }
}

impl Import<'_> {
    /// Creates the entries of `directory`, up to its [`Frame::Close`].
    fn children(&mut self, directory: &Directory, depth: usize) -> io::Result<()> {
        if depth > MOVED_DEPTH_MAX {
            return Err(invalid("directories are nested too deeply"));
        }

        loop {
            match Frame::read(self.input)? {
                Frame::File(file) => self.create(directory, &file, depth)?,
                Frame::HardLink { name, path } => self.link(directory, checked(&name)?, &path)?,
                Frame::Close => return Ok(()),
                Frame::Data { .. } | Frame::End { .. } | Frame::Failed(_) => {
                    return Err(out_of_order());
                }
            }
        }
    }

    fn create(&mut self, parent: &Directory, file: &File, depth: usize) -> io::Result<()> {
        let name = checked(&file.name)?;
        match FileType::from_raw_mode(file.mode) {
            FileType::Directory => {
                rustix::fs::mkdirat(parent, name, Mode::RWXU)?;
                self.children(&parent.enter_same_mount(name)?, depth + 1)?;
            }
            FileType::RegularFile => {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                let created = rustix::fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?;
                self.data(created.into(), file.size)?;
            }
            FileType::Symlink => {
                parent.make_link(OsStr::from_bytes(&file.target).as_ref(), name)?
            }
            FileType::Unknown => return Err(invalid("a file has an unknown type")),
            special => rustix::fs::mknodat(parent, name, special, Mode::empty(), file.device)?,
        }

        // The metadata come last: new entries would inherit a directory's ACL, and change its time.
        set_metadata(parent, name, file).map_err(|error| with_path(Path::new(name), error))
    }

    /// Fills a regular file, up to its [`Frame::Close`].
    fn data(&mut self, mut file: std::fs::File, size: u64) -> io::Result<()> {
        loop {
            match Frame::read(self.input)? {
                Frame::Data { offset, len } => {
                    file.seek(SeekFrom::Start(offset))?;
                    // If the stream ends early, reading the next frame fails.
                    io::copy(&mut (&mut *self.input).take(len), &mut file)?;
                }
                Frame::Close => return file.set_len(size),
                _ => return Err(out_of_order()),
            }
        }
    }

    /// Makes `name` a hard link to the file at `path`, whose components start below the root.
    fn link(&self, parent: &Directory, name: &OsStr, path: &[Vec<u8>]) -> io::Result<()> {
        let (original, directories) = path.split_last().ok_or_else(out_of_order)?;
        let mut holder = self.root.enter("")?;
        for directory in directories {
            holder = holder.enter_same_mount(checked(directory)?)?;
        }

        rustix::fs::linkat(&holder, checked(original)?, parent, name, AtFlags::empty())?;
        Ok(())
    }
}

/// Gives an entry the metadata of `file`. The entry has just been created with that file's type.
fn set_metadata(parent: &Directory, name: &OsStr, file: &File) -> io::Result<()> {
    let path = path_of(parent, name);
    // The owner comes first, because a change clears the set-user-id bit and file capabilities.
    lchown(&path, Some(file.owner), Some(file.group))?;

    for attribute in &file.attributes {
        if travels(&attribute.name) {
            set_attribute(&path, attribute)?;
        }
    }

    // A symlink has no mode, and `chmod` would follow it.
    if FileType::from_raw_mode(file.mode) != FileType::Symlink {
        let mode = Mode::from_raw_mode(file.mode);
        rustix::fs::chmodat(parent, name, mode, AtFlags::empty())?;
    }

    set_time(parent.as_fd(), name, (file.modified_s, file.modified_ns))
}

fn set_attribute(path: &Path, attribute: &Attribute) -> io::Result<()> {
    let Attribute { name, value } = attribute;
    rustix::fs::lsetxattr(path, name.as_slice(), value, XattrFlags::empty()).map_err(|error| {
        let name = name.escape_ascii();
        io::Error::other(format!("cannot set the attribute {name}: {error}"))
    })
}

/// Refuses a name that is not a single component of a path.
fn checked(name: &[u8]) -> io::Result<&OsStr> {
    component(OsStr::from_bytes(name))
}

fn out_of_order() -> io::Error {
    invalid("the other node has sent a malformed volume")
}
