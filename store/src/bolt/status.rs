//! The figures of `snapshot status`, identical to those of `etcdutl snapshot status`.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use kontiki_api::mvccpb::KeyValue;
use prost::Message;
use serde::Serialize;

use super::schema::{self, KEY, META, STORAGE_VERSION};
use super::{BoltError, Bucket, Db, Source, Value};
use crate::cluster::join::ListedMember;
use crate::engine::Step;
use crate::ids::MemberId;
use crate::mvcc::record::Kind;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// CRC-32C over every bucket's name, keys and values.
    pub hash: u32,
    /// The revision of the newest change.
    pub revision: i64,
    /// The number of keys at that revision.
    pub total_key: u64,
    /// The size of the database in bytes.
    pub total_size: u64,
    /// The storage schema's version; empty before etcd 3.6.
    pub version: String,
}

/// Reads the whole file, keeping only a hash of each key in memory.
///
/// # Errors
/// When the file is damaged or not etcd's.
pub fn status<S: Source + ?Sized>(db: &Db<'_, S>) -> Result<Status, BoltError> {
    let mut status = Status {
        total_size: db.size(),
        ..Status::default()
    };

    let mut buckets: Vec<(Vec<u8>, Bucket)> = Vec::new();
    db.walk(&db.root(), &mut |name, value| {
        if let Value::Bucket(bucket) = value {
            buckets.push((name.to_vec(), bucket));
        }
        Ok::<_, BoltError>(Step::Next)
    })?;

    let hasher = RandomState::new();
    let mut live = HashSet::new();
    for (name, bucket) in buckets {
        status.hash = crc32c::crc32c_append(status.hash, &name);
        db.walk(&bucket, &mut |key, value| {
            status.hash = crc32c::crc32c_append(status.hash, key);
            let Value::Plain(value) = value else {
                return Ok(Step::Next);
            };
            status.hash = crc32c::crc32c_append(status.hash, value);

            if name == KEY.as_bytes() {
                let (stamp, kind) = schema::parse_revision(KEY, key)?;
                status.revision = stamp.main;
                let kv = KeyValue::decode(value).map_err(|error| BoltError::Schema {
                    bucket: KEY,
                    what: error.to_string(),
                })?;
                // Records come by revision, so what remains at the end are the live keys.
                match kind {
                    Kind::Put => live.insert(hasher.hash_one(&kv.key)),
                    Kind::Delete => live.remove(&hasher.hash_one(&kv.key)),
                };
            } else if name == META.as_bytes() && key == STORAGE_VERSION {
                status.version = String::from_utf8_lossy(value).into_owned();
            }
            Ok::<_, BoltError>(Step::Next)
        })?;
    }

    status.total_key = live.len() as u64;
    Ok(status)
}

/// The value of a key at the snapshot's revision. Reads all records.
///
/// # Errors
/// When the file is damaged or not etcd's.
pub fn value<S: Source + ?Sized>(db: &Db<'_, S>, key: &[u8]) -> Result<Option<Bytes>, BoltError> {
    let mut latest = None;
    let Some(bucket) = db.bucket(&db.root(), KEY.as_bytes())? else {
        return Ok(None);
    };

    db.walk(&bucket, &mut |revision, record| {
        if let Value::Plain(record) = record
            && let Ok(record) = KeyValue::decode(record)
            && record.key == key
        {
            latest = match schema::parse_revision(KEY, revision)? {
                (_, Kind::Put) => Some(record.value),
                (_, Kind::Delete) => None,
            };
        }
        Ok::<_, BoltError>(Step::Next)
    })?;
    Ok(latest)
}

/// The members of the cluster that the snapshot was taken from. Entries that are not etcd's are
/// left out.
///
/// # Errors
/// When the file is damaged.
pub fn members<S: Source + ?Sized>(db: &Db<'_, S>) -> Result<Vec<ListedMember>, BoltError> {
    #[derive(serde::Deserialize)]
    struct Member {
        id: u64,
        #[serde(default)]
        name: String,
        #[serde(rename = "peerURLs")]
        peer_urls: Vec<String>,
    }

    let mut members = Vec::new();
    let Some(bucket) = db.bucket(&db.root(), schema::MEMBERS.as_bytes())? else {
        return Ok(members);
    };
    db.walk(&bucket, &mut |_, value| {
        if let Value::Plain(value) = value
            && let Ok(Member {
                id,
                name,
                peer_urls,
            }) = serde_json::from_slice(value)
        {
            members.push(ListedMember {
                id: MemberId(id),
                name,
                peer_urls,
            });
        }
        Ok::<_, BoltError>(Step::Next)
    })?;
    Ok(members)
}
