//! The SHA-256 checksum at the end of a snapshot, with which a restore verifies that the file is
//! complete.
//!
//! The size of a database is a multiple of 512 bytes, so a file with 32 extra bytes has a checksum,
//! and one copied from a data directory has none.

use sha2::{Digest, Sha256};

use super::{BoltError, Source};
use crate::limits::SNAPSHOT_CHUNK_BYTES;

pub const TRAILER: usize = 32;
const SECTOR: u64 = 512;

/// Why a snapshot is rejected. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum TrailerError {
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error("snapshot missing hash but --skip-hash-check=false")]
    Missing,
    #[error("expected sha256 {expected:?}, got {found:?}")]
    Mismatch { expected: List, found: List },
}

/// Bytes, formatted as in Go: `[1 2 3]`.
pub struct List(pub [u8; TRAILER]);

impl std::fmt::Debug for List {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let numbers: Vec<String> = self.0.iter().map(u8::to_string).collect();
        write!(f, "[{}]", numbers.join(" "))
    }
}

/// Whether a file of `size` bytes ends with a checksum.
pub fn is_present(size: u64) -> bool {
    size % SECTOR == TRAILER as u64
}

/// Verifies the checksum and returns it.
///
/// # Errors
/// When the checksum is missing or wrong.
pub fn verify<S: Source + ?Sized>(source: &S) -> Result<[u8; TRAILER], TrailerError> {
    let size = source.size().map_err(BoltError::from)?;
    if !is_present(size) {
        return Err(TrailerError::Missing);
    }

    let mut expected = [0; TRAILER];
    source
        .read_at(&mut expected, size - TRAILER as u64)
        .map_err(BoltError::from)?;
    let found = sum(source)?;
    if expected == found {
        Ok(found)
    } else {
        Err(TrailerError::Mismatch {
            expected: List(expected),
            found: List(found),
        })
    }
}

/// Computes the checksum of the database in a file, which may end with one.
///
/// # Errors
/// When the file cannot be read.
pub fn sum<S: Source + ?Sized>(source: &S) -> Result<[u8; TRAILER], BoltError> {
    let size = source.size()?;
    let end = if is_present(size) {
        size - TRAILER as u64
    } else {
        size
    };

    let mut sum = Sha256::new();
    let mut buffer = vec![0; SNAPSHOT_CHUNK_BYTES];
    let mut offset = 0;
    while offset < end {
        let length = (end - offset).min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
        source.read_at(&mut buffer[..length], offset)?;
        sum.update(&buffer[..length]);
        offset += length as u64;
    }
    Ok(sum.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_wrong_checksums_are_rejected() {
        let mut file = vec![7; 1024];
        assert!(matches!(verify(&file[..]), Err(TrailerError::Missing)));
        let sum: [u8; TRAILER] = Sha256::digest(&file).into();
        file.extend_from_slice(&sum);
        verify(&file[..]).unwrap();
        file[3] ^= 1;
        let error = verify(&file[..]).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("expected sha256 [{} {} ", sum[0], sum[1])),
            "{error}"
        );
        assert!(error.contains("], got ["), "{error}");
    }
}
