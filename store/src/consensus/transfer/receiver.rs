//! The follower's side of a transfer.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::incoming::{Incoming, invalid};
use super::{End, Manifest};
use crate::codec;
use crate::consensus::types::{SnapshotMeta, Vote};
use crate::ids::MemberId;
use crate::io::checkpoint::{CheckpointDir, Checkpoints};
use crate::io::disk::disk;
use crate::metrics::SnapshotMetrics;

/// Receives one snapshot at a time.
pub struct Receiver {
    checkpoints: Checkpoints,
    /// The lock also guards [`Checkpoints::partial`].
    transfer: Mutex<Option<Transfer>>,
    /// Whether a message has arrived since the last [`Receiver::expire`].
    was_used: AtomicBool,
    pub(super) metrics: SnapshotMetrics,
}

/// A snapshot in transit.
struct Transfer {
    from: MemberId,
    incoming: Incoming,
}

/// A complete snapshot.
pub struct Received {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub dir: CheckpointDir,
}

impl Receiver {
    pub fn new(checkpoints: Checkpoints, metrics: SnapshotMetrics) -> Self {
        Self {
            checkpoints,
            transfer: Mutex::default(),
            was_used: AtomicBool::new(false),
            metrics,
        }
    }

    /// Starts a transfer, replacing an unfinished one.
    ///
    /// # Errors
    /// When the manifest is invalid or the disk has no room.
    pub fn begin(&self, from: MemberId, body: &[u8]) -> io::Result<()> {
        self.resume(from, body).map(drop)
    }

    /// [`Receiver::begin`], which answers with the numbers of the parts that may be here already.
    pub(crate) fn resume(&self, from: MemberId, body: &[u8]) -> io::Result<Bytes> {
        let Manifest { parts } = codec::decode(body).map_err(io::Error::other)?;
        self.was_used.store(true, Ordering::Relaxed);

        let mut current = self.transfer.lock();
        *current = None;
        let incoming = Incoming::begin(&self.checkpoints.partial(), parts, self.metrics.clone());
        let incoming = incoming.inspect_err(|_| self.remove_files())?;

        let answer = codec::encode(&incoming.present);
        *current = Some(Transfer { from, incoming });
        Ok(answer.into())
    }

    /// Writes a chunk.
    ///
    /// # Errors
    /// When the chunk is invalid or cannot be written, or there is no transfer.
    pub fn chunk(&self, from: MemberId, body: Bytes) -> io::Result<()> {
        self.advance(from, |incoming| incoming.chunk(body))
    }

    /// Answers whether the chunk with this digest is here, and so need not be sent.
    pub(crate) fn reuse(&self, from: MemberId, body: &[u8]) -> io::Result<Bytes> {
        let digest = codec::decode(body).map_err(io::Error::other)?;
        let is_here = self.advance(from, |incoming| incoming.reuse(&digest))?;
        Ok(codec::encode(&is_here).into())
    }

    /// Ends a transfer and syncs the snapshot.
    ///
    /// # Errors
    /// When it is incomplete.
    pub fn end(&self, from: MemberId, body: &[u8]) -> io::Result<Received> {
        let End { vote, meta } = codec::decode(body).map_err(io::Error::other)?;

        let mut current = self.transfer.lock();
        let Some(Transfer { incoming, .. }) = current.take_if(|transfer| transfer.from == from)
        else {
            return Err(invalid("end without a transfer"));
        };
        incoming.finish()?;

        let dir = self.checkpoints.complete()?;
        Ok(Received { vote, meta, dir })
    }

    /// Deletes a transfer that has not advanced since the last call.
    pub(crate) fn expire(&self) {
        let mut current = self.transfer.lock();
        if !self.was_used.swap(false, Ordering::Relaxed) {
            *current = None;
            self.remove_files();
        }
    }

    /// A failure deletes the transfer, because it may have filled the disk.
    fn advance<T>(
        &self,
        from: MemberId,
        step: impl FnOnce(&mut Incoming) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut current = self.transfer.lock();
        let Some(Transfer { incoming, .. }) =
            current.as_mut().filter(|transfer| transfer.from == from)
        else {
            return Err(invalid("chunk without a transfer"));
        };
        self.was_used.store(true, Ordering::Relaxed);

        step(incoming).inspect_err(|_| {
            *current = None;
            self.remove_files();
        })
    }

    fn remove_files(&self) {
        if let Err(error) = disk().remove_tree(&self.checkpoints.partial()) {
            tracing::warn!(%error, "cannot remove a partial snapshot");
        }
    }
}
