//! The header `Grpc-Timeout`, with which a client limits the time of its call.
//!
//! A gRPC client ends its own call at the deadline. Here, the gateway is that client.

use std::pin::Pin;
use std::time::Duration;

use axum::http::HeaderMap;
use tonic::Status;

use crate::io::time::{Sleep, sleep};

pub(super) struct Deadline(Option<Pin<Box<Sleep>>>);

impl Deadline {
    /// Starts the time. A malformed header is ignored, whereas etcd refuses it.
    pub(super) fn start(headers: &HeaderMap) -> Self {
        let timeout = headers
            .get("grpc-timeout")
            .and_then(|value| timeout(value.to_str().ok()?));
        Self(timeout.map(|timeout| Box::pin(sleep(timeout))))
    }

    /// Runs a step of the call.
    ///
    /// # Errors
    /// `DeadlineExceeded`, after which there must be no further step.
    pub(super) async fn limit<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Status> {
        let Some(expiry) = &mut self.0 else {
            return Ok(step.await);
        };

        tokio::select! {
            // A stream that always has a response must end too.
            biased;
            () = expiry => Err(Status::deadline_exceeded("context deadline exceeded")),
            done = step => Ok(done),
        }
    }
}

/// A number and a unit, such as `500m`. Zero means no limit.
fn timeout(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit_ns: u64 = match unit {
        "H" => 3_600_000_000_000,
        "M" => 60_000_000_000,
        "S" => 1_000_000_000,
        "m" => 1_000_000,
        "u" => 1_000,
        "n" => 1,
        _ => return None,
    };

    let timeout_ns = unit_ns.checked_mul(count.parse().ok()?)?;
    (timeout_ns > 0).then(|| Duration::from_nanos(timeout_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_a_positive_number_with_a_unit() {
        for text in [
            "2H",
            "120M",
            "7200S",
            "7200000m",
            "7200000000u",
            "7200000000000n",
        ] {
            assert_eq!(timeout(text), Some(Duration::from_secs(7200)), "{text}");
        }
        for text in ["", "S", "5", "5s", "0S", "-1S", "1.5S", "99999999H"] {
            assert_eq!(timeout(text), None, "{text}");
        }
    }
}
