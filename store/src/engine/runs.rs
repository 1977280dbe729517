//! Reads many records that lie close together in one scan, instead of looking up each.
//!
//! Keys that were written together are often read together, and a step of an iterator costs a
//! fraction of a lookup.

use std::io;

use bytes::Bytes;

use super::{Database, Family, Step};
use crate::mvcc::record::Stamp;

/// Below this many records, the seek of a scan costs as much as it saves.
const RECORDS_MIN: usize = 64;
/// Records that a scan may step over for each one that it wants.
const STEPS_PER_RECORD: usize = 3;

/// Reads the records of `stamps`, in their order. Returns `None` if any is missing.
pub(super) fn load(db: &dyn Database, stamps: &[Stamp]) -> io::Result<Option<Vec<Bytes>>> {
    if !is_dense(stamps) {
        return db.get_records(stamps);
    }

    let mut wanted: Vec<(Stamp, usize)> = stamps.iter().copied().zip(0..).collect();
    wanted.sort_unstable();
    let mut records = vec![Bytes::new(); stamps.len()];

    // A revision may have any number of records, so the scan gives up if it meets too many.
    let mut rest = wanted.as_slice();
    let mut steps_left = STEPS_PER_RECORD * stamps.len();
    db.scan(
        Family::Records,
        &rest[0].0.to_bytes(),
        &mut |key, record| {
            while let [(stamp, position), later @ ..] = rest
                && stamp.to_bytes() == key
            {
                records[*position] = Bytes::copy_from_slice(record);
                rest = later;
            }

            steps_left -= 1;
            match rest.first() {
                Some((next, _)) if steps_left > 0 && *key < next.to_bytes()[..] => Step::Next,
                _ => Step::Stop,
            }
        },
    )?;

    let stamps_left: Vec<Stamp> = rest.iter().map(|(stamp, _)| *stamp).collect();
    let Some(looked_up) = db.get_records(&stamps_left)? else {
        return Ok(None);
    };
    for ((_, position), record) in rest.iter().zip(looked_up) {
        records[*position] = record;
    }
    Ok(Some(records))
}

fn is_dense(stamps: &[Stamp]) -> bool {
    if stamps.len() < RECORDS_MIN {
        return false;
    }

    let revisions = || stamps.iter().map(|stamp| stamp.main);
    let span = revisions().max().zip(revisions().min());
    span.is_some_and(|(last, first)| {
        last.abs_diff(first) < (STEPS_PER_RECORD * stamps.len()) as u64
    })
}
