//! Pins the bytes of the calls between members that are not Raft's.

use std::collections::BTreeSet;

use super::lease_wire::Renewals;
use super::peer_service::Standing;
use super::report::{self, Details, Holder, Incarnation, Position, Promise};
use crate::cluster::reconfig_check::ConfChange;
use crate::codec::pinned;
use crate::consensus::read_quorum::Testimony;
use crate::consensus::types::{LogId, Vote};
use crate::ids::MemberId;

#[test]
fn the_bytes_of_calls_about_membership_never_change() {
    pinned(&Standing::Unknown, &[0]);
    pinned(&Standing::Joined, &[1]);
    pinned(&Standing::Removed, &[2]);

    // With the flag for a strict check.
    pinned(&(ConfChange::Add, true), &[0, 1]);
    pinned(&(ConfChange::AddLearner, false), &[1, 0]);
    pinned(&(ConfChange::Remove(MemberId(4)), true), &[2, 4, 1]);
    pinned(&(ConfChange::Promote(MemberId(4)), true), &[3, 4, 1]);

    let moved = (vec!["a".to_owned()], Incarnation(9));
    pinned(&moved, &[1, 1, b'a', 9]);
}

#[test]
fn the_bytes_of_renewals_never_change() {
    let testimony = Testimony {
        vote: Vote::new_committed(7, MemberId(4)),
        commit_bound: None,
    };
    let renewals = |testimony| Renewals {
        testimony,
        leases: vec![3, -1],
    };

    pinned(&renewals(Some(testimony)), &[1, 7, 4, 1, 0, 2, 6, 1]);
    pinned(&renewals(None), &[0, 2, 6, 1]);
}

#[test]
fn the_bytes_of_a_probe_never_change() {
    let leader = Vote::new(7, MemberId(4)).leader_id;
    let details = Details {
        incarnation: Incarnation(9),
        is_disk_stalled: true,
        position: Position {
            vote: Some(leader),
            last: Some(LogId::new(leader, 30)),
            voters: BTreeSet::from([MemberId(4)]),
        },
        promise: Promise { term: 7, index: 20 },
        your_promise: Promise { term: 6, index: 10 },
        your_holder: Some(Holder {
            incarnation: Incarnation(8),
            answers: 2,
        }),
    };
    let fields: [&[u8]; 8] = [
        b"links\x01\x05",
        &[9, 1],
        &[1, 7, 4],
        &[1, 7, 4, 30],
        &[1, 4],
        &[7, 20, 6, 10],
        &[1, 8, 2],
        &[1],
    ];
    let unreached = BTreeSet::from([MemberId(5)]);
    assert_eq!(report::encode(&unreached, &details, true), fields.concat());

    let empty = report::encode(&BTreeSet::new(), &Details::default(), false);
    assert_eq!(empty, [&b"links"[..], &[0; 12]].concat());
}
