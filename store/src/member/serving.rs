//! Decides when this member serves clients: from its first linearizable read until it stops.
//!
//! Raft starts with all entries applied that the log marks as committed. The last ones before a
//! restart may be missing, because the mark is written with the next frame, and a leader replies
//! before its own disk has the entry. Other members have them, so a member first does a
//! linearizable read. If there is no leader, it serves its local state.
//!
//! A member that has never caught up has no such state: it would miss keys, and not know that
//! authentication is on. It answers probes, `Status` and `MemberList`; other calls wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::CancellationToken;

use super::read_index::Reads;
use super::replica::Replica;
use crate::error::StoreError;
use crate::io::time::timeout;
use crate::limits::{JOIN_PAUSE, READY_TIMEOUT};

/// Cancelled when serving starts and when it ends.
#[derive(Default)]
pub(super) struct Serving {
    begun: CancellationToken,
    ended: CancellationToken,
    lacks_data: AtomicBool,
}

impl Serving {
    pub(super) async fn begin(&self, replica: &Replica, reads: &Arc<Reads>) {
        tokio::select! {
            biased;
            () = replica.stop.cancelled() => return,
            caught_up = timeout(READY_TIMEOUT, reads.barrier()) => if !matches!(caught_up, Ok(Ok(()))) {
                self.begin_unconfirmed(replica);
            },
        }
        self.begun.cancel();

        while self.lacks_data() && replica.pause(JOIN_PAUSE).await {
            replica
                .stop
                .run_until_cancelled(self.await_data(reads))
                .await;
        }
    }

    fn begin_unconfirmed(&self, replica: &Replica) {
        // A member publishes its name once it has caught up for the first time.
        if replica
            .reader
            .member_attributes(replica.config.id)
            .is_some()
        {
            tracing::warn!(
                "no leader confirms the commit index; serving this member's local state"
            );
        } else {
            tracing::warn!(
                "this member has not received the cluster's data yet; requests wait for it"
            );
            self.lacks_data.store(true, Ordering::Release);
        }
    }

    pub(super) fn lacks_data(&self) -> bool {
        self.lacks_data.load(Ordering::Acquire)
    }

    pub(super) async fn await_data(&self, reads: &Arc<Reads>) -> Result<(), StoreError> {
        reads.barrier().await?;
        self.lacks_data.store(false, Ordering::Release);
        Ok(())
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
