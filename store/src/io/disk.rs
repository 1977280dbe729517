//! The file operations of a running member, behind a trait so that tests can simulate a faulty
//! disk.
//!
//! Files are created at their full size and written in place, so a sync never has to write
//! metadata, which would make it 20 to 30 % slower. [`LocalDisk`] is the real disk, `SimulatedDisk`
//! the faulty one.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use kontiki_data_dir::durable;

#[cfg(test)]
pub mod simulated;

/// The disk of this machine.
pub fn disk() -> Arc<dyn Disk> {
    #[cfg(test)]
    if crate::simulation::is_running() {
        return Arc::new(crate::simulation::disk());
    }
    Arc::new(LocalDisk)
}

/// What a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Node {
    Dir,
    File { size: u64 },
}

/// A directory tree with explicit durability.
pub trait Disk: Send + Sync + 'static {
    /// Creates `dir` and its missing parents, durably.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// The names of the files in `dir`, unordered.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Creates a zeroed file of `size` bytes with its space allocated.
    fn create(&self, path: &Path, size: u64) -> io::Result<Arc<dyn File>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    fn stat(&self, path: &Path) -> io::Result<Node>;
    /// The contents of a small file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Replaces a small file, atomically and durably.
    fn replace(&self, path: &Path, contents: &[u8]) -> io::Result<()>;
    /// Removes `dir` with its contents, if it exists.
    fn remove_tree(&self, dir: &Path) -> io::Result<()>;

    /// What an unprivileged process may still write below `dir`, if that is known.
    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// The size of the file system of `dir`, if that is known.
    fn capacity_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    fn read_text(&self, path: &Path) -> io::Result<String> {
        String::from_utf8(self.read(path)?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// A file of fixed size, written in place.
pub trait File: Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` from `offset`, or fails.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes every write so far durable.
    fn sync(&self) -> io::Result<()>;
}

/// The local file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalDisk;

impl Disk for LocalDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        durable::create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(
            OpenOptions::new().read(true).write(true).open(path)?,
        ))
    }

    fn create(&self, path: &Path, size: u64) -> io::Result<Arc<dyn File>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        match allocate(&file, size) {
            Ok(()) => Ok(Arc::new(file)),
            Err(error) => {
                // Free what was allocated before the disk was full. The first error is the one to
                // report.
                let _ = std::fs::remove_file(path);
                Err(error)
            }
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        std::fs::File::open(dir)?.sync_all()
    }

    fn stat(&self, path: &Path) -> io::Result<Node> {
        let found = std::fs::metadata(path)?;
        Ok(if found.is_dir() {
            Node::Dir
        } else {
            Node::File { size: found.len() }
        })
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        std::fs::read(path)
    }

    fn replace(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        durable::write(path, contents)
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let found = rustix::fs::statvfs(dir).ok()?;
        // ramfs and some FUSE file systems report no blocks at all.
        (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn capacity_bytes(&self, dir: &Path) -> Option<u64> {
        let found = rustix::fs::statvfs(dir).ok()?;
        (found.f_blocks > 0).then(|| found.f_blocks.saturating_mul(found.f_frsize))
    }
}

fn allocate(file: &std::fs::File, size: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, size) {
        Ok(()) => {}
        // It refuses to allocate nothing.
        Err(rustix::io::Errno::INVAL) if size == 0 => {}
        // Not supported by every file system; a sparse file works too, only slower.
        Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(size)?,
        Err(error) => return Err(error.into()),
    }
    file.sync_all()
}

impl File for std::fs::File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
