//! Pins the bytes of the messages that carry a snapshot.

use std::collections::BTreeSet;

use super::parts::{CHUNK_HEADER, ChunkDigest};
use super::{End, Manifest, Part};
use crate::codec::{encode, pinned};
use crate::consensus::types::{SnapshotMeta, Vote};
use crate::ids::MemberId;

#[test]
fn the_bytes_of_a_transfer_never_change() {
    let part = Part {
        path: "a".to_owned(),
        size: 9,
    };
    pinned(&Manifest { parts: vec![part] }, &[1, 1, b'a', 9]);
    // The files that the receiver has already.
    pinned(&BTreeSet::from([2_u32, 5]), &[2, 2, 5]);

    let digest = encode(&ChunkDigest::of(2, 9, &[0; CHUNK_HEADER]));
    let sha256_of_zeroes = [0x37, 0x47, 0x08, 0xff];
    assert_eq!(digest[..8], [[2, 9, 0, 32], sha256_of_zeroes].concat());
    assert_eq!(digest.len(), 4 + 32);

    let end = End {
        vote: Vote::new_committed(7, MemberId(4)),
        meta: SnapshotMeta::default(),
    };
    pinned(&end, &[7, 4, 1, 0, 0, 0, 0, 0]);
}
