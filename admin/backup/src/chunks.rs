//! A stream of bytes in chunks of equal size, each followed by a tag.
//!
//! With a passphrase, the chunks are encrypted with ChaCha20-Poly1305. The nonce holds the chunk's
//! index and marks the last one, as in the STREAM construction, so chunks cannot be swapped or
//! dropped. Without a passphrase, the tag is a checksum. Any chunk can be read alone: a snapshot is
//! verified and restored without a decrypted copy on disk.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::os::unix::fs::FileExt as _;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{digest, pbkdf2};

pub(crate) const CHUNK: usize = 64 << 10;
pub(crate) const TAG: usize = 16;

/// Makes and checks tags.
pub(crate) enum Seal {
    Checksum,
    /// Each file has its own salt, and so its own key: no nonce is used twice.
    Key(Box<LessSafeKey>),
}

/// What a tag belongs to.
#[derive(Clone, Copy)]
pub(crate) enum Position {
    Chunk(u64),
    LastChunk(u64),
    Header,
}

impl Position {
    fn nonce(self) -> [u8; NONCE_LEN] {
        let (index, flag) = match self {
            Self::Chunk(index) => (index, 0),
            Self::LastChunk(index) => (index, 1),
            Self::Header => (0, 2),
        };
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&index.to_be_bytes());
        nonce[NONCE_LEN - 1] = flag;
        nonce
    }
}

impl Seal {
    pub(crate) fn derive(passphrase: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut key = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            salt,
            passphrase,
            &mut key,
        );
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes");
        Self::Key(Box::new(LessSafeKey::new(key)))
    }

    /// Encrypts `data` in place and appends the tag, which also covers `associated`.
    pub(crate) fn close(&self, position: Position, associated: &[u8], data: &mut Vec<u8>) {
        match self {
            Self::Checksum => data.extend(checksum(position, associated, data)),
            Self::Key(key) => {
                let nonce = Nonce::assume_unique_for_key(position.nonce());
                key.seal_in_place_append_tag(nonce, Aad::from(associated), data)
                    .expect("a chunk is small");
            }
        }
    }

    /// Reverses [`Seal::close`]. Returns whether the tag is right.
    #[must_use]
    pub(crate) fn open(&self, position: Position, associated: &[u8], data: &mut Vec<u8>) -> bool {
        let Some(length) = data.len().checked_sub(TAG) else {
            return false;
        };
        let is_right = match self {
            Self::Checksum => data[length..] == checksum(position, associated, &data[..length]),
            Self::Key(key) => key
                .open_in_place(
                    Nonce::assume_unique_for_key(position.nonce()),
                    Aad::from(associated),
                    data,
                )
                .is_ok(),
        };
        data.truncate(length);
        is_right
    }
}

fn checksum(position: Position, associated: &[u8], data: &[u8]) -> [u8; TAG] {
    let mut sum = digest::Context::new(&digest::SHA256);
    for part in [&position.nonce()[..], associated, data] {
        sum.update(part);
    }
    sum.finish().as_ref()[..TAG]
        .try_into()
        .expect("SHA-256 is longer than a tag")
}

/// The size of `plain_bytes` with their tags.
pub(crate) fn sealed_bytes(plain_bytes: u64) -> u64 {
    plain_bytes.saturating_add(plain_bytes.div_ceil(CHUNK as u64) * TAG as u64)
}

pub(crate) struct Writer<'a, W> {
    sink: W,
    seal: &'a Seal,
    index: u64,
    chunk: Vec<u8>,
}

impl<'a, W: Write> Writer<'a, W> {
    pub(crate) fn new(sink: W, seal: &'a Seal) -> Self {
        Self {
            sink,
            seal,
            index: 0,
            chunk: Vec::with_capacity(CHUNK + TAG),
        }
    }

    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            // Only now is it certain that this chunk is not the last.
            if self.chunk.len() == CHUNK {
                self.emit(Position::Chunk(self.index))?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.emit(Position::LastChunk(self.index))
    }

