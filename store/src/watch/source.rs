//! What watches read of the state: old revisions for replays, and previous values.

use std::sync::Arc;

use parking_lot::RwLock;

use crate::engine::Engine;
use crate::metrics::StateMetrics;
use crate::mvcc::index::Index;
use crate::mvcc::range::Records;

pub(crate) trait Source: Records + Send + Sync {
    fn index(&self) -> &RwLock<Index>;
    /// The current one: installing a snapshot replaces it.
    fn engine(&self) -> Arc<Engine>;
    fn metrics(&self) -> &StateMetrics;
}
