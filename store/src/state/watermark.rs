//! The persisted progress of the state: records that tie its data to the Raft log and to
//! compaction.

use std::path::Path;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::load::decode_i64;
use super::{Applied, OpenError};
use crate::engine::{Batch, Engine, Family};
use crate::ids::LogIndex;

const WATERMARK_KEY: &[u8] = b"mark";
const PRUNED_KEY: &[u8] = b"compacted";
const FORMAT: u8 = 1;
/// Format, revision, floor and log index.
const FIXED_BYTES: usize = 25;

/// Written in the same batch as the changes it covers, so data and watermark never disagree after a
/// crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watermark {
    pub(crate) revision: i64,
    /// The compaction floor: the oldest revision that can still be read.
    pub(crate) floor: i64,
    pub(crate) applied: Applied,
}

impl Watermark {
    /// A new store: revision 1, nothing compacted, nothing applied.
    fn initial() -> Self {
        Self {
            revision: 1,
            floor: -1,
            applied: Applied::default(),
        }
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        let Self {
            revision,
            floor,
            applied: Applied { index, consensus },
        } = self;

        let mut bytes = BytesMut::with_capacity(FIXED_BYTES + consensus.len());
        bytes.put_u8(FORMAT);
        bytes.put_i64(*revision);
        bytes.put_i64(*floor);
        bytes.put_u64(index.0);
        bytes.put_slice(consensus);
        batch.put(Family::Meta, WATERMARK_KEY, &bytes);
    }

    pub(crate) fn read(engine: &Engine) -> Result<Self, OpenError> {
        let Some(mut bytes) = engine.get(Family::Meta, WATERMARK_KEY)? else {
            return Ok(Self::initial());
        };
        if bytes.len() < FIXED_BYTES || bytes.get_u8() != FORMAT {
            return Err(OpenError::Damaged(
                "unknown format of the watermark".to_owned(),
            ));
        }

        let revision = bytes.get_i64();
        let floor = bytes.get_i64();
        let index = LogIndex(bytes.get_u64());
        // Copied, because a slice would keep the whole record alive.
        Ok(Self {
            revision,
            floor,
            applied: Applied {
                index,
                consensus: Bytes::copy_from_slice(&bytes),
            },
        })
    }
}

/// Reads the applied position of a checkpoint without modifying it.
pub(crate) fn read_applied(checkpoint_dir: &Path) -> Result<Applied, OpenError> {
    let engine = Engine::open_read_only(checkpoint_dir)?;
    Ok(Watermark::read(&engine)?.applied)
}

/// Records that physical compaction has finished up to `floor`.
pub(crate) fn put_pruned(batch: &mut Batch, floor: i64) {
    batch.put(Family::Meta, PRUNED_KEY, &floor.to_be_bytes());
}

/// The floor up to which physical compaction has finished; -1 before the first.
pub(crate) fn read_pruned(engine: &Engine) -> Result<i64, OpenError> {
    engine
        .get(Family::Meta, PRUNED_KEY)?
        .map_or(Ok(-1), |bytes| decode_i64(&bytes))
}
