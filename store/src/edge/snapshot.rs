//! The Snapshot stream: this member's state as a bbolt file, in chunks like etcd's.
//!
//! The member takes a checkpoint (hard links and one flush) and continues to write. A blocking
//! thread reads the checkpoint twice: first for the file size, which the first message must
//! contain, then to send it. It buffers a few pages and messages and blocks while the client is
//! slow. If the client disconnects, the next send fails, the thread ends, and the checkpoint is
//! removed.

use std::io::{self, Write};
use std::pin::Pin;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Bytes, BytesMut};
use futures::Stream;
use kontiki_api::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::{Edge, STORAGE_VERSION};
use crate::bolt::export::Export;
use crate::io::checkpoint::CheckpointDir;
use crate::io::clock::Stopwatch;
use crate::limits::{SNAPSHOT_BLOB_BYTES, SNAPSHOT_BLOBS_WAITING};
use crate::state::OpenError;

pub(super) type Chunks = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;
type Sender = mpsc::Sender<Result<pb::SnapshotResponse, Status>>;

impl Edge {
    pub(super) async fn stream_snapshot(&self) -> Result<Response<Chunks>, Status> {
        let checkpoint = self
            .member
            .checkpoint()
            .await
            .map_err(|error| failed(&error))?;

        let (sender, receiver) = mpsc::channel(SNAPSHOT_BLOBS_WAITING);
        let metrics = self.member.metrics().clone();
        tokio::task::spawn_blocking(move || {
            let _reading = metrics.state.reading();
            let outcome = send(&checkpoint, &sender);
            match outcome {
                Err(_) if sender.is_closed() => {
                    tracing::info!("a client disconnected during its snapshot")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot send a snapshot");
                    // Fails if the client has disconnected.
                    let _ = sender.blocking_send(Err(failed(&error)));
                }
                Ok(()) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

fn failed(error: &dyn std::fmt::Display) -> Status {
    Status::unknown(format!("etcdserver: snapshot failed: {error}"))
}

fn send(checkpoint: &CheckpointDir, sender: &Sender) -> Result<(), OpenError> {
    let start = Stopwatch::start();
    let export = Export::open(checkpoint.path())?;
    let layout = export.measure(DiscardWhileConnected(sender))?;
    let bytes = layout.size();
    let revision = export.revision();
    tracing::info!(
        bytes,
        revision,
        storage_version = STORAGE_VERSION,
        "sending database snapshot to client"
    );

    let blobs = Blobs {
        sender,
        blob: BytesMut::with_capacity(SNAPSHOT_BLOB_BYTES),
        sum: Context::new(&SHA256),
        remaining: bytes,
    };
    let mut blobs = export.write(blobs, layout)?;
    blobs.send_blob()?;

    // The last message is the checksum, which the client appends to the file.
    let sum = blobs.sum.finish().as_ref().to_vec().into();
    send_message(sender, sum, 0)?;
    tracing::info!(bytes, revision, took = ?start.elapsed(), "successfully sent database snapshot to client");
    Ok(())
}

fn send_message(sender: &Sender, blob: Bytes, remaining_bytes: u64) -> io::Result<()> {
    let message = pb::SnapshotResponse {
        header: None,
        remaining_bytes,
        blob,
        version: STORAGE_VERSION.to_owned(),
    };
    sender
        .blocking_send(Ok(message))
        .map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// Discards all bytes until the client disconnects.
struct DiscardWhileConnected<'a>(&'a Sender);

impl Write for DiscardWhileConnected<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.is_closed() {
            Err(io::ErrorKind::BrokenPipe.into())
        } else {
            Ok(bytes.len())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Splits the file into messages.
struct Blobs<'a> {
    sender: &'a Sender,
    blob: BytesMut,
    /// Without the SHA extensions, the crate `sha2` would be the bottleneck.
    sum: Context,
    remaining: u64,
}

impl Blobs<'_> {
    fn send_blob(&mut self) -> io::Result<()> {
        if self.blob.is_empty() {
            return Ok(());
        }
        let blob = std::mem::replace(&mut self.blob, BytesMut::with_capacity(SNAPSHOT_BLOB_BYTES))
            .freeze();
        self.sum.update(&blob);
        self.remaining -= blob.len() as u64;
        send_message(self.sender, blob, self.remaining)
    }
}

impl Write for Blobs<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SNAPSHOT_BLOB_BYTES - self.blob.len());
        self.blob.extend_from_slice(&bytes[..taken]);
        if self.blob.len() == SNAPSHOT_BLOB_BYTES {
            self.send_blob()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::bolt::Db;
    use crate::bolt::status::status;
    use crate::consensus::state_machine::Mark;
    use crate::io::checkpoint::Checkpoints;
    use crate::state::testing::Harness;

    /// A state with about `bytes` of values, and a checkpoint of it.
    fn checkpoint(bytes: usize) -> (Harness, CheckpointDir) {
        let mut harness = Harness::new();
        for n in 0..bytes / 10_000 {
            harness.put(&format!("key {n}"), &"x".repeat(10_000));
        }
        harness.state.commit(Mark::default().applied());
        let dir = Checkpoints::open(harness.path("checkpoints"))
            .unwrap()
            .outgoing();
        harness.state.checkpoint(dir.path()).unwrap();
        (harness, dir)
    }

    #[test]
    fn the_messages_have_etcds_format() {
        let (harness, dir) = checkpoint(300_000);
        let (sender, mut receiver) = mpsc::channel(1000);
        send(&dir, &sender).unwrap();
        drop(sender);
        let messages: Vec<_> = std::iter::from_fn(|| receiver.blocking_recv())
            .map(Result::unwrap)
            .collect();
        let (trailer, data) = messages.split_last().unwrap();
        let file: Vec<u8> = data
            .iter()
            .flat_map(|message| message.blob.clone())
            .collect();
        let mut sent = 0;
        for message in data {
            sent += message.blob.len();
            assert_eq!(message.remaining_bytes, (file.len() - sent) as u64);
            assert!(message.blob.len() == SNAPSHOT_BLOB_BYTES || message.remaining_bytes == 0);
            assert!(message.header.is_none() && message.version == STORAGE_VERSION);
        }

        assert_eq!(
            (&trailer.blob[..], trailer.remaining_bytes),
            (&Sha256::digest(&file)[..], 0)
        );
        assert_eq!((file.len() + trailer.blob.len()) % 512, 32);
        assert_eq!(
            status(&Db::open(&file[..]).unwrap()).unwrap().revision,
            harness.revision()
        );
    }

    #[test]
    fn a_disconnected_client_ends_the_export_and_removes_the_checkpoint() {
        let (_harness, dir) = checkpoint(2_000_000);
        let path = dir.path().to_owned();
        let (sender, mut receiver) = mpsc::channel(SNAPSHOT_BLOBS_WAITING);
        let sending =
            std::thread::spawn(move || send(&dir, &sender).map_err(|error| error.to_string()));
        // More than the channel holds, so the sender blocks until the receiver is dropped.
        assert!(receiver.blocking_recv().unwrap().unwrap().remaining_bytes > 1_000_000);
        assert!(path.exists());
        drop(receiver);
        let refusal = sending.join().unwrap().unwrap_err();
        assert!(refusal.contains("broken pipe"), "{refusal}");
        assert!(!path.exists());
    }
}
