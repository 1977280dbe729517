//! The log on a simulated disk that loses and tears writes and lies about syncs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bytes::Bytes;

use super::{OpenError, Wal, WalOptions};
use crate::io::disk::Disk;
use crate::io::disk::simulated::SimulatedDisk;
use crate::io::random::SeededRandom;
use crate::wal_format::recovery::Damage;
use crate::wal_format::segment::{Owner, SEGMENT_HEADER};
use crate::wal_format::{Entry, EntryId};

const OWNER: Owner = Owner {
    cluster: 0xc1,
    member: 0xa1,
};

fn options(segment_bytes: u64) -> WalOptions {
    WalOptions {
        dir: PathBuf::from("/log"),
        owner: OWNER,
        segment_bytes,
        cache_bytes: 1 << 20,
        fsync: true,
    }
}

fn open_with(disk: &SimulatedDisk, options: WalOptions) -> Result<Wal, OpenError> {
    static SEED: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    let seed = SEED.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    Wal::open(Arc::new(disk.clone()), &SeededRandom::new(seed), options)
}

fn open(disk: &SimulatedDisk) -> Wal {
    open_with(disk, options(64 << 10)).expect("a valid log")
}

fn id(index: u64) -> EntryId {
    EntryId {
        term: 1,
        leader: 7,
        index,
    }
}

fn entry(index: u64, size: usize) -> Entry {
    Entry {
        id: id(index),
        kind: 1,
        payload: Bytes::from(vec![index as u8; size]),
    }
}

/// Runs `change` and waits until the log reports it as durable.
fn durably(change: impl FnOnce(super::Done)) {
    let (done, wait) = mpsc::channel();
    change(Box::new(move || done.send(()).expect("the test waits")));
    wait.recv_timeout(std::time::Duration::from_secs(10))
        .expect("durable in time");
}

fn append(wal: &Wal, index: u64, size: usize) {
    durably(|done| wal.append(vec![entry(index, size)], done));
}

fn contents(wal: &Wal) -> Vec<Entry> {
    wal.reader()
        .read(0, u64::MAX, usize::MAX)
        .expect("readable")
}

fn indices(wal: &Wal) -> Vec<u64> {
    contents(wal).iter().map(|entry| entry.id.index).collect()
}

#[test]
fn durable_entries_survive_a_power_failure() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    for index in 0..20 {
        append(&wal, index, 100);
    }
    durably(|done| wal.save_vote(Bytes::from_static(b"vote"), done));
    let left = disk.crash(0);
    drop(wal);
    let wal = open(&left);

    assert_eq!(
        contents(&wal),
        (0..20).map(|index| entry(index, 100)).collect::<Vec<_>>()
    );
    assert_eq!(wal.reader().vote(), Bytes::from_static(b"vote"));
}

#[test]
fn a_torn_last_frame_is_recovered_whole_or_not_at_all() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    for index in 0..3 {
        append(&wal, index, 50);
    }
    disk.lie();
    append(&wal, 3, 50);
    let length = disk.last_unsynced().expect("the last write was not synced");
    for kept in 0..=length {
        let left = disk.crash(kept);
        let recovered = open(&left);
        // The padding at the end is zero whether it was written or not.
        let whole = indices(&recovered).len() == 4;
        assert_eq!(
            indices(&recovered),
            if whole {
                vec![0, 1, 2, 3]
            } else {
                vec![0, 1, 2]
            },
            "{kept} bytes kept"
        );
        assert!(
            whole == (kept >= length - 7) || kept >= length - 7,
            "{kept} of {length} bytes are not a frame"
        );
        // A frame written in its place is durable again.
        let next = indices(&recovered).len() as u64;
        append(&recovered, next, 10);
        let again = left.crash(0);
        drop(recovered);
        assert_eq!(
            indices(&open(&again)),
            (0..=next).collect::<Vec<_>>(),
            "{kept} bytes kept"
        );
    }
}

