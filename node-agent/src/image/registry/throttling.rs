//! Remembers requests that must not be repeated yet, because the registry has sent a long
//! `Retry-After`.
//!
//! Per request and account, not per registry: Docker Hub limits only the GETs of manifests, and
//! each account by itself.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use http::Method;

use crate::image::limits::{RETRY_AFTER_KEPT_MAX, THROTTLED_REQUESTS_MAX};
use crate::image::{Credential, PullError};

/// Method, URL and account.
pub(super) type Key = (Method, String, Option<Credential>);

#[derive(Debug, Default)]
pub(super) struct Throttled(HashMap<Key, (Instant, PullError)>);

impl Throttled {
    /// Repeats the registry's error until the throttling ends.
    pub(super) fn check(&self, key: &Key, now: Instant) -> Result<(), PullError> {
        match self.0.get(key) {
            Some((end, error)) if now < *end => Err(explained(error, *end - now)),
            _ => Ok(()),
        }
    }

    /// Returns the error to report.
    pub(super) fn record(
        &mut self,
        key: Key,
        error: PullError,
        delay: Duration,
        now: Instant,
    ) -> PullError {
        let delay = delay.min(RETRY_AFTER_KEPT_MAX);
        let reported = explained(&error, delay);
        self.0.retain(|_, (end, _)| now < *end);
        if self.0.len() < THROTTLED_REQUESTS_MAX {
            self.0.insert(key, (now + delay, error));
        }
        reported
    }
}

fn explained(error: &PullError, left: Duration) -> PullError {
    PullError::Unreachable(format!(
        "{error} (Retry-After: not asking again for {} s)",
        left.as_secs()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "an Instant has no constructor")]
    fn throttling_covers_one_request_and_ends() {
        let (mut throttled, start) = (Throttled::default(), Instant::now());
        let key = |method| (method, "url".to_owned(), None);
        throttled.record(
            key(Method::GET),
            PullError::Unreachable("busy".into()),
            Duration::MAX,
            start,
        );
        let error = throttled
            .check(
                &key(Method::GET),
                start + RETRY_AFTER_KEPT_MAX - Duration::from_secs(5),
            )
            .unwrap_err();

        assert_eq!(
            error.to_string(),
            "busy (Retry-After: not asking again for 5 s)"
        );
        assert_eq!(throttled.check(&key(Method::HEAD), start), Ok(()));
        assert_eq!(
            throttled.check(&key(Method::GET), start + RETRY_AFTER_KEPT_MAX),
            Ok(())
        );
    }
}
