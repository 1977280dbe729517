//! Encoding of cold data: votes, membership, snapshot metadata, election messages.
//!
//! It uses bincode 2 with serde. Entries, appends and replies are on the hot path:
//! `wal_format::frame` and `wire` encode them by hand, so that keys and values are slices of the
//! received buffer, not copies.
//!
//! Votes, log ids and memberships are the Raft library's types, which a release of it may change.
//! `consensus::encoding_tests` pins their bytes.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::limits::PEER_FRAME_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
#[error("cannot decode: {0}")]
pub struct CodecError(#[from] bincode::error::DecodeError);

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard())
        .expect("encoding into memory cannot fail")
}

/// # Errors
/// When `bytes` does not hold a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    // bincode allocates what a length claims before it reads, and a failed allocation aborts the
    // process.
    let config = bincode::config::standard().with_limit::<PEER_FRAME_BYTES_MAX>();
    let (value, _) = bincode::serde::decode_from_slice(bytes, config)?;
    Ok(value)
}

/// Asserts that `value` and `bytes` stand for each other.
///
/// A failure means that stored data no longer opens, or that older members no longer understand
/// this one: keep the bytes, and convert the new type to the old layout.
#[cfg(test)]
#[track_caller]
pub(crate) fn pinned<T: Serialize + DeserializeOwned>(value: &T, bytes: &[u8]) {
    assert_eq!(encode(value), bytes);
    assert_eq!(encode(&decode::<T>(bytes).unwrap()), bytes);
}
