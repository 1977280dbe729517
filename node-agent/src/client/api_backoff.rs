//! Retry delays for API requests.

use std::fmt::Display;
use std::time::Duration;

use kube::runtime::utils::Backoff;

use crate::limits::{API_RETRY_FIRST, API_RETRY_MAX};

/// An endless sequence of delays that double up to a limit. Starts short, because another API server may take over at
/// once.
#[derive(Debug, Clone)]
pub struct ApiBackoff(Duration);

impl Default for ApiBackoff {
    fn default() -> Self {
        Self(API_RETRY_FIRST)
    }
}

impl Iterator for ApiBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let delay = self.0;
        self.0 = (delay * 2).min(API_RETRY_MAX);
        Some(delay)
    }
}

impl Backoff for ApiBackoff {
    fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Repeats `attempt` until it succeeds. `what` completes the log line "cannot …, retrying".
pub async fn retry<F, T, E>(what: &str, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, E>>,
    E: Display,
{
    let mut backoff = ApiBackoff::default();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => tracing::warn!(%error, "cannot {what}, retrying"),
        }
        tokio::time::sleep(backoff.next().unwrap_or(API_RETRY_MAX)).await;
    }
}