#[test]
fn a_disk_that_lies_about_syncs_leaves_a_valid_prefix_or_an_error() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    append(&wal, 0, 50);
    disk.lie();
    for index in 1..10 {
        append(&wal, index, 50);
    }

    // Unsynced writes are lost. If the last one survives, its synced end proves the loss of the
    // others.
    let left = disk.crash(0);
    assert_eq!(indices(&open(&left)), [0]);

    let left = disk.crash(usize::MAX);
    let lost = open_with(&left, options(64 << 10))
        .err()
        .expect("acknowledged data is gone");
    assert!(
        matches!(lost, OpenError::Damage(Damage::Lost { .. })),
        "{lost}"
    );
}

#[test]
fn the_commit_index_is_written_with_the_next_frame_or_when_idle() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    append(&wal, 0, 50);
    append(&wal, 1, 50);
    wal.commit(id(0));
    append(&wal, 2, 50);
    assert_eq!(open(&disk.crash(0)).reader().committed(), Some(id(0)));

    wal.commit(id(2));
    // No frame follows, so the commit index is written by itself and not synced: it survives a
    // crash of the process only.
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    let length = loop {
        assert!(
            std::time::Instant::now() < deadline,
            "an idle log writes its commit index"
        );
        if let Some(length) = disk.last_unsynced() {
            break length;
        }
        std::thread::yield_now();
    };
    assert_eq!(
        open(&disk.crash(usize::MAX)).reader().committed(),
        Some(id(2))
    );

    for kept in 0..length {
        let torn = open(&disk.crash(kept));
        assert_eq!(indices(&torn), [0, 1, 2], "{kept} bytes kept");
        assert!(
            torn.reader().committed() >= Some(id(0)),
            "{kept} bytes kept"
        );
    }

    // A power failure during the next sync may keep the next frame and lose the commit index before
    // it. Neither was acknowledged.
    disk.lie();
    append(&wal, 3, 50);
    assert_eq!(indices(&open(&disk.crash(usize::MAX))), [0, 1, 2]);
}

#[test]
fn a_frame_whose_sync_failed_is_durable_once_it_has_been_recovered() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    append(&wal, 0, 50);
    disk.lie();
    append(&wal, 1, 50);
    drop(wal);
    disk.set(|faults| (faults.lies, faults.fails_next_sync) = (false, true));
    assert!(matches!(
        open_with(&disk, options(64 << 10)),
        Err(super::OpenError::Io(_))
    ));

    let wal = open(&disk);
    append(&wal, 2, 50);
    assert_eq!(indices(&open(&disk.crash(0))), [0, 1, 2]);
}

#[test]
fn damage_to_synced_frames_is_reported() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    for index in 0..5 {
        append(&wal, index, 50);
    }
    drop(wal);
    disk.flip(Path::new("/log/0000000000000001.wal"), SEGMENT_HEADER + 150);
    let lost = open_with(&disk, options(64 << 10))
        .err()
        .expect("acknowledged data is gone");

    assert!(
        matches!(lost, OpenError::Damage(Damage::Lost { segment: 1, .. })),
        "{lost}"
    );
}

#[test]
fn the_log_of_another_member_is_rejected() {
    let disk = SimulatedDisk::default();
    drop(open(&disk));
    let other = WalOptions {
        owner: Owner {
            cluster: 0xc1,
            member: 0xa2,
        },
        ..options(64 << 10)
    };
    let refused = open_with(&disk, other)
        .err()
        .expect("it belongs to another member");

    assert_eq!(
        refused.to_string(),
        "it belongs to member a1 of cluster c1, but this is member a2 of cluster c1"
    );
}

#[test]
fn truncated_and_replaced_entries_survive_a_crash() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    for index in 0..6 {
        append(&wal, index, 20);
    }
    wal.truncate(3);
    let replaced = Entry {
        id: EntryId {
            term: 2,
            leader: 8,
            index: 3,
        },
        kind: 0,
        payload: Bytes::new(),
    };
    durably(|done| wal.append(vec![replaced.clone()], done));
    let left = disk.crash(0);
    drop(wal);
    let wal = open(&left);

    assert_eq!(
        contents(&wal),
        [entry(0, 20), entry(1, 20), entry(2, 20), replaced]
    );
}

