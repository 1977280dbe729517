//! The files of a checkpoint, and the messages that carry their chunks.

use std::io;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::io::disk::{File, Node, disk};

/// A file of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Relative to the checkpoint's directory.
    pub(crate) path: String,
    pub(crate) size: u64,
}

/// Stands for a chunk that the receiver may have from an interrupted transfer.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkDigest {
    pub(crate) number: u32,
    pub(crate) offset: u64,
    pub(crate) length: usize,
    sha256: Vec<u8>,
}

impl ChunkDigest {
    /// `chunk` is from [`read_chunk`].
    pub(crate) fn of(number: u32, offset: u64, chunk: &[u8]) -> Self {
        Self {
            number,
            offset,
            length: chunk.len() - CHUNK_HEADER,
            sha256: digest(&SHA256, chunk).as_ref().to_vec(),
        }
    }
}

pub(crate) const CHUNK_HEADER: usize = 16;

/// `file u32 | crc u32 | offset u64 | bytes`
pub(crate) fn read_chunk(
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

pub(crate) fn list(root: &Path) -> io::Result<Vec<Part>> {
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
