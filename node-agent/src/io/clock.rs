//! Notices steps of the wall clock, which timers do not.

#![allow(clippy::disallowed_methods)]

use std::time::Instant;

use futures::Stream;
use k8s_openapi::jiff::Timestamp;

use crate::limits::{CLOCK_CHECK_INTERVAL, CLOCK_STEP_MAX};

/// Yields after each step in either direction, and after a suspend.
pub(crate) fn steps() -> impl Stream<Item = ()> {
    async_stream::stream! {
        let mut previous = (Timestamp::now(), Instant::now());
        loop {
            tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;

            let now = Timestamp::now();
            let (wall, monotonic) = std::mem::replace(&mut previous, (now, Instant::now()));
            if now.duration_since(wall + monotonic.elapsed()).unsigned_abs() > CLOCK_STEP_MAX {
                yield;
            }
        }
    }
}
