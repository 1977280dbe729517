//! Notices that this server is cut off from the store.
//!
//! An open watch proves little: a member that hears its leader's heartbeats may still get no
//! entries, or fail to apply them. A linearizable read returns only once the member has caught up.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Storage;
use crate::{limits, polling};

/// A read waits through an outage by itself, so this pause is for a store that refuses at once.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Storage {
    /// Whether linearizable reads have failed for [`limits::STORE_STALL_MAX`], and still do.
    pub(crate) fn is_cut_off(&self) -> bool {
        *self.inner.is_cut_off.borrow()
    }

    /// Follows [`Self::is_cut_off`].
    pub(crate) fn cut_offs(&self) -> watch::Receiver<bool> {
        self.inner.is_cut_off.subscribe()
    }

    /// Keeps [`Self::is_cut_off`] up to date until `shutdown`.
    pub(crate) async fn follow_contact(self, shutdown: CancellationToken) {
        let following = async {
            loop {
                polling::tick(limits::STORE_CONTACT_INTERVAL).await;
                self.await_contact(limits::STORE_STALL_MAX).await;
            }
        };
        shutdown.run_until_cancelled(following).await;
    }

    /// Waits until a read succeeds. After `patience`, the server counts as cut off until then.
    pub(crate) async fn await_contact(&self, patience: Duration) {
        let mut contact = Box::pin(self.await_read());
        if timeout(patience, &mut contact).await.is_ok() {
            return;
        }

        tracing::warn!("cut off from the store: ending watches until it answers again");
        self.inner.is_cut_off.send_replace(true);
        contact.await;

        tracing::info!("the store answers again");
        self.inner.is_cut_off.send_replace(false);
    }

    async fn await_read(&self) {
        while self.revision().await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}
