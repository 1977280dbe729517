//! Reads the log that `etcdutl snapshot restore` writes: who the member is, and one entry for each
//! member of the new cluster. Any other log is not understood.

use bytes::{Buf, Bytes};
use prost::Message;
use serde::Deserialize;

use crate::member::Peer;

// Types of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const SNAPSHOT: i64 = 5;
/// The type of an entry.
const CONF_CHANGE: i32 = 1;

/// The cluster that a restore has founded.
pub(super) struct Founding {
    pub(super) cluster_id: u64,
    pub(super) name: String,
    pub(super) peers: Vec<Peer>,
}

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

#[derive(Message)]
struct ConfChange {
    /// A [`Founder`] in JSON.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

#[derive(Deserialize)]
struct Founder {
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// `None` if the log is damaged or incomplete, or etcd has appended entries to it.
pub(super) fn founding(log: Bytes) -> Option<Founding> {
    let mut metadata = Metadata::default();
    let mut snapshot = Snapshot::default();
    let mut founders = Vec::new();
    for record in records(log)? {
        match record.kind {
            METADATA => metadata = Metadata::decode(record.data).ok()?,
            SNAPSHOT => snapshot = Snapshot::decode(record.data).ok()?,
            ENTRY => founders.push(founder(record.data)?),
            _ => {}
        }
    }

    // A restore ends its log with a snapshot of those entries. etcd's first start does not.
    if snapshot.index != founders.len() as u64 {
        return None;
    }

    let own = founders
        .iter()
        .find(|founder| founder.id == metadata.member_id)?;
    let peer = |Founder {
                    name, peer_urls, ..
                }| Peer { name, peer_urls };
    Some(Founding {
        cluster_id: metadata.cluster_id,
        name: own.name.clone(),
        peers: founders.into_iter().map(peer).collect(),
    })
}

fn founder(entry: Bytes) -> Option<Founder> {
    let entry = Entry::decode(entry)
        .ok()
        .filter(|entry| entry.kind == CONF_CHANGE)?;
    serde_json::from_slice(&ConfChange::decode(entry.data).ok()?.context).ok()
}

fn records(mut log: Bytes) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    let mut crc = 0;
    loop {
        // The top byte describes the padding to eight bytes.
        let length = usize::try_from(log.try_get_u64_le().ok()? & (u64::MAX >> 8)).ok()?;
        // The file is preallocated with zeros.
        if length == 0 {
            return Some(records);
        }

        let frame = log.get(..length.next_multiple_of(8))?;
        let record = Record::decode(&frame[..length]).ok()?;
        log.advance(frame.len());

        crc = crc32c::crc32c_append(crc, &record.data);
        if crc != record.crc {
            return None;
        }
        records.push(record);
    }
}
