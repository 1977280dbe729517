//! Reads untrusted archives, with limits on decompressed size and disk use.

use std::cell::Cell;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::rc::Rc;

use super::limits::{
    DISK_BYTES_RESERVE, DISK_FILES_RESERVE, EXPANSION_BYTES_FREE, EXPANSION_RATIO_MAX,
    LAYER_PATH_BYTES_MAX,
};

/// Limits for one archive.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    /// Decompressed bytes allowed regardless of the archive's size.
    pub free_bytes: u64,
    /// Further decompressed bytes allowed per compressed byte.
    pub ratio: u64,
    /// Bytes of directory paths held in memory.
    pub path_bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            free_bytes: EXPANSION_BYTES_FREE,
            ratio: EXPANSION_RATIO_MAX,
            path_bytes: LAYER_PATH_BYTES_MAX,
        }
    }
}

/// The decompressed size allowed so far, which grows as the compressed archive is read.
#[derive(Debug, Clone)]
pub(crate) struct Allowance {
    budget: Budget,
    read: Rc<Cell<u64>>,
}

impl Allowance {
    /// Fails if `expanded` bytes exceed the allowance.
    pub(crate) fn check(&self, expanded: u64) -> io::Result<()> {
        let Budget {
            free_bytes, ratio, ..
        } = self.budget;
        let earned = self.read.get().saturating_mul(ratio);
        if expanded <= earned.saturating_add(free_bytes) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the archive expands to more than {ratio} times its size"
        )))
    }
}

/// A decompressed archive.
pub(crate) struct Plain<'a> {
    inner: Box<dyn Read + 'a>,
    bytes: u64,
    allowance: Allowance,
}

impl Plain<'_> {
    pub(crate) fn allowance(&self) -> Allowance {
        self.allowance.clone()
    }
}

impl Read for Plain<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.bytes += n as u64;
        self.allowance.check(self.bytes)?;
        Ok(n)
    }
}

/// Decompresses gzip and zstd, detected by magic number. Other data passes through.
pub(crate) fn decompressed<'a>(source: impl Read + 'a, budget: Budget) -> io::Result<Plain<'a>> {
    const GZIP: &[u8] = &[0x1f, 0x8b];
    const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
    const XZ: &[u8] = b"\xfd7zXZ";
    const BZIP2: &[u8] = b"BZh";

    let read = Rc::new(Cell::new(0));
    let mut source = Counted {
        inner: source,
        read: read.clone(),
    };

    // The source cannot seek, so the bytes of the magic number are chained back in below.
    let mut start = [0; 5];
    let mut filled = 0;
    while filled < start.len() {
        match source.read(&mut start[filled..])? {
            0 => break,
            n => filled += n,
        }
    }

    // zstd may begin with a frame of metadata.
    let is_skippable_frame = matches!(start, [0x50..=0x5f, 0x2a, 0x4d, 0x18, _]);
    let whole = io::Cursor::new(start[..filled].to_vec()).chain(source);
    let inner: Box<dyn Read + 'a> = if start.starts_with(GZIP) {
        Box::new(flate2::read::MultiGzDecoder::new(
            io::BufReader::with_capacity(1 << 16, whole),
        ))
    } else if start.starts_with(ZSTD) || is_skippable_frame {
        Box::new(zstd::stream::read::Decoder::new(whole)?)
    } else if start.starts_with(XZ) || start.starts_with(BZIP2) {
        return Err(io::Error::other(
            "compressed with xz or bzip2: only gzip and zstd are supported",
        ));
    } else {
        Box::new(whole)
    };

    Ok(Plain {
        inner,
        bytes: 0,
        allowance: Allowance { budget, read },
    })
}

struct Counted<R> {
    inner: R,
    read: Rc<Cell<u64>>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        self.read.set(self.read.get() + n as u64);
        Ok(n)
    }
}

/// Fails if `bytes` more would use up the reserve of the disk that holds `on`, since a full disk
/// stops the whole node.
pub(crate) fn check_room(on: impl AsFd, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(on)?;
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);

    // Small disks have a smaller reserve. Some in-memory file systems report neither blocks nor
    // files.
    if total > 0 && free < bytes.saturating_add(DISK_BYTES_RESERVE.min(total / 20)) {
        return Err(io::Error::other(format!(
            "not enough disk space: {free} bytes are free"
        )));
    }
    if disk.f_files > 0 && disk.f_favail < DISK_FILES_RESERVE.min(disk.f_files / 20) {
        return Err(io::Error::other(format!(
            "not enough disk space: {} inodes are free",
            disk.f_favail
        )));
    }
    Ok(())
}
