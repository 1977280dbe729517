//! Ends connections on which nothing happens.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use crate::limits::{STREAM_DRAIN_TIMEOUT, STREAM_IDLE_TIMEOUT};

#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<Notify>);

impl Activity {
    pub(crate) fn seen(&self) {
        self.0.notify_one();
    }

    /// Completes once nothing has been seen for the idle timeout.
    pub(crate) async fn ceased(&self) {
        self.ceased_for(STREAM_IDLE_TIMEOUT).await;
    }

    /// Reads on after everything is sent, until `receiving` ends or the client stops its pings.
    pub(crate) async fn drain(&self, receiving: impl Future<Output = ()>) {
        tokio::select! {
            () = receiving => {}
            () = self.ceased_for(STREAM_DRAIN_TIMEOUT) => {}
        }
    }

    async fn ceased_for(&self, timeout: Duration) {
        while tokio::time::timeout(timeout, self.0.notified())
            .await
            .is_ok()
        {}
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn activity_postpones_the_end() {
        const TIMEOUT: Duration = Duration::from_millis(100);
        let activity = Activity::default();
        let mut ceased = std::pin::pin!(activity.ceased_for(TIMEOUT));
        assert!((&mut ceased).now_or_never().is_none());

        // The wait is not polled meanwhile, so the activity counts even if this sleep ends late.
        tokio::time::sleep(TIMEOUT / 2).await;
        let seen = tokio::time::Instant::now();
        activity.seen();

        ceased.await;
        assert!(seen.elapsed() >= TIMEOUT);
    }
}
