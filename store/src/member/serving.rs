//! Decides when this member serves clients: from its first linearizable read until it stops.
//!
//! Raft starts with all entries applied that the log marks as committed. The last ones before a
//! restart may be missing, because the mark is written with the next frame, and a leader replies
//! before its own disk has the entry. Other members have them, so a member first does a
//! linearizable read. If there is no leader, it serves its local state.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::read_index::Reads;
use super::replica::Replica;
use crate::io::time::timeout;
use crate::limits::READY_TIMEOUT;

/// Cancelled when serving starts and when it ends.
#[derive(Default)]
pub(super) struct Serving {
    begun: CancellationToken,
    ended: CancellationToken,
}

impl Serving {
    pub(super) async fn begin(&self, replica: &Replica, reads: &Arc<Reads>) {
        tokio::select! {
            biased;
            () = replica.stop.cancelled() => return,
            caught_up = timeout(READY_TIMEOUT, reads.barrier()) => if !matches!(caught_up, Ok(Ok(()))) {
                tracing::warn!("no leader confirms the commit index; serving this member's local state");
            },
        }
        self.begun.cancel();
    }

    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    pub(super) async fn ready(&self) {
        tokio::select! {
            biased;
            () = self.begun.cancelled() => {}
            () = self.ended.cancelled() => {}
        }
    }

    pub(super) async fn stopped(&self) {
        self.ended.cancelled().await;
    }

    pub(super) fn is_active(&self) -> bool {
        self.begun.is_cancelled() && !self.ended.is_cancelled()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }
}
