//! Sends a checkpoint to a follower: a manifest, the files in checksummed chunks, then the request
//! to install it.
//!
//! The receiver writes to a temporary directory and syncs it before Raft installs it by rename. A
//! failed transfer is deleted and restarts from the beginning.

use std::collections::HashMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::consensus::types::{SnapshotMeta, SnapshotResponse, Vote};
use crate::ids::MemberId;
use crate::io::checkpoint::{CheckpointDir, Checkpoints};
use crate::io::clock::Stopwatch;
use crate::io::disk::{File, Node, disk};
use crate::io::offload::blocking;
use crate::limits::{SNAPSHOT_CALL_TIMEOUT, SNAPSHOT_CHUNK_BYTES};
use crate::metrics::SnapshotMetrics;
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

/// A file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// Relative to the checkpoint's directory.
    pub(super) path: String,
    pub(super) size: u64,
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
    peer.call(Kind::SnapshotBegin, manifest.into(), SNAPSHOT_CALL_TIMEOUT)
        .await?;

    for (number, part) in parts.into_iter().enumerate() {
        let file = disk().open(&dir.join(&part.path))?;
        let mut offset = 0;
        while offset < part.size {
            let length = (part.size - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
            let from = file.clone();
            let chunk = blocking(move || read_chunk(&*from, number as u32, offset, length)).await?;
            peer.call(Kind::SnapshotChunk, chunk, SNAPSHOT_CALL_TIMEOUT)
                .await?;
            offset += length as u64;
        }
    }

    let end = codec::encode(&End { vote, meta });
    let answer = peer
        .call(Kind::SnapshotEnd, end.into(), SNAPSHOT_CALL_TIMEOUT)
        .await?;
    tracing::info!(member = %peer.member(), bytes, "sent database snapshot");
    Ok(codec::decode(&answer)?)
}

pub(super) const CHUNK_HEADER: usize = 16;

/// `file u32 | crc u32 | offset u64 | bytes`
pub(super) fn read_chunk(
    file: &dyn File,
    number: u32,
    offset: u64,
    length: usize,
) -> io::Result<Bytes> {
    let mut chunk = BytesMut::with_capacity(CHUNK_HEADER + length);
    chunk.resize(CHUNK_HEADER + length, 0);
    file.read_at(&mut chunk[CHUNK_HEADER..], offset)?;

    let crc = crc32c::crc32c(&chunk[CHUNK_HEADER..]);
    let mut header = &mut chunk[..CHUNK_HEADER];
    header.put_u32_le(number);
    header.put_u32_le(crc);
    header.put_u64_le(offset);
    Ok(chunk.freeze())
}

pub(super) fn list(root: &Path) -> io::Result<Vec<Part>> {
    let mut parts = Vec::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for name in disk().list(&dir)? {
            let path = dir.join(name);
            match disk().stat(&path)? {
                Node::Dir => dirs.push(path),
                Node::File { size } => {
                    let name = path.strip_prefix(root).map_err(io::Error::other)?;
                    parts.push(Part {
                        path: name.to_string_lossy().into_owned(),
                        size,
                    });
                }
            }
        }
    }

    parts.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(parts)
}

/// A checkpoint being received.
pub(super) struct Incoming {
    dir: CheckpointDir,
    files: Vec<(Part, Arc<dyn File>)>,
    received: u64,
    since: Stopwatch,
    metrics: SnapshotMetrics,
}

impl Incoming {
    /// Creates the files.
    pub(super) fn begin(
        dir: CheckpointDir,
        parts: Vec<Part>,
        metrics: SnapshotMetrics,
    ) -> io::Result<Self> {
        let since = Stopwatch::start();
        disk().create_dir(dir.path())?;

        let mut files = Vec::with_capacity(parts.len());
        for part in parts {
            // The path comes from a peer, and must not leave the directory.
            let path = within(dir.path(), &part.path)?;
            if let Some(parent) = path.parent() {
                disk().create_dir(parent)?;
            }
            let file = disk().create(&path, part.size)?;
            files.push((part, file));
        }
        Ok(Self {
            dir,
            files,
            received: 0,
            since,
            metrics,
        })
    }

