//! The fuzz targets of this crate, which `tests/fuzz` runs.

use std::io::{self, Write};

use bytes::Bytes;
use futures::FutureExt;
use kontiki_api::etcdserverpb as pb;
use tokio::io::AsyncReadExt as _;

use crate::auth::Caller;
use crate::bolt::{self, Db, Writer, schema};
use crate::command::Command;
use crate::consensus::requests::{self, Requests};
use crate::consensus::types::{AppendEntriesRequest, Entry, Payload, Vote, VoteRequest, log_id};
use crate::consensus::wire;
use crate::edge::authority::{PREFACE, UrlAuthority};
use crate::ids::MemberId;
use crate::mvcc::record::{Kind, Stamp};
use crate::transport::frame::FrameReader;
use crate::url::{Address, Url};
use crate::wal_format::frame::{FRAME_HEADER, FrameBuilder};
use crate::wal_format::segment::{Owner, SEGMENT_HEADER, SegmentHeader};
use crate::wal_format::{self as wal, EntryId, Offset, Record, recovery};
use crate::{codec, url};

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const WAL: Target = (wal, || {
    let entry = wal::Entry {
        id: ID,
        kind: 1,
        payload: "command".into(),
    };
    let mut frame = FrameBuilder::default();
    for record in [
        Record::Entry(entry),
        Record::Vote("vote".into()),
        Record::Truncate { from: 3 },
        Record::Purge(ID),
    ] {
        frame.push(&record);
    }
    vec![
        frame
            .finish(NONCE, SEGMENT_HEADER as u64, Offset::default())
            .to_vec(),
    ]
});
pub const PEER: Target = (peer, || {
    let put = Command::Put(pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    });
    let payload = Payload::Normal(
        Requests::new(MemberId(1), 0)
            .register(&Caller::Internal, &put)
            .bytes(),
    );
    let vote = Vote::new(1, MemberId(1));
    let id = log_id(ID);
    let entries = vec![Entry {
        log_id: id,
        payload,
    }];

    let append = wire::encode_append(AppendEntriesRequest {
        vote,
        prev_log_id: Some(log_id(wal::EntryId {
            index: ID.index - 1,
            ..ID
        })),
        entries,
        leader_commit: Some(id),
    });
    let bodies = [
        append.to_vec(),
        codec::encode(&VoteRequest::new(vote, Some(id))),
    ];
    bodies
        .map(|body| [&(9 + body.len() as u32).to_le_bytes()[..], &[0; 9], &body].concat())
        .into()
});
pub const BOLT: Target = (bolt, || {
    let measured = fill(Writer::measuring(io::sink()));
    let written = measured.and_then(|(layout, _)| fill(Writer::writing(Vec::new(), layout)?));
    vec![written.expect("memory accepts writes").1]
});
pub const AUTHORITY: Target = (authority, || {
    let settings = b"\0\0\x06\x04\0\0\0\0\0\0\x05\0\0\x40\0";
    // `:method: POST`, `:scheme: http` and `:authority: http://127.0.0.1:2379`.
    let headers =
        b"\0\0\x13\x01\x04\0\0\0\x01\x83\x86\x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f";
    vec![
        [PREFACE, settings, headers].concat(),
        [PREFACE, headers, headers].concat(),
    ]
});
pub const FLAG_URL: Target = (flag_url, || {
    let seeds = [
        "http://127.0.0.1:2379, https://localhost:1",
        "https://[::1]:2380,http://a.test:1",
        "unix:///a,unixs:b",
    ];
    seeds.map(Into::into).into()
});

const ID: EntryId = EntryId {
    term: 1,
    leader: 1,
    index: 2,
};
const NONCE: u64 = 7;

