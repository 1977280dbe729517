//! Rebuilds the in-memory state from a database: at startup, and after a checkpoint was installed.

use std::sync::{Arc, mpsc};
use std::thread;

use kontiki_api::mvccpb::KeyValue;

use super::agreed::Agreed;
use super::core::Contents;
use super::watermark::{self, Watermark};
use super::{OpenError, auth_records, members};
use crate::engine::{Engine, Family, Step};
use crate::ids::LeaseId;
use crate::lease::table::LeaseTable;
use crate::mvcc::index::Index;
use crate::mvcc::record::{self, Kind, Stamp};

/// Records per batch, and batches in flight, between the thread that decodes and the one that
/// indexes.
const BATCH_RECORDS: usize = 1_000;
const BATCHES_WAITING: usize = 4;

impl Contents {
    pub(crate) fn load(engine: &Engine, cache_bytes_max: usize) -> Result<Self, OpenError> {
        let Watermark {
            revision,
            floor,
            applied,
        } = Watermark::read(engine)?;

        let mut leases = LeaseTable::default();
        engine.scan(Family::Leases, b"", &mut |key, value| {
            let id = LeaseId(decode_i64(key)?);
            let (ttl_s, checkpoint_s) = decode_lease(value)?;
            leases.grant(id, ttl_s);
            leases.set_checkpoint(id, checkpoint_s);
            Ok::<_, OpenError>(Step::Next)
        })?;
        let members = members::load(engine)?;
        let agreed = Agreed::load(engine)?;

        // After the leases, to which the records attach their keys.
        let mut index = Index::new(revision, floor, cache_bytes_max);
        load_records(engine, revision, &mut index, &mut leases)?;
        let pruned = watermark::read_pruned(engine)?;
        let auth = Arc::new(auth_records::load(engine)?);
        Ok(Self {
            index,
            leases,
            members,
            auth,
            agreed,
            applied,
            pruned,
        })
    }
}

/// A record without its value.
struct Head {
    stamp: Stamp,
    kind: Kind,
    kv: KeyValue,
    record_bytes: usize,
}

/// One forward scan over the records. A second thread reads and decodes them while this one builds
/// the index, which takes about as long.
fn load_records(
    engine: &Engine,
    revision: i64,
    index: &mut Index,
    leases: &mut LeaseTable,
) -> Result<(), OpenError> {
    thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel::<Vec<Head>>(BATCHES_WAITING);
        let read = move || {
            let mut batch = Vec::with_capacity(BATCH_RECORDS);
            engine.scan(Family::Records, b"", &mut |key, value| {
                batch.push(decode_head(revision, key, value)?);
                if batch.len() < BATCH_RECORDS {
                    return Ok(Step::Next);
                }

                let full = std::mem::replace(&mut batch, Vec::with_capacity(BATCH_RECORDS));
                // Sending fails only if the indexing thread has panicked.
                Ok::<_, OpenError>(if sender.send(full).is_ok() {
                    Step::Next
                } else {
                    Step::Stop
                })
            })?;
            let _ = sender.send(batch);
            Ok(())
        };

        let reader = thread::Builder::new()
            .name("load".into())
            .spawn_scoped(scope, read)?;
        for head in batches.into_iter().flatten() {
            restore(index, leases, &head);
        }
        reader
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn decode_head(revision: i64, key: &[u8], value: &[u8]) -> Result<Head, OpenError> {
    let damaged = |error: record::RecordError| OpenError::Damaged(error.to_string());
    let stamp = Stamp::from_bytes(key).map_err(damaged)?;
    if stamp.main > revision {
        return Err(OpenError::Damaged(format!(
            "record of revision {} above the watermark {revision}",
            stamp.main
        )));
    }

    let (kind, kv) = record::decode_head(value).map_err(damaged)?;
    Ok(Head {
        stamp,
        kind,
        kv,
        record_bytes: value.len(),
    })
}

fn restore(index: &mut Index, leases: &mut LeaseTable, head: &Head) {
    let Head {
        stamp,
        kind,
        kv,
        record_bytes,
    } = head;

    let previous = index.restore(*stamp, *kind, kv, *record_bytes).version;
    if let Some(previous) = previous.filter(|previous| previous.live && previous.lease != 0) {
        leases.detach(LeaseId(previous.lease), &kv.key);
    }
    // An old version may name a lease that has been revoked since.
    if *kind == Kind::Put
        && kv.lease != 0
        && leases.contains(LeaseId(kv.lease))
        && !planted!(LeaseKeysNotLoaded)
    {
        leases.attach(LeaseId(kv.lease), &kv.key);
    }
}

/// The TTL, and the checkpoint if there is one.
pub(crate) fn decode_lease(value: &[u8]) -> Result<(i64, Option<i64>), OpenError> {
    match value.split_at_checked(size_of::<i64>()) {
        None | Some((_, [])) => Ok((decode_i64(value)?, None)),
        Some((ttl, checkpoint)) => Ok((decode_i64(ttl)?, Some(decode_i64(checkpoint)?))),
    }
}

/// Eight bytes, big-endian.
pub(crate) fn decode_i64(bytes: &[u8]) -> Result<i64, OpenError> {
    let bytes = bytes
        .try_into()
        .map_err(|_| OpenError::Damaged("a number is not 8 bytes long".to_owned()))?;
    Ok(i64::from_be_bytes(bytes))
}
