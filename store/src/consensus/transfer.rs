//! Sends a checkpoint to a follower: a manifest, the files in checksummed chunks, then the request
//! to install it.
//!
//! The receiver keeps the files of an interrupted transfer, also across a restart. RocksDB never
//! changes a table, so the next checkpoint mostly has the same ones, and a digest is sent in place
//! of each chunk that is there already. Names and sizes are only hints.

#[cfg(test)]
mod encoding_tests;
mod incoming;
mod parts;
mod receiver;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};

pub(super) use self::incoming::Incoming;
pub(crate) use self::incoming::room_for;
use self::parts::ChunkDigest;
pub(super) use self::parts::{Part, list, read_chunk};
pub use self::receiver::{Received, Receiver};
use crate::codec;
use crate::consensus::types::{SnapshotMeta, SnapshotResponse, Vote};
use crate::io::disk::disk;
use crate::io::offload::blocking;
use crate::limits::{
    SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNKS_IN_FLIGHT, SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN,
    SNAPSHOT_SILENCE,
};
use crate::transport::client::Client;
use crate::transport::{Kind, PeerError};

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("cannot send the snapshot: {0}")]
    Peer(#[from] PeerError),
    #[error("cannot read the snapshot: {0}")]
    Io(#[from] io::Error),
    #[error("invalid response to a snapshot: {0}")]
    Answer(#[from] codec::CodecError),
}

#[derive(Serialize, Deserialize)]
struct Manifest {
    parts: Vec<Part>,
}

#[derive(Serialize, Deserialize)]
struct End {
    vote: Vote,
    meta: SnapshotMeta,
}

/// Sends the snapshot in `dir` and waits until it is installed.
///
/// # Errors
/// When the peer is unreachable or rejects the snapshot, or it cannot be read.
pub async fn send(
    peer: &Arc<Client>,
    vote: Vote,
    meta: SnapshotMeta,
    dir: &Path,
) -> Result<SnapshotResponse, SendError> {
    let root = dir.to_owned();
    let parts = blocking(move || list(&root)).await?;
    let bytes: u64 = parts.iter().map(|part| part.size).sum();
    tracing::info!(member = %peer.member(), files = parts.len(), bytes, "sending a snapshot");

    let manifest = codec::encode(&Manifest {
        parts: parts.clone(),
    });
    let answer = peer
        .call_unless_silent(Kind::SnapshotBegin, manifest.into(), SNAPSHOT_SILENCE)
        .await?;
    // An older release answers with nothing, and so gets no digests.
    let present: BTreeSet<u32> = codec::decode(&answer).unwrap_or_default();

    let mut sent = futures::stream::iter(Chunk::all(dir, &parts, &present))
        .map(|chunk| chunk.send(peer))
        .buffer_unordered(SNAPSHOT_CHUNKS_IN_FLIGHT);
    let mut reused_bytes = bytes;
    while let Some(length) = sent.try_next().await? {
        reused_bytes -= length as u64;
    }
    if reused_bytes > 0 {
        tracing::info!(member = %peer.member(), reused_bytes, "resumed a snapshot");
    }

    let end = codec::encode(&End { vote, meta });
    let installing = Duration::from_secs(bytes / SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN);
    let answer = peer
        .call_unless_silent(Kind::SnapshotEnd, end.into(), SNAPSHOT_SILENCE + installing)
        .await?;
    tracing::info!(member = %peer.member(), bytes, "sent database snapshot");
    Ok(codec::decode(&answer)?)
}

struct Chunk {
    file: PathBuf,
    number: u32,
    offset: u64,
    length: usize,
    /// The receiver has a file of that name and size.
    may_be_present: bool,
}

impl Chunk {
    fn all(dir: &Path, parts: &[Part], present: &BTreeSet<u32>) -> Vec<Self> {
        let mut chunks = Vec::new();
        for (number, part) in (0..).zip(parts) {
            let offsets = (0..part.size).step_by(SNAPSHOT_CHUNK_BYTES);
            chunks.extend(offsets.map(|offset| Self {
                file: dir.join(&part.path),
                number,
                offset,
                length: (part.size - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize,
                may_be_present: present.contains(&number),
            }));
        }
        chunks
    }

    /// Returns the number of bytes that had to be sent.
    async fn send(self, peer: &Arc<Client>) -> Result<usize, SendError> {
        let length = self.length;
        let (body, digest) = blocking(move || self.read()).await?;

        if let Some(digest) = digest {
            let digest = codec::encode(&digest).into();
            let is_present = peer
                .call_unless_silent(Kind::SnapshotDigest, digest, SNAPSHOT_SILENCE)
                .await?;
            if codec::decode(&is_present)? {
                return Ok(0);
            }
        }

        peer.call_unless_silent(Kind::SnapshotChunk, body, SNAPSHOT_SILENCE)
            .await?;
        Ok(length)
    }

    fn read(&self) -> io::Result<(Bytes, Option<ChunkDigest>)> {
        let file = disk().open(&self.file)?;
        let body = read_chunk(&*file, self.number, self.offset, self.length)?;
        let digest = self
            .may_be_present
            .then(|| ChunkDigest::of(self.number, self.offset, &body));
        Ok((body, digest))
    }
}
