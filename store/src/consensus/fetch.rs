//! Pulls a copy of another member's state, to replace one that is corrupt.
//!
//! The receiver requests every chunk, so it needs no running service: a member can fetch before it
//! starts, or while Raft runs. The sender keeps one checkpoint per receiver until the transfer ends
//! or has been idle for a while.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::transfer::{Incoming, Part, list, read_chunk};
use crate::codec;
use crate::consensus::Storage;
use crate::ids::{LogIndex, MemberId};
use crate::io::checkpoint::{CheckpointDir, Checkpoints};
use crate::io::clock::{Clock, SystemClock};
use crate::io::disk::disk;
use crate::io::disk_full;
use crate::io::offload::blocking;
use crate::io::time::sleep;
use crate::limits::{FETCH_IDLE, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_NO_ROOM_PAUSE, SNAPSHOT_SILENCE};
use crate::metrics::SnapshotMetrics;
use crate::transport::client::Client;
use crate::transport::{Kind, PeerError};

#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("cannot write the copy: {0}")]
    Io(#[from] io::Error),
    #[error("invalid response: {0}")]
    Answer(#[from] codec::CodecError),
}

#[derive(Serialize, Deserialize)]
struct Offer {
    /// The last applied entry of the copy.
    applied: LogIndex,
    parts: Vec<Part>,
}

/// Checkpoints that other members are fetching.
pub struct Outgoing {
    checkpoints: Checkpoints,
    clock: SystemClock,
    copies: Mutex<HashMap<MemberId, Copy>>,
}

struct Copy {
    dir: Arc<CheckpointDir>,
    parts: Vec<Part>,
    used: Duration,
}

impl Outgoing {
    pub fn new(checkpoints: Checkpoints) -> Self {
        Self {
            checkpoints,
            clock: SystemClock::default(),
            copies: Mutex::default(),
        }
    }

    /// Creates a checkpoint for `member`, replacing an earlier one. Blocks on the disk.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn begin(&self, member: MemberId, storage: &impl Storage) -> io::Result<Bytes> {
        self.end(member);
        let dir = self.checkpoints.outgoing();
        let applied = storage.checkpoint(dir.path())?.index;
        let parts = list(dir.path())?;
        tracing::info!(%member, %applied, files = parts.len(), "sending a copy of the state");

        let offer = codec::encode(&Offer {
            applied,
            parts: parts.clone(),
        });
        let copy = Copy {
            dir: Arc::new(dir),
            parts,
            used: self.clock.now(),
        };
        self.copies.lock().insert(member, copy);
        Ok(offer.into())
    }

    /// Reads the requested chunk. Blocks on the disk.
    ///
    /// # Errors
    /// When there is no such chunk.
    pub fn part(&self, member: MemberId, mut body: Bytes) -> io::Result<Bytes> {
        if body.len() != 12 {
            return Err(io::Error::other("a chunk request has twelve bytes"));
        }
        let number = body.get_u32_le();
        let offset = body.get_u64_le();

        // The disk is read without the lock. The clone keeps the checkpoint from being deleted
        // meanwhile.
        let (dir, part) = {
            let mut copies = self.copies.lock();
            let copy = copies
                .get_mut(&member)
                .ok_or_else(|| io::Error::other("no transfer in progress"))?;
            copy.used = self.clock.now();
            let part = copy
                .parts
                .get(number as usize)
                .ok_or_else(|| io::Error::other("no such file"))?;
            (copy.dir.clone(), part.clone())
        };

        let left = part
            .size
            .checked_sub(offset)
            .ok_or_else(|| io::Error::other("offset beyond the end of the file"))?;
        let length = left.min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
        read_chunk(
            &*disk().open(&dir.path().join(&part.path))?,
            number,
            offset,
            length,
        )
    }

    pub fn end(&self, member: MemberId) {
        // Deletes the directory after the lock is released.
        let copy = self.copies.lock().remove(&member);
        drop(copy);
    }

    /// Deletes checkpoints of stalled transfers.
    pub fn expire(&self) {
        let now = self.clock.now();
        self.copies
            .lock()
            .retain(|_, copy| now.saturating_sub(copy.used) < FETCH_IDLE);
    }
}

/// Body of `FetchBegin`: only the leader may serve it.
pub const ONLY_LEADER: &[u8] = &[1];
/// Body of `FetchBegin`: any member may serve it.
const ANYONE: &[u8] = &[0];

/// Fetches a copy of a member's state; returns it with its last applied entry.
///
/// # Errors
/// When the member is unreachable or rejects the request, or the copy cannot be written.
pub async fn fetch(
    peer: &Arc<Client>,
    checkpoints: &Checkpoints,
    metrics: &SnapshotMetrics,
    only_leader: bool,
) -> Result<(CheckpointDir, LogIndex), FetchError> {
    let request = Bytes::from_static(if only_leader { ONLY_LEADER } else { ANYONE });
    let offer = peer
        .call_unless_silent(Kind::FetchBegin, request, SNAPSHOT_SILENCE)
        .await?;
    let Offer { applied, parts } = codec::decode(&offer)?;

    let dir = checkpoints.incoming();
    let sizes: Vec<u64> = parts.iter().map(|part| part.size).collect();
    let metrics = metrics.clone();
    let path = dir.path().to_owned();
    let mut incoming = match blocking(move || Incoming::begin(&path, parts, metrics)).await {
        Err(error) if disk_full::is_full(&error) => {
            tracing::warn!(member = %peer.member(), %error, "no room for a copy of the state");
            release(peer).await;
            // Callers retry every second, and each attempt makes the sender flush its state.
            sleep(SNAPSHOT_NO_ROOM_PAUSE).await;
            return Err(error.into());
        }
        begun => begun?,
    };

    for (number, size) in sizes.into_iter().enumerate() {
        let mut offset = 0;
        while offset < size {
            let mut request = BytesMut::with_capacity(12);
            request.put_u32_le(number as u32);
            request.put_u64_le(offset);
            let chunk = peer
                .call_unless_silent(Kind::FetchPart, request.freeze(), SNAPSHOT_SILENCE)
                .await?;
            // `incoming` moves to the blocking thread and back.
            incoming = blocking(move || incoming.chunk(chunk).map(|()| incoming)).await?;
            offset += SNAPSHOT_CHUNK_BYTES as u64;
        }
    }

    blocking(move || incoming.finish()).await?;
    release(peer).await;
    Ok((dir, applied))
}

/// Lets the sender delete its checkpoint. If the call fails, it does so once that has been idle.
async fn release(peer: &Arc<Client>) {
    let _ = peer
        .call_unless_silent(Kind::FetchEnd, Bytes::new(), SNAPSHOT_SILENCE)
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_an_offer_never_change() {
        let offer = Offer {
            applied: LogIndex(7),
            parts: vec![Part {
                path: "a".to_owned(),
                size: 9,
            }],
        };
        codec::pinned(&offer, &[7, 1, 1, b'a', 9]);
    }
}
