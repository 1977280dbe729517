//! Pins the bytes that Raft stores, and those of its messages in each variant.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;

use super::read_quorum::Testimony;
use super::types::{
    AppendEntriesRequest, AppendEntriesResponse, CommandBytes, Entry, LogId, Membership, Payload,
    SnapshotMeta, SnapshotResponse, StoredMembership, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, Vote, VoteRequest, VoteResponse, log_id,
};
use super::wire;
use crate::auth::AuthAnswer;
use crate::cluster::Address;
use crate::cluster::join::{ListedMember, MemberList};
use crate::codec::{decode, pinned};
use crate::command::Response;
use crate::error::StoreError;
use crate::ids::{ClusterId, MemberId};
use crate::wal_format::EntryId;

fn vote() -> Vote {
    Vote::new(7, MemberId(4))
}
const VOTE: &[u8] = &[7, 4, 0];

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
fn the_bytes_of_an_election_never_change() {
    let request = |last_log_id, leadership_transfer| VoteRequest {
        vote: vote(),
        last_log_id,
        leadership_transfer,
    };
    pinned(&request(last(), false), &[VOTE, LAST, &[0]].concat());
    pinned(&request(last(), true), &[VOTE, LAST, &[1]].concat());
    pinned(&request(None, true), &[VOTE, &[0, 1]].concat());

    let granted = VoteResponse::new(vote(), last(), true);
    pinned(&granted, &[VOTE, &[1], LAST].concat());
    let refused = VoteResponse::new(vote(), None, false);
    pinned(&refused, &[VOTE, &[0, 0]].concat());
}

#[test]
fn the_bytes_of_a_leadership_transfer_never_change() {
    let request = |last| TransferLeaderRequest::new(vote(), MemberId(5), last);
    pinned(&request(last()), &[VOTE, &[5], LAST].concat());
    pinned(&request(None), &[VOTE, &[5, 0]].concat());

    pinned::<TransferLeaderResponse>(&Ok(()), &[0]);
    let changed = TransferLeaderError::VoteChanged {
        expected: vote(),
        actual: Vote::new_committed(8, MemberId(5)),
    };
    pinned::<TransferLeaderResponse>(&Err(changed), &[&[1, 0], VOTE, &[8, 5, 1]].concat());
    let behind = TransferLeaderError::LogNotFlushed {
        expected: last(),
        actual: None,
    };
    pinned::<TransferLeaderResponse>(&Err(behind), &[&[1, 1], LAST, &[0]].concat());
}

#[test]
fn the_bytes_of_a_snapshots_position_never_change() {
    let meta = SnapshotMeta {
        last_log_id: last(),
        last_membership: StoredMembership::new(None, membership()),
    };
    pinned(&meta, &[LAST, &[0], MEMBERSHIP, &[0]].concat());
    pinned(&SnapshotResponse::new(vote()), VOTE);
}

#[test]
fn the_bytes_of_a_request_for_a_read_index_never_change() {
    let testimony = |commit_bound| {
        Some(Testimony {
            vote: vote(),
            commit_bound,
        })
    };
    pinned(&testimony(last()), &[&[1], VOTE, LAST].concat());
    pinned(&testimony(None), &[&[1], VOTE, &[0]].concat());
    pinned(&None::<Testimony>, &[0]);
}

/// The numbers as [`wire`] writes them.
fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn id(index: u64) -> LogId {
    log_id(EntryId {
        term: 3,
        leader: 4,
        index,
    })
}

#[test]
fn the_bytes_of_an_append_never_change() {
    let payloads = [
        Payload::Blank,
        Payload::Normal(CommandBytes(Bytes::from_static(b"put"))),
        Payload::Membership(membership()),
    ];
    let entries = (9..).zip(payloads).map(|(index, payload)| Entry {
        log_id: id(index),
        payload,
    });
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(7, MemberId(4)),
        prev_log_id: Some(id(8)),
        entries: entries.collect(),
        leader_commit: Some(id(6)),
    };
    let bytes = [
        [&words(&[7, 4])[..], &[1]].concat(),
        [&[1], &words(&[3, 4, 8])[..]].concat(),
        [&[1], &words(&[3, 4, 6])[..]].concat(),
        vec![3, 0, 0, 0],
        [&words(&[3, 4, 9])[..], &[0, 0, 0, 0, 0]].concat(),
        [&words(&[3, 4, 10])[..], &[1, 3, 0, 0, 0], b"put"].concat(),
        [&words(&[3, 4, 11])[..], &[2, 19, 0, 0, 0], MEMBERSHIP].concat(),
    ];
    assert_eq!(wire::encode_append(append), bytes.concat());

    let heartbeat = AppendEntriesRequest {
        vote: vote(),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let bytes = [&words(&[7, 4])[..], &[0, 0, 0], &[0, 0, 0, 0]].concat();
    assert_eq!(wire::encode_append(heartbeat), bytes);

    assert_eq!(wire::encode_log_id(&id(8)), words(&[3, 4, 8]));
}

#[test]
fn the_bytes_of_the_response_to_an_append_or_a_heartbeat_never_change() {
    let some_id = [&[1], &words(&[3, 4, 8])[..]].concat();
    for (response, bytes) in [
        (AppendEntriesResponse::Success, vec![0]),
        (AppendEntriesResponse::PartialSuccess(None), vec![1, 0]),
        (
            AppendEntriesResponse::PartialSuccess(Some(id(8))),
            [&[1], &some_id[..]].concat(),
        ),
        (AppendEntriesResponse::Conflict, vec![2]),
        (
            AppendEntriesResponse::HigherVote(vote()),
            [&[3], &words(&[7, 4])[..], &[0]].concat(),
        ),
    ] {
        assert_eq!(wire::encode_append_response(&response), bytes);

        let unbounded = wire::encode_heartbeat_response(&response, None);
        assert_eq!(unbounded, [&bytes[..], &[0]].concat());
        let bounded = wire::encode_heartbeat_response(&response, Some(id(8)));
        assert_eq!(bounded, [&bytes[..], &some_id].concat());
    }
}

#[test]
fn the_bytes_of_a_reply_never_change() {
    let deleted = pb::DeleteRangeResponse {
        deleted: 5,
        ..Default::default()
    };
    let replies: [(_, &[u8]); 14] = [
        (Err(StoreError::EmptyKey), &[0, 0]),
        (Err(StoreError::NotSupportedForLearner), &[0, 33]),
        (Ok(Response::Put(Default::default())), &[1]),
        (Ok(Response::DeleteRange(deleted)), &[2, 16, 5]),
        (Ok(Response::Txn(Default::default())), &[3]),
        (Ok(Response::Compact(Default::default())), &[4]),
        (Ok(Response::LeaseGrant(Default::default())), &[5]),
        (Ok(Response::LeaseRevoke(Default::default())), &[6]),
        (Ok(Response::PublishMember), &[7]),
        (Ok(Response::Alarm(Default::default())), &[8]),
        (Ok(Response::MemberChanged), &[9]),
        (Ok(Response::Agreed), &[12]),
        (Ok(Response::Auth(AuthAnswer::Done)), &[20]),
        (Ok(Response::Auth(AuthAnswer::Token("t".into()))), b"\x15t"),
    ];
    for (reply, bytes) in replies {
        assert_eq!(wire::encode_reply(&reply), bytes, "{reply:?}");
    }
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
