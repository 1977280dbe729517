//! The records of the history in the store: `recorder` writes them, `past` reads them, `eraser`
//! deletes them, `gaps` knows which are missing, and `next_record` follows them.

use std::sync::Arc;

use super::caches::Caches;
use super::next_record::NewestRecord;
use super::recorder::Recorder;
use crate::storage::Storage;

#[derive(Debug)]
pub(crate) struct Journal {
    pub(super) storage: Storage,
    pub(super) caches: Arc<Caches>,
    pub(super) recorder: Recorder,
    pub(super) newest_record: NewestRecord,
}
