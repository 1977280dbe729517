//! Retry delays for API requests.

use std::fmt::Display;
use std::time::Duration;

use kontiki_rules::backoff::Backoff;

use crate::client::outage::warn_unless_outage;
use crate::limits::{API_RETRY_FIRST, API_RETRY_MAX};

/// An endless sequence of delays that double up to a limit. Starts short, because another API
/// server may take over at once.
#[derive(Debug, Clone)]
pub(crate) struct ApiBackoff(Backoff);

impl Default for ApiBackoff {
    fn default() -> Self {
        Self(Backoff::new(API_RETRY_FIRST, API_RETRY_MAX))
    }
}

impl Iterator for ApiBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.next_delay())
    }
}

impl kube::runtime::utils::Backoff for ApiBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}

/// Repeats `attempt` until it succeeds. `what` completes the log line "cannot …, retrying".
pub(crate) async fn retry<F, T, E>(what: &str, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
    E: Display,
{
    let ApiBackoff(mut backoff) = ApiBackoff::default();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => warn_unless_outage!(%error, "cannot {what}, retrying"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
