//! Writes the chunks of a checkpoint to a directory, which may hold those of an earlier attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::parts::{CHUNK_HEADER, ChunkDigest, Part, list, read_chunk};
use crate::io::clock::Stopwatch;
use crate::io::disk::{File, disk};
use crate::io::disk_full;
use crate::limits::{SNAPSHOT_CHUNK_BYTES, SNAPSHOT_DISK_RESERVE_BYTES};
use crate::metrics::SnapshotMetrics;

pub(crate) struct Incoming {
    dir: PathBuf,
    parts: Vec<Part>,
    /// The numbers of the parts whose files exist.
    pub(super) present: BTreeSet<u32>,
    received: u64,
    since: Stopwatch,
    metrics: SnapshotMetrics,
}

impl Incoming {
    /// Keeps the files in `dir` that have the name and size of a part, and removes the others.
    ///
    /// # Errors
    /// `StorageFull` if the rest would not fit.
    pub(crate) fn begin(
        dir: &Path,
        parts: Vec<Part>,
        metrics: SnapshotMetrics,
    ) -> io::Result<Self> {
        let since = Stopwatch::start();
        if !parts.iter().all(|part| stays_inside(&part.path)) {
            return Err(invalid("a path leaves the snapshot"));
        }
        disk().create_dir(dir)?;

        let mut missing: BTreeMap<&Part, u32> = parts.iter().zip(0..).collect();
        let mut present = BTreeSet::new();
        for found in list(dir)? {
            match missing.remove(&found) {
                Some(number) => _ = present.insert(number),
                None => disk().remove(&dir.join(found.path))?,
            }
        }

        let sizes = missing.keys().map(|part| part.size);
        let missing_bytes = sizes.fold(0, u64::saturating_add);
        disk_full::ensure_room(dir, room_for(missing_bytes))?;

        Ok(Self {
            dir: dir.to_owned(),
            parts,
            present,
            received: 0,
            since,
            metrics,
        })
    }

    /// Writes a chunk made by [`read_chunk`].
    pub(crate) fn chunk(&mut self, mut body: Bytes) -> io::Result<()> {
        if body.len() < CHUNK_HEADER {
            return Err(invalid("truncated chunk header"));
        }

        let number = body.get_u32_le();
        let crc = body.get_u32_le();
        let offset = body.get_u64_le();
        if crc32c::crc32c(&body) != crc {
            return Err(invalid("checksum mismatch in a chunk"));
        }

        let file = self.open(number, offset, body.len())?;
        file.write_at(&body, offset)?;
        // At once: gigabytes of dirty pages would delay the syncs of the log.
        if !planted!(SnapshotNotSynced) {
            file.sync()?;
        }
        self.received += body.len() as u64;
        Ok(())
    }

    /// Takes the chunk from the file itself. Returns false if that holds something else.
    pub(super) fn reuse(&mut self, wanted: &ChunkDigest) -> io::Result<bool> {
        let ChunkDigest {
            number,
            offset,
            length,
            ..
        } = *wanted;
        if length > SNAPSHOT_CHUNK_BYTES {
            return Ok(false);
        }

        let chunk = read_chunk(&*self.open(number, offset, length)?, number, offset, length)?;
        if ChunkDigest::of(number, offset, &chunk) != *wanted && !planted!(KeptChunkTrusted) {
            return Ok(false);
        }

        // Written again: after a failed sync, Linux serves pages that it will never write.
        self.chunk(chunk).map(|()| true)
    }

    /// Makes the names of the complete checkpoint durable.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let size: u64 = self.parts.iter().map(|part| part.size).sum();
        if self.received != size {
            return Err(invalid("the transfer is incomplete"));
        }

        let syncing = Stopwatch::start();
        // An empty file has had no chunk.
        for number in 0..self.parts.len() as u32 {
            self.open(number, 0, 0)?;
        }

        let parent = |part: &Part| self.dir.join(&part.path).parent().map(Path::to_owned);
        let dirs: BTreeSet<PathBuf> = self.parts.iter().filter_map(parent).collect();
        for dir in dirs {
            disk().sync_dir(&dir)?;
        }

        self.metrics
            .received_fsync_s
            .observe(syncing.elapsed().as_secs_f64());
        self.metrics
            .received_s
            .observe(self.since.elapsed().as_secs_f64());
        Ok(())
    }

    /// Opens or creates the file of a chunk. None stays open, since there may be thousands.
    fn open(&mut self, number: u32, offset: u64, length: usize) -> io::Result<Arc<dyn File>> {
        let Some(part) = self.parts.get(number as usize) else {
            return Err(invalid("chunk of an unknown file"));
        };
        if offset.saturating_add(length as u64) > part.size {
            return Err(invalid("chunk beyond the end of its file"));
        }

        let path = self.dir.join(&part.path);
        if !self.present.insert(number) {
            return disk().open(&path);
        }
        if let Some(parent) = path.parent().filter(|parent| *parent != self.dir) {
            disk().create_dir(parent)?;
        }
        disk().create(&path, part.size)
    }
}

/// The free disk space that a member needs to receive `bytes`. It keeps its old state until the new
/// one is durable, so that space does not count.
pub(crate) fn room_for(bytes: u64) -> u64 {
    bytes.saturating_add(bytes.min(SNAPSHOT_DISK_RESERVE_BYTES))
}

fn stays_inside(path: &str) -> bool {
    let mut components = Path::new(path).components();
    !path.is_empty() && components.all(|component| matches!(component, Component::Normal(_)))
}

pub(super) fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