    /// Writes a chunk made by [`read_chunk`].
    pub(super) fn chunk(&mut self, mut body: Bytes) -> io::Result<()> {
        if body.len() < CHUNK_HEADER {
            return Err(invalid("truncated chunk header"));
        }

        let number = body.get_u32_le() as usize;
        let crc = body.get_u32_le();
        let offset = body.get_u64_le();
        if crc32c::crc32c(&body) != crc {
            return Err(invalid("checksum mismatch in a chunk"));
        }

        let (part, file) = self
            .files
            .get(number)
            .ok_or_else(|| invalid("chunk of an unknown file"))?;
        if offset.saturating_add(body.len() as u64) > part.size {
            return Err(invalid("chunk beyond the end of its file"));
        }

        file.write_at(&body, offset)?;
        self.received += body.len() as u64;
        Ok(())
    }

    /// Syncs the complete checkpoint.
    pub(super) fn finish(self) -> io::Result<CheckpointDir> {
        let size: u64 = self.files.iter().map(|(part, _)| part.size).sum();
        if self.received != size {
            return Err(invalid("the transfer is incomplete"));
        }

        let syncing = Stopwatch::start();
        let mut dirs = std::collections::BTreeSet::from([self.dir.path().to_owned()]);
        for (part, file) in &self.files {
            if !planted!(SnapshotNotSynced) {
                file.sync()?;
            }
            dirs.extend(
                within(self.dir.path(), &part.path)?
                    .parent()
                    .map(Path::to_owned),
            );
        }
        // A file's sync does not make its name durable.
        for dir in dirs {
            disk().sync_dir(&dir)?;
        }

        self.metrics
            .received_fsync_s
            .observe(syncing.elapsed().as_secs_f64());
        self.metrics
            .received_s
            .observe(self.since.elapsed().as_secs_f64());
        Ok(self.dir)
    }
}

/// Receives snapshots, one per sender at a time.
pub struct Receiver {
    checkpoints: Checkpoints,
    incoming: Mutex<HashMap<MemberId, Incoming>>,
    metrics: SnapshotMetrics,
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
            incoming: Mutex::new(HashMap::new()),
            metrics,
        }
    }

    /// Starts a transfer, replacing an unfinished one from the same member.
    ///
    /// # Errors
    /// When the manifest is invalid or the files cannot be created.
    pub fn begin(&self, from: MemberId, body: &[u8]) -> io::Result<()> {
        let manifest: Manifest = codec::decode(body).map_err(io::Error::other)?;
        let incoming = Incoming::begin(
            self.checkpoints.incoming(),
            manifest.parts,
            self.metrics.clone(),
        )?;
        self.incoming.lock().insert(from, incoming);
        Ok(())
    }

    /// Writes a chunk. A failure deletes the transfer, because it may have filled the disk.
    ///
    /// # Errors
    /// When the chunk is invalid or cannot be written, or there is no transfer.
    pub fn chunk(&self, from: MemberId, body: Bytes) -> io::Result<()> {
        let mut incoming = self.incoming.lock();
        let transfer = incoming
            .get_mut(&from)
            .ok_or_else(|| invalid("chunk without a transfer"))?;
        transfer
            .chunk(body)
            .inspect_err(|_| drop(incoming.remove(&from)))
    }

    /// Ends a transfer and syncs the snapshot.
    ///
    /// # Errors
    /// When it is incomplete.
    pub fn end(&self, from: MemberId, body: &[u8]) -> io::Result<Received> {
        let End { vote, meta } = codec::decode(body).map_err(io::Error::other)?;
        let transfer = self
            .incoming
            .lock()
            .remove(&from)
            .ok_or_else(|| invalid("end without a transfer"))?;
        Ok(Received {
            vote,
            meta,
            dir: transfer.finish()?,
        })
    }
}

