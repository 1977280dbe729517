//! Retry delays for API requests.

use std::fmt::Display;

use kontiki_rules::backoff::Backoff;
use tokio::sync::watch;

use crate::client::outage::{self, warn_unless_outage};
use crate::limits::{API_RETRY_FIRST, API_RETRY_MAX};

/// Delays that double up to a limit. They start short, because another API server may take over at
/// once, and start over when an outage ends.
#[derive(Debug)]
pub(crate) struct ApiBackoff {
    delays: Backoff,
    recoveries: watch::Receiver<()>,
}

impl ApiBackoff {
    pub(crate) fn new(recoveries: watch::Receiver<()>) -> Self {
        Self {
            delays: Backoff::new(API_RETRY_FIRST, API_RETRY_MAX),
            recoveries,
        }
    }

    pub(crate) fn reset(&mut self) {
        self.delays.reset();
    }

    /// Waits for the next delay, or for the end of an outage.
    pub(crate) async fn pause(&mut self) {
        tokio::select! {
            () = tokio::time::sleep(self.delays.next_delay()) => {}
            Ok(()) = self.recoveries.changed() => self.reset(),
        }
    }
}

/// Repeats `attempt` until it succeeds. `what` completes the log line "cannot …, retrying".
pub(crate) async fn retry<F, T, E>(what: &str, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
    E: Display,
{
    let mut backoff = ApiBackoff::new(outage::recoveries());
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => warn_unless_outage!(%error, "cannot {what}, retrying"),
        }
        backoff.pause().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_end_of_an_outage_ends_a_pause_and_starts_the_delays_over() {
        let recoveries = watch::Sender::new(());
        let mut backoff = ApiBackoff::new(recoveries.subscribe());
        while backoff.delays.next_delay() < API_RETRY_MAX {}
        assert!(backoff.pause().now_or_never().is_none());

        recoveries.send_replace(());

        assert!(backoff.pause().now_or_never().is_some());
        assert_eq!(backoff.delays.next_delay(), API_RETRY_FIRST);
    }
}