    fn emit(&mut self, position: Position) -> io::Result<()> {
        self.seal.close(position, &[], &mut self.chunk);
        self.sink.write_all(&self.chunk)?;
        self.chunk.clear();
        self.index += 1;
        Ok(())
    }
}

pub(crate) struct Reader<'a> {
    file: &'a File,
    seal: &'a Seal,
    /// Offset of the first chunk in the file.
    start: u64,
    plain_bytes: u64,
    /// The chunk that was read last.
    current: RefCell<Option<Decrypted>>,
}

struct Decrypted {
    index: u64,
    chunk: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(file: &'a File, seal: &'a Seal, start: u64, plain_bytes: u64) -> Self {
        Self {
            file,
            seal,
            start,
            plain_bytes,
            current: RefCell::default(),
        }
    }

    /// Fills `buffer` from `offset` in the stream.
    pub(crate) fn read_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.plain_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut current = self.current.borrow_mut();
        while !buffer.is_empty() {
            let index = offset / CHUNK as u64;
            let within = (offset % CHUNK as u64) as usize;
            let chunk = match current.take() {
                Some(held) if held.index == index => held.chunk,
                _ => self.chunk(index)?,
            };

            let (now, later) = buffer.split_at_mut(buffer.len().min(chunk.len() - within));
            now.copy_from_slice(&chunk[within..within + now.len()]);
            offset += now.len() as u64;
            buffer = later;
            *current = Some(Decrypted { index, chunk });
        }
        Ok(())
    }

    fn chunk(&self, index: u64) -> io::Result<Vec<u8>> {
        let left = self.plain_bytes - index * CHUNK as u64;
        let position = if left > CHUNK as u64 {
            Position::Chunk(index)
        } else {
            Position::LastChunk(index)
        };
        let offset = self.start + index * (CHUNK + TAG) as u64;
        let mut chunk = vec![0; left.min(CHUNK as u64) as usize + TAG];
        self.file.read_exact_at(&mut chunk, offset)?;

        if !self.seal.open(position, &[], &mut chunk) {
            let what =
                format!("the backup is damaged: wrong checksum of the chunk at byte {offset}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seals() -> [Seal; 2] {
        [
            Seal::Checksum,
            Seal::derive(b"secret", b"salt", NonZeroU32::MIN),
        ]
    }

    fn sealed(seal: &Seal, plain: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes, seal);
        plain
            .chunks(50_000)
            .for_each(|piece| writer.write(piece).unwrap());
        writer.finish().unwrap();
        bytes
    }

    fn opened(seal: &Seal, bytes: &[u8], length: usize) -> io::Result<Vec<u8>> {
        let (mut file, mut plain) = (tempfile::tempfile().unwrap(), vec![0; length]);
        file.write_all(bytes).unwrap();
        Reader::new(&file, seal, 0, length as u64)
            .read_at(&mut plain, 0)
            .map(|()| plain)
    }

    #[test]
    fn streams_of_any_length_are_read_as_written() {
        for seal in &seals() {
            for length in [1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK] {
                let plain = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
                let bytes = sealed(seal, &plain);
                assert_eq!(bytes.len() as u64, sealed_bytes(length as u64));
                assert!(
                    opened(seal, &bytes, length).unwrap() == plain,
                    "{length} bytes"
                );
            }
        }
    }

    #[test]
    fn chunks_cannot_be_swapped_or_cut_off() {
        for seal in &seals() {
            let bytes = sealed(seal, &vec![7; 3 * CHUNK]);
            let chunks = Vec::from_iter(bytes.chunks(CHUNK + TAG));
            for kept in [&[chunks[1], chunks[0], chunks[2]][..], &chunks[..2]] {
                let error = opened(seal, &kept.concat(), kept.len() * CHUNK).unwrap_err();
                assert!(error.to_string().contains("wrong checksum"), "{error}");
            }
        }
    }
}