/// Joins `path` to `root`; rejects paths that leave it.
fn within(root: &Path, path: &str) -> io::Result<PathBuf> {
    let relative = Path::new(path);
    let plain = relative
        .components()
        .all(|component| matches!(component, Component::Normal(_)));
    match plain && !path.is_empty() {
        true => Ok(root.join(relative)),
        false => Err(invalid("a path leaves the snapshot")),
    }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::consensus::types::Vote;

    const FROM: MemberId = MemberId(1);

    fn receiver() -> (tempfile::TempDir, Receiver) {
        let dir = tempfile::tempdir().unwrap();
        let checkpoints = Checkpoints::open(dir.path().join("in")).unwrap();
        (dir, Receiver::new(checkpoints, SnapshotMetrics::default()))
    }

    fn end() -> Vec<u8> {
        codec::encode(&End {
            vote: Vote::new(1, FROM),
            meta: SnapshotMeta::default(),
        })
    }

    #[test]
    fn a_directory_round_trips() {
        let source = tempfile::tempdir().unwrap();
        std::fs::write(source.path().join("a"), b"alpha").unwrap();
        std::fs::create_dir(source.path().join("sub")).unwrap();
        std::fs::write(source.path().join("sub/b"), vec![7; 3000]).unwrap();
        let (_guard, receiver) = receiver();
        let parts = list(source.path()).unwrap();
        receiver
            .begin(
                FROM,
                &codec::encode(&Manifest {
                    parts: parts.clone(),
                }),
            )
            .unwrap();
        for (number, part) in parts.iter().enumerate() {
            let file = File::open(source.path().join(&part.path)).unwrap();
            for offset in (0..part.size).step_by(1000) {
                let length = (part.size - offset).min(1000) as usize;
                receiver
                    .chunk(
                        FROM,
                        read_chunk(&file, number as u32, offset, length).unwrap(),
                    )
                    .unwrap();
            }
        }
        let received = receiver.end(FROM, &end()).unwrap();
        assert_eq!(list(received.dir.path()).unwrap(), parts);
        assert_eq!(
            std::fs::read(received.dir.path().join("sub/b")).unwrap(),
            vec![7; 3000]
        );
        let SnapshotMetrics {
            received_s,
            received_fsync_s,
            ..
        } = &receiver.metrics;
        assert_eq!(
            (
                received_s.get_sample_count(),
                received_fsync_s.get_sample_count()
            ),
            (1, 1)
        );
        assert!(received_s.get_sample_sum() > received_fsync_s.get_sample_sum());
    }

    #[test]
    fn corrupt_missing_and_escaping_files_are_rejected() {
        let (guard, receiver) = receiver();
        let parts = vec![Part {
            path: "a".to_owned(),
            size: 4,
        }];
        receiver
            .begin(FROM, &codec::encode(&Manifest { parts }))
            .unwrap();
        let source = guard.path().join("source");
        std::fs::write(&source, b"data").unwrap();
        let mut chunk = read_chunk(&File::open(source).unwrap(), 0, 0, 4)
            .unwrap()
            .to_vec();
        chunk[17] ^= 1;
        let error = receiver.chunk(FROM, chunk.into()).unwrap_err();
        assert_eq!(error.to_string(), "checksum mismatch in a chunk");
        let error = receiver.end(FROM, &end()).map(drop).unwrap_err();
        assert_eq!(error.to_string(), "end without a transfer");

        let parts = vec![Part {
            path: "../a".to_owned(),
            size: 4,
        }];
        let manifest = codec::encode(&Manifest { parts });
        let error = receiver.begin(FROM, &manifest).unwrap_err();
        assert_eq!(error.to_string(), "a path leaves the snapshot");
    }

    #[test]
    fn a_chunk_at_the_largest_offset_is_rejected() {
        let (_guard, receiver) = receiver();
        let parts = vec![Part {
            path: "a".to_owned(),
            size: 4,
        }];
        receiver
            .begin(FROM, &codec::encode(&Manifest { parts }))
            .unwrap();

        let mut chunk = BytesMut::new();
        chunk.put_u32_le(0);
        chunk.put_u32_le(crc32c::crc32c(b"data"));
        chunk.put_u64_le(u64::MAX);
        chunk.put_slice(b"data");
        let error = receiver.chunk(FROM, chunk.freeze()).unwrap_err();
        assert_eq!(error.to_string(), "chunk beyond the end of its file");
    }
}
