//! Decides when this member serves clients: from its first linearizable read until it stops.
//!
//! Raft starts with all entries applied that the log marks as committed. The last ones before a
//! restart may be missing, because the mark is written with the next frame, and a leader replies
//! before its own disk has the entry. Other members have them, so a member first does a
//! linearizable read. If there is no leader, it serves its local state.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::Member;
use super::shared::Shared;
use crate::io::time::timeout;
use crate::limits::READY_TIMEOUT;

/// Cancelled when serving starts and when it ends.
#[derive(Default)]
pub(super) struct Serving {
    begun: CancellationToken,
    ended: CancellationToken,
}

impl Serving {
    pub(super) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }
}

impl Shared {
    pub(super) async fn begin_serving(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => return,
            caught_up = timeout(READY_TIMEOUT, self.read_barrier()) => if !matches!(caught_up, Ok(Ok(()))) {
                tracing::warn!("no leader confirms the commit index; serving this member's local state");
            },
        }
        self.serving.begun.cancel();
    }

    pub(super) fn end_serving(&self) {
        self.serving.ended.cancel();
    }
}

impl Member {
    /// Waits until clients can be served without reading older data than this member has returned
    /// before a restart. Also returns if the member stops before that.
    pub async fn ready(&self) {
        tokio::select! {
            biased;
            () = self.shared.serving.begun.cancelled() => {}
            () = self.shared.serving.ended.cancelled() => {}
        }
    }

    /// Ends the streams of clients, so that they reconnect to another member. Calls in flight still
    /// complete.
    pub fn dismiss_clients(&self) {
        self.shared.end_serving();
    }

    /// Whether clients are being served.
    #[must_use]
    pub fn serves_clients(&self) -> bool {
        let Serving { begun, ended } = &self.shared.serving;
        begun.is_cancelled() && !ended.is_cancelled()
    }

    /// Waits until clients must reconnect elsewhere, because this member stops.
    pub async fn stopped(&self) {
        self.shared.serving.ended.cancelled().await;
    }
}
