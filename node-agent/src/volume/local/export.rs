//! Reads a volume into a [`stream`](super::stream), and computes its digest.
//!
//! A pod has made the tree. So each entry is opened beneath its parent, no symlink is followed,
//! only regular files are read, and a mount point is an error. The digest leaves out what file
//! systems store differently: which zeros are holes, and times.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use rustix::fs::{OFlags, ResolveFlags, SeekFrom, lgetxattr, llistxattr, seek};
use rustix::io::Errno;

use super::stream::{Attribute, File, Frame, invalid, path_of, travels};
use crate::io::confined::open_confined;
use crate::io::directory::Directory;
use crate::io::with_path;
use crate::limits::{MOVED_DEPTH_MAX, VOLUME_CHUNK_BYTES};

/// The unit in which the digest skips zeros.
const BLOCK_BYTES: u64 = 4096;
/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const ATTRIBUTE_BYTES: usize = 65536;

// A chunk must end at the end of a block, or the digest would depend on where the holes are.
const _: () = assert!(VOLUME_CHUNK_BYTES.is_multiple_of(BLOCK_BYTES as usize));
// The buffer for chunks also takes the attributes.
const _: () = assert!(VOLUME_CHUNK_BYTES >= ATTRIBUTE_BYTES);

/// Identifies a file, whichever of its names it is found under.
#[derive(PartialEq, Eq, Hash)]
struct Inode {
    device: u64,
    number: u64,
}

struct Export<'a> {
    out: &'a mut dyn Write,
    digest: Context,
    /// The names that lead from the root to the current entry. A failure leaves them as they are.
    path: Vec<OsString>,
    /// The first path of each file that has several names.
    linked: HashMap<Inode, Vec<Vec<u8>>>,
    buffer: Vec<u8>,
}

/// Writes the directory `name` without the stream's end, and returns its digest.
pub(super) fn write(parent: &Directory, name: &str, out: &mut dyn Write) -> io::Result<Vec<u8>> {
    let mut export = Export {
        out,
        digest: Context::new(&SHA256),
        path: Vec::new(),
        linked: HashMap::new(),
        buffer: vec![0; VOLUME_CHUNK_BYTES],
    };

    if let Err(error) = export.entry(parent, name.as_ref()) {
        let mut failed = PathBuf::from(name);
        failed.extend(export.path);
        return Err(with_path(&failed, error));
    }
    Ok(export.digest.finish().as_ref().to_vec())
}

impl Export<'_> {
    /// Sends an entry of `parent`, with its data or its own entries.
    fn entry(&mut self, parent: &Directory, name: &OsStr) -> io::Result<()> {
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let metadata = match open_confined(parent, name, OFlags::PATH | OFlags::NOFOLLOW, how) {
            Err(Errno::XDEV) => return Err(invalid("it is a mount point")),
            found => std::fs::File::from(found?).metadata()?,
        };

        if !metadata.is_dir() && metadata.nlink() > 1 {
            let inode = Inode {
                device: metadata.dev(),
                number: metadata.ino(),
            };
            if let Some(path) = self.linked.get(&inode).cloned() {
                let name = name.as_bytes().to_vec();
                return self.emit(&Frame::HardLink { name, path });
            }
            let path = self.path.iter().map(|name| name.as_bytes().to_vec());
            self.linked.insert(inode, path.collect());
        }

        self.describe(parent, name, &metadata)?;
        if metadata.is_dir() {
            self.children(&parent.enter_same_mount(name)?)
        } else if metadata.is_file() {
            self.data(&parent.open_file(name)?, metadata.len())
        } else {
            Ok(())
        }
    }

    /// Sends the entry's [`Frame::File`].
    fn describe(
        &mut self,
        parent: &Directory,
        name: &OsStr,
        metadata: &Metadata,
    ) -> io::Result<()> {
        let mut file = File {
            name: self.path.last().cloned().unwrap_or_default().into_vec(),
            mode: metadata.mode(),
            owner: metadata.uid(),
            group: metadata.gid(),
            attributes: self.attributes(&path_of(parent, name))?,
            ..File::default()
        };
        let kind = metadata.file_type();
        if kind.is_file() {
            file.size = metadata.len();
        } else if kind.is_symlink() {
            file.target = parent.read_link(name)?.into_vec();
        } else if kind.is_block_device() || kind.is_char_device() {
            file.device = metadata.rdev();
        }

        // The time is set afterwards, so that the digest leaves it out.
        self.digest.update(&serde_json::to_vec(&file)?);
        file.modified_s = metadata.mtime();
        file.modified_ns = metadata.mtime_nsec();
        Frame::File(file).write(self.out)
    }

    /// Reads the extended attributes that travel, in the order of their names.
    fn attributes(&mut self, path: &Path) -> io::Result<Vec<Attribute>> {
        let buffer = &mut self.buffer[..ATTRIBUTE_BYTES];
        let len = match llistxattr(path, &mut *buffer) {
            Err(Errno::NOTSUP) => 0,
            listed => listed?,
        };
        let names = buffer[..len].split(|byte| *byte == 0);
        let names = names.filter(|name| !name.is_empty() && travels(name));
        let mut names: Vec<Vec<u8>> = names.map(<[u8]>::to_vec).collect();
        names.sort();

        let read = |name: Vec<u8>| {
            let len = lgetxattr(path, name.as_slice(), &mut *buffer)?;
            let value = buffer[..len].to_vec();
            Ok(Attribute { name, value })
        };
        names.into_iter().map(read).collect()
    }

    fn children(&mut self, directory: &Directory) -> io::Result<()> {
        if self.path.len() > MOVED_DEPTH_MAX {
            return Err(invalid("directories are nested too deeply"));
        }

        let mut names = directory.names()?;
        names.sort();
        for name in names {
            self.path.push(name.clone());
            self.entry(directory, &name)?;
            self.path.pop();
        }
        self.emit(&Frame::Close)
    }

    /// Sends the extents of a regular file, widened to whole blocks, and skips its holes.
    fn data(&mut self, file: &std::fs::File, size: u64) -> io::Result<()> {
        let mut offset = 0;
        while offset < size {
            let start = match seek(file, SeekFrom::Data(offset)) {
                // The rest of the file is a hole.
                Err(Errno::NXIO) => break,
                start => start?,
            };
            let hole = seek(file, SeekFrom::Hole(start))?;
            let end = hole.next_multiple_of(BLOCK_BYTES).min(size);

            offset = start - start % BLOCK_BYTES;
            while offset < end {
                offset += self.chunk(file, offset, end)?;
            }
        }
        self.emit(&Frame::Close)
    }

    /// Sends the next piece of an extent, and returns its length.
    fn chunk(&mut self, file: &std::fs::File, offset: u64, end: u64) -> io::Result<u64> {
        let len = (end - offset).min(VOLUME_CHUNK_BYTES as u64);
        let chunk = &mut self.buffer[..len as usize];
        file.read_exact_at(chunk, offset)?;

        let zeros = [0; BLOCK_BYTES as usize];
        for (number, block) in (offset / BLOCK_BYTES..).zip(chunk.chunks(zeros.len())) {
            if *block != zeros[..block.len()] {
                self.digest.update(&number.to_be_bytes());
                self.digest.update(block);
            }
        }

        Frame::Data { offset, len }.write(self.out)?;
        self.out.write_all(chunk)?;
        Ok(len)
    }

    /// Sends a frame that counts in the digest as it is.
    fn emit(&mut self, frame: &Frame) -> io::Result<()> {
        self.digest.update(&serde_json::to_vec(frame)?);
        frame.write(self.out)
    }
}