/// The input as the frames of a segment, after mending their checksums, which a fuzzer cannot
/// guess.
fn wal(data: &[u8]) -> bool {
    // Only a panic is a finding.
    let _ = SegmentHeader::decode(data);

    let mut frame = data.to_vec();
    let mut at = FRAME_HEADER;
    while let Some(&[_, _, _, _, a, b, c, d]) = frame.get(at..at + 8) {
        let end = at + 12 + u32::from_le_bytes([a, b, c, d]) as usize;
        let Some(crc) = frame.get(at + 4..end).map(crc32c::crc32c) else {
            break;
        };
        frame[at..at + 4].copy_from_slice(&crc.to_le_bytes());
        at = end;
    }
    if frame.len() >= FRAME_HEADER {
        let crc =
            crc32c::crc32c_append(wal::frame::seed(NONCE, SEGMENT_HEADER as u64), &frame[8..]);
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
    }

    let header = SegmentHeader {
        owner: Owner {
            cluster: 1,
            member: 1,
        },
        sequence: 1,
        nonce: NONCE,
        previous_end: Offset::default(),
        purged: None,
        vote: Bytes::new(),
    };

    let mut records = 0;
    let scanned = recovery::scan(
        &[header.encode(), frame].concat().into(),
        &header,
        None,
        |_, _| {
            records += 1;
            Ok(())
        },
    );
    scanned.is_ok() && records > 0
}

/// The input as frames from a peer, and each body as every message.
fn peer(data: &[u8]) -> bool {
    let mut frames = FrameReader::new(data, &Default::default());
    let mut accepted = false;
    while let Some(Ok(Some(frame))) = frames.next(drop).now_or_never() {
        let body = frame.body;
        let _ = (
            wire::decode_append_response(body.clone()),
            wire::decode_reply(body.clone()),
        );
        accepted |= codec::decode::<VoteRequest>(&body).is_ok();
        for entry in wire::decode_append(body)
            .map(|append| append.entries)
            .unwrap_or_default()
        {
            accepted |= matches!(entry.payload, Payload::Normal(command) if requests::decode(command.0.clone()).is_ok());
        }
    }
    accepted
}

fn bolt(data: &[u8]) -> bool {
    Db::open(data)
        .and_then(|db| bolt::status::status(&db))
        .is_ok()
}

/// An inline bucket, and one with a branch page.
fn fill<W: Write>(mut writer: Writer<W>) -> io::Result<(bolt::Layout, W)> {
    writer.begin_bucket(b"alarm");
    writer.put(b"a", b"b")?;
    writer.end_bucket()?;

    writer.begin_bucket(b"key");
    for main in 2..6 {
        let (key, length) = schema::revision_key(Stamp::first(main), Kind::Put);
        let kv = kontiki_api::mvccpb::KeyValue {
            key: "k".into(),
            value: vec![0; 1500].into(),
            ..Default::default()
        };
        writer.put(&key[..length], &prost::Message::encode_to_vec(&kv))?;
    }
    writer.end_bucket()?;
    writer.finish()
}

/// The input as the start of a connection. Accepted means repaired.
fn authority(data: &[u8]) -> bool {
    let whole = read_in_two(data, data.len());
    assert!(whole.len() == data.len(), "a repair keeps the length");

    for cut in 1..data.len().min(100) {
        assert!(
            read_in_two(data, cut) == whole,
            "a cut at {cut} changes nothing"
        );
    }

    whole != data
}

/// What the server reads if `sent` arrives in two pieces.
fn read_in_two(sent: &[u8], cut: usize) -> Vec<u8> {
    let (first, second) = sent.split_at(cut);
    let mut read = Vec::new();

    let result = UrlAuthority::new(first.chain(second))
        .read_to_end(&mut read)
        .now_or_never();
    assert!(matches!(result, Some(Ok(_))), "no read waits or fails");
    read
}

/// The input as the value of a flag such as `--listen-client-urls`.
fn flag_url(data: &[u8]) -> bool {
    let Ok(urls) = Url::parse_list(&String::from_utf8_lossy(data)) else {
        return false;
    };

    // Members publish their URLs as text.
    let printed = url::strings(&urls).join(",");
    assert_eq!(
        Url::parse_list(&printed).as_ref(),
        Ok(&urls),
        "what is printed parses to the same URLs"
    );

    for url in &urls {
        assert!(url.is_same_endpoint(url), "a URL names its own endpoint");
        if let Ok(Address::Tcp(address)) = url.bind() {
            assert!(
                url.host() == "localhost" || url.host().parse() == Ok(address.ip()),
                "it binds to its host"
            );
        }
    }
    true
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    for (run, seeds) in [WAL, PEER, BOLT, AUTHORITY, FLAG_URL] {
        for seed in seeds() {
            assert!(run(&seed), "{}", seed.escape_ascii());
            (0..seed.len())
                .step_by(1 + seed.len() / 200)
                .for_each(|length| _ = run(&seed[..length]));
        }
    }
}
