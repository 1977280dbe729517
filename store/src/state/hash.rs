//! Hashes the logical contents of the store, for comparing members.
//!
//! Physical compaction runs at a different pace on each member, so the hash covers only records
//! that must exist everywhere: those above the floor, and for each key the version that is visible
//! at the floor. Tombstones that compaction keeps for watches are skipped, because a member may
//! already have removed them.

use std::io;

use parking_lot::RwLock;

use crate::engine::{Engine, Family, Step};
use crate::limits;
use crate::mvcc::index::Index;
use crate::mvcc::record;
use crate::mvcc::record::{Kind, Stamp};

/// The hash as of `revision`. Valid only if the index's floor is still `floor` afterwards. `rest`
/// is called at regular intervals.
///
/// # Errors
/// When a record is unreadable or damaged.
pub fn digest(
    index: &RwLock<Index>,
    engine: &Engine,
    revision: i64,
    floor: i64,
    rest: &mut dyn FnMut(),
) -> io::Result<u32> {
    let mut crc = 0;
    let mut next = Some(Vec::new());
    // One scan for each slice: a long one would keep all tables that are compacted meanwhile.
    while let Some(from) = next.take() {
        let mut seen = 0;
        engine.scan(Family::Records, &from, &mut |key, value| {
            let stamp = Stamp::from_bytes(key).map_err(damaged)?;
            if stamp.main > revision {
                return Ok(Step::Stop);
            }
            if seen == limits::DIGEST_SLICE_RECORDS {
                next = Some(key.to_vec());
                return Ok(Step::Stop);
            }
            seen += 1;

            if stamp.main > floor || visible_at(index, stamp, floor, value)? {
                crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value);
            }
            Ok::<_, io::Error>(Step::Next)
        })?;

        // With another floor, the result is discarded.
        if next.is_none() || index.read().floor() != floor {
            break;
        }
        rest();
    }
    Ok(crc)
}

/// Whether a read of the record's key at `floor` returns this record.
fn visible_at(index: &RwLock<Index>, stamp: Stamp, floor: i64, value: &[u8]) -> io::Result<bool> {
    let (kind, key) = record::peek(value).map_err(damaged)?;
    if kind == Kind::Delete {
        return Ok(false);
    }
    let index = index.read();
    let found = index.get(&key).and_then(|entry| entry.at(floor));
    Ok(found.is_some_and(|past| past.stamp == stamp))
}

fn damaged(error: record::RecordError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