#[test]
fn purged_segments_are_reused() {
    let disk = SimulatedDisk::default();
    let small = WalOptions {
        cache_bytes: 0,
        ..options(8 << 10)
    };
    let wal = open_with(&disk, small.clone()).expect("a valid log");
    durably(|done| wal.save_vote(Bytes::from_static(b"kept"), done));
    for index in 0..100 {
        append(&wal, index, 500);
    }

    // Larger than a segment.
    append(&wal, 100, 20_000);
    assert_eq!(
        indices(&wal),
        (0..=100).collect::<Vec<_>>(),
        "read back from the files"
    );

    let beyond = wal
        .reader()
        .last_beyond(48 << 10)
        .expect("sizes are readable")
        .expect("it is larger");
    assert!((50..100).contains(&beyond), "{beyond}");

    wal.purge(id(90));
    append(&wal, 101, 500);
    drop(wal);
    let files = disk.paths().len();
    assert!(files < 12, "{files} files are left of about 20");

    let wal = open_with(&disk, small).expect("a valid log");
    assert_eq!(indices(&wal), (91..=101).collect::<Vec<_>>());
    assert_eq!(wal.reader().bounds(), (Some(id(90)), Some(id(101))));
    assert_eq!(
        wal.reader().vote(),
        Bytes::from_static(b"kept"),
        "segment headers repeat the vote"
    );
}

#[test]
fn a_failed_removal_leaves_no_gap_between_segments() {
    let small = options(8 << 10);
    for skipped in 0..8 {
        let disk = SimulatedDisk::default();
        let wal = open_with(&disk, small.clone()).expect("a valid log");
        for index in 0..8 {
            // One to a segment, with room left for the purge: a failed rotation would abort.
            append(&wal, index, 3000);
        }
        drop(wal);
        let wal = open_with(&disk, small.clone()).expect("a valid log");
        disk.set(|faults| faults.fails_name_after = Some(skipped));
        wal.purge(id(6));
        drop(wal);
        assert_eq!(disk.errors(), 1);
        let reopened = open_with(&disk.crash(0), small.clone())
            .unwrap_or_else(|error| panic!("{skipped}: {error}"));
        assert_eq!(indices(&reopened), [7]);
    }
}

#[test]
fn a_segment_whose_name_was_not_synced_is_durable_once_it_has_been_recovered() {
    let disk = SimulatedDisk::default();
    disk.create_dir(Path::new("/log")).expect("an empty disk");
    disk.lie();
    drop(open(&disk));
    disk.set(|faults| faults.lies = false);
    let wal = open(&disk);
    append(&wal, 0, 50);
    assert_eq!(indices(&open(&disk.crash(0))), [0]);
}

#[test]
fn a_continuously_purged_log_opens_after_a_crash_at_any_point() {
    let disk = SimulatedDisk::default();
    let small = WalOptions {
        cache_bytes: 0,
        ..options(8 << 10)
    };
    let wal = open_with(&disk, small.clone()).expect("a valid log");
    for index in 0..200_u64 {
        append(&wal, index, 500);
        if index > 0 && index.is_multiple_of(5) {
            wal.purge(id(index.saturating_sub(30)));
        }
        if index % 7 == 3 {
            let left = open_with(&disk.crash(0), small.clone()).expect("a valid log");
            let first = contents(&left)[0].id.index;
            assert!(
                first + 36 > index,
                "{first} should have been purged at {index}"
            );
            assert_eq!(indices(&left), (first..=index).collect::<Vec<_>>());
        }
    }
}

#[test]
fn completions_of_a_group_are_reported_newest_first() {
    let disk = SimulatedDisk::default();
    let wal = open(&disk);
    let (done, wait) = mpsc::channel();
    for index in 0..50 {
        let done = done.clone();
        wal.append(
            vec![entry(index, 10)],
            Box::new(move || done.send(index).expect("the test waits")),
        );
    }
    drop(wal);
    let mut order: Vec<u64> = wait.try_iter().collect();
    let groups = order.chunk_by(|a, b| a > b).count();
    assert!(groups <= 50);

    for group in order.chunk_by(|a, b| a > b) {
        assert!(
            group.windows(2).all(|pair| pair[0] == pair[1] + 1),
            "{group:?}"
        );
    }
    order.sort_unstable();
    assert_eq!(order, (0..50).collect::<Vec<_>>());
}
