use std::fs::File;

use bytes::{BufMut, BytesMut};

use super::*;
use crate::ids::MemberId;
use crate::io::checkpoint::Checkpoints;
use crate::metrics::SnapshotMetrics;

const FROM: MemberId = MemberId(1);

fn receiver() -> (tempfile::TempDir, Receiver) {
    let dir = tempfile::tempdir().unwrap();
    let checkpoints = Checkpoints::open(dir.path().join("in")).unwrap();
    (dir, Receiver::new(checkpoints, SnapshotMetrics::default()))
}

fn end() -> Vec<u8> {
    codec::encode(&End {
        vote: Vote::new(1, FROM),
        meta: SnapshotMeta::default(),
    })
}

#[test]
fn a_directory_round_trips() {
    let source = tempfile::tempdir().unwrap();
    std::fs::write(source.path().join("a"), b"alpha").unwrap();
    std::fs::write(source.path().join("empty"), b"").unwrap();
    std::fs::create_dir(source.path().join("sub")).unwrap();
    std::fs::write(source.path().join("sub/b"), vec![7; 3000]).unwrap();
    let (_guard, receiver) = receiver();
    let parts = list(source.path()).unwrap();
    receiver
        .begin(
            FROM,
            &codec::encode(&Manifest {
                parts: parts.clone(),
            }),
        )
        .unwrap();
    for (number, part) in parts.iter().enumerate() {
        let file = File::open(source.path().join(&part.path)).unwrap();
        for offset in (0..part.size).step_by(1000) {
            let length = (part.size - offset).min(1000) as usize;
            receiver
                .chunk(
                    FROM,
                    read_chunk(&file, number as u32, offset, length).unwrap(),
                )
                .unwrap();
        }
    }
    let received = receiver.end(FROM, &end()).unwrap();
    assert_eq!(list(received.dir.path()).unwrap(), parts);
    assert_eq!(
        std::fs::read(received.dir.path().join("sub/b")).unwrap(),
        vec![7; 3000]
    );

    let SnapshotMetrics {
        received_s,
        received_fsync_s,
        ..
    } = &receiver.metrics;
    assert_eq!(
        (
            received_s.get_sample_count(),
            received_fsync_s.get_sample_count()
        ),
        (1, 1)
    );
    assert!(received_s.get_sample_sum() > received_fsync_s.get_sample_sum());
}

#[test]
fn corrupt_missing_and_escaping_files_are_rejected() {
    let (guard, receiver) = receiver();
    let parts = vec![Part {
        path: "a".to_owned(),
        size: 4,
    }];
    receiver
        .begin(FROM, &codec::encode(&Manifest { parts }))
        .unwrap();
    let source = guard.path().join("source");
    std::fs::write(&source, b"data").unwrap();
    let mut chunk = read_chunk(&File::open(source).unwrap(), 0, 0, 4)
        .unwrap()
        .to_vec();
    chunk[17] ^= 1;
    let error = receiver.chunk(FROM, chunk.into()).unwrap_err();
    assert_eq!(error.to_string(), "checksum mismatch in a chunk");
    let error = receiver.end(FROM, &end()).map(drop).unwrap_err();
    assert_eq!(error.to_string(), "end without a transfer");

    let parts = vec![Part {
        path: "../a".to_owned(),
        size: 4,
    }];
    let manifest = codec::encode(&Manifest { parts });
    let error = receiver.begin(FROM, &manifest).unwrap_err();
    assert_eq!(error.to_string(), "a path leaves the snapshot");
}

#[test]
fn a_chunk_at_the_largest_offset_is_rejected() {
    let (_guard, receiver) = receiver();
    let parts = vec![Part {
        path: "a".to_owned(),
        size: 4,
    }];
    receiver
        .begin(FROM, &codec::encode(&Manifest { parts }))
        .unwrap();

    let mut chunk = BytesMut::new();
    chunk.put_u32_le(0);
    chunk.put_u32_le(crc32c::crc32c(b"data"));
    chunk.put_u64_le(u64::MAX);
    chunk.put_slice(b"data");
    let error = receiver.chunk(FROM, chunk.freeze()).unwrap_err();
    assert_eq!(error.to_string(), "chunk beyond the end of its file");
}

