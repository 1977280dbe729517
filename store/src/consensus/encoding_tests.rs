//! Pins the bytes of the types that [`crate::codec`] encodes.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::TransferLeaderError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::Address;
use crate::cluster::join::{ListedMember, MemberList};
use crate::codec::{decode, encode};
use crate::consensus::types::{
    LogId, Membership, SnapshotMeta, SnapshotResponse, StoredMembership, TransferLeaderRequest,
    TransferLeaderResponse, Vote, VoteRequest, VoteResponse, log_id,
};
use crate::ids::{ClusterId, MemberId};
use crate::wal_format::EntryId;

/// A failure means that stored data no longer opens, or that older members no longer understand
/// this one: keep the bytes, and convert the new type to the old layout.
#[track_caller]
fn pinned<T: Serialize + DeserializeOwned>(value: &T, bytes: &[u8]) {
    assert_eq!(encode(value), bytes);
    assert_eq!(encode(&decode::<T>(bytes).unwrap()), bytes);
}

fn last() -> Option<LogId> {
    Some(log_id(EntryId {
        term: 3,
        leader: 4,
        index: 300,
    }))
}
const LAST: &[u8] = &[1, 3, 4, 251, 44, 1];

/// A joint configuration with a learner.
fn membership() -> Membership {
    let nodes = [(4, "a"), (5, "b"), (6, "c")];
    let nodes = nodes.map(|(id, url)| {
        (
            MemberId(id),
            Address {
                peer_urls: vec![url.to_owned()],
            },
        )
    });
    let voters = vec![
        BTreeSet::from([MemberId(4)]),
        BTreeSet::from([MemberId(4), MemberId(5)]),
    ];
    Membership::new(voters, BTreeMap::from(nodes)).unwrap()
}
const MEMBERSHIP: &[u8] = &[
    2, 1, 4, 2, 4, 5, 3, 4, 1, 1, b'a', 5, 1, 1, b'b', 6, 1, 1, b'c',
];

#[test]
fn the_bytes_on_disk_never_change() {
    pinned(&Vote::new(7, MemberId(4)), &[7, 4, 0]);
    pinned(
        &Vote::new_committed(7, MemberId(0x0807_0605_0403_0201)),
        &[7, 253, 1, 2, 3, 4, 5, 6, 7, 8, 1],
    );
    pinned(&last(), LAST);
    pinned(&membership(), MEMBERSHIP);
    pinned(
        &StoredMembership::new(last(), membership()),
        &[LAST, MEMBERSHIP].concat(),
    );
    let member = ListedMember {
        id: MemberId(4),
        name: "m".to_owned(),
        peer_urls: vec!["a".to_owned()],
    };
    pinned(
        &MemberList {
            cluster: ClusterId(9),
            members: vec![member],
        },
        &[9, 1, 4, 1, b'm', 1, 1, b'a'],
    );
}

#[test]
fn the_bytes_between_members_never_change() {
    let (vote, voted) = (Vote::new(7, MemberId(4)), &[7, 4, 0][..]);
    pinned(
        &VoteRequest::new(vote, last()),
        &[voted, LAST, &[0]].concat(),
    );
    pinned(
        &VoteResponse::new(vote, last(), true),
        &[voted, &[1], LAST].concat(),
    );
    pinned(
        &TransferLeaderRequest::new(vote, MemberId(5), last()),
        &[voted, &[5], LAST].concat(),
    );
    pinned::<TransferLeaderResponse>(&Ok(()), &[0]);
    let behind = TransferLeaderError::LogNotFlushed {
        expected: last(),
        actual: None,
    };
    pinned::<TransferLeaderResponse>(&Err(behind), &[&[1, 1], LAST, &[0]].concat());
    pinned(&SnapshotResponse::new(vote), voted);
    let meta = SnapshotMeta {
        last_log_id: last(),
        last_membership: StoredMembership::new(None, membership()),
    };
    pinned(&meta, &[LAST, &[0], MEMBERSHIP, &[0]].concat());
}

#[test]
fn invalid_bytes_are_rejected() {
    let refusal = decode::<Vote>(&[0xff; 3]).unwrap_err().to_string();
    assert!(refusal.contains("InvalidIntegerType"), "{refusal}");
    let url_of_a_petabyte = [&[1, 253][..], &(1_u64 << 50).to_le_bytes()].concat();
    let refusal = decode::<Address>(&url_of_a_petabyte)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("LimitExceeded"), "{refusal}");
}
