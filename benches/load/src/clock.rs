//! The clock that paces the clients of a run and times their operations.
//!
//! Tests pass a paused clock. They cannot pause tokio's clock: the feature `test-util` would either
//! be part of the program, or make the tests compile tokio and all that uses it a second time.

use std::time::Instant;

pub(crate) trait Clock: Clone + Send + Sync + 'static {
    fn now(&self) -> Instant;

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send;
}

#[derive(Clone, Copy)]
pub(crate) struct RealClock;

impl Clock for RealClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    async fn sleep_until(&self, deadline: Instant) {
        tokio::time::sleep_until(deadline.into()).await;
    }
}
