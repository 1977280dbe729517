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
    use super::*;

    #[tokio::test]
    async fn activity_postpones_the_end() {
        const TIMEOUT: Duration = Duration::from_millis(100);
        let activity = Activity::default();
        let started = tokio::time::Instant::now();
        let client = async {
            tokio::time::sleep(TIMEOUT / 2).await;
            activity.seen();
        };
        tokio::join!(activity.ceased_for(TIMEOUT), client);
        assert!(started.elapsed() >= TIMEOUT * 3 / 2);
    }
}