fn manifest(parts: &[(&str, u64)]) -> Vec<u8> {
    let part = |&(path, size): &(&str, u64)| Part {
        path: path.to_owned(),
        size,
    };
    codec::encode(&Manifest {
        parts: parts.iter().map(part).collect(),
    })
}

fn resume(receiver: &Receiver, parts: &[(&str, u64)]) -> Vec<u32> {
    codec::decode(&receiver.resume(FROM, &manifest(parts)).unwrap()).unwrap()
}

fn chunk(number: u32, text: &str) -> Bytes {
    let mut file = tempfile::tempfile().unwrap();
    io::Write::write_all(&mut file, text.as_bytes()).unwrap();
    read_chunk(&file, number, 0, text.len()).unwrap()
}

#[test]
fn only_equal_chunks_are_reused_after_a_restart() {
    let (guard, first) = receiver();
    resume(
        &first,
        &[("gone", 3), ("grown", 3), ("other", 3), ("same", 3)],
    );
    for number in 0..4 {
        first.chunk(FROM, chunk(number, "old")).unwrap();
    }
    drop(first);

    let checkpoints = Checkpoints::open(guard.path().join("in")).unwrap();
    let receiver = Receiver::new(checkpoints, SnapshotMetrics::default());
    assert_eq!(
        resume(&receiver, &[("grown", 4), ("other", 3), ("same", 3)]),
        [1, 2]
    );

    let reuse = |number, text| -> bool {
        let digest = codec::encode(&ChunkDigest::of(number, 0, &chunk(number, text)));
        codec::decode(&receiver.reuse(FROM, &digest).unwrap()).unwrap()
    };
    assert!(reuse(2, "old") && !reuse(1, "new"));
    receiver.chunk(FROM, chunk(0, "more")).unwrap();
    receiver.chunk(FROM, chunk(1, "new")).unwrap();

    let dir = receiver.end(FROM, &end()).unwrap().dir;
    let read = |part: Part| std::fs::read_to_string(dir.path().join(part.path)).unwrap();
    assert_eq!(
        Vec::from_iter(list(dir.path()).unwrap().into_iter().map(read)),
        ["more", "new", "old"]
    );
}

#[test]
fn a_former_sender_cannot_disturb_its_successor() {
    let (_guard, receiver) = receiver();
    let former = MemberId(2);
    receiver.begin(former, &manifest(&[("a", 3)])).unwrap();
    resume(&receiver, &[("a", 3)]);
    receiver.chunk(FROM, chunk(0, "new")).unwrap();

    receiver.chunk(former, chunk(0, "old")).unwrap_err();
    receiver.end(former, &end()).map(drop).unwrap_err();
    let dir = receiver.end(FROM, &end()).unwrap().dir;
    assert_eq!(std::fs::read(dir.path().join("a")).unwrap(), b"new");
}

#[test]
fn only_an_idle_transfer_expires() {
    let (guard, receiver) = receiver();
    resume(&receiver, &[("a", 3)]);
    receiver.chunk(FROM, chunk(0, "old")).unwrap();

    for files in [1, 0] {
        receiver.expire();
        assert_eq!(list(guard.path()).unwrap().len(), files);
    }
}

#[test]
fn a_snapshot_that_would_not_fit_is_refused_before_its_first_byte() {
    let (guard, receiver) = receiver();
    let error = receiver
        .begin(FROM, &manifest(&[("a", 1 << 60)]))
        .unwrap_err();

    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(
        error.to_string().contains(guard.path().to_str().unwrap()),
        "{error}"
    );
    assert_eq!(list(guard.path()).unwrap(), []);
}
