//! The part of `tokio::time` that the store uses: simulated in a simulation, and tokio's in other
//! tests.

use std::ops::{Add, Sub};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::future::Either;
use pin_project_lite::pin_project;

use super::executor::{self, Timer, current, is_running, now};

static EPOCH: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(std::time::Instant);

impl Instant {
    pub(crate) fn now() -> Self {
        Self(if is_running() {
            *EPOCH + current().clock()
        } else {
            std::time::Instant::now()
        })
    }

    pub(crate) fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    pub(crate) fn duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    pub(crate) fn saturating_duration_since(&self, earlier: Self) -> Duration {
        *self - earlier
    }

    pub(crate) fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    pub(crate) fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// Every machine's calendar is wrong, and changes its mind all the time.
pub(crate) fn unix_seconds() -> u64 {
    1_800_000_000 + executor::below(1000)
}

pub(crate) type Sleep = Either<tokio::time::Sleep, Alarm>;

/// Waits for a time on the clock of its process.
pub struct Alarm {
    deadline: Instant,
    timer: Option<(Timer, Waker)>,
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let left = self.deadline - Instant::now();
        if left.is_zero() {
            return Poll::Ready(());
        }

        let time = now() + left;
        let waker = context.waker();
        let is_set = self
            .timer
            .as_ref()
            .is_some_and(|((set, _), woken)| *set == time && woken.will_wake(waker));
        if !is_set {
            let timer = executor::wake_at(time, waker.clone());
            if let Some((earlier, _)) = self.timer.replace((timer, waker.clone())) {
                executor::cancel(earlier);
            }
        }
        Poll::Pending
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some((timer, _)) = self.timer {
            executor::cancel(timer);
        }
    }
}

pub(crate) fn sleep_until(deadline: Instant) -> Sleep {
    if is_running() {
        Either::Right(Alarm {
            deadline,
            timer: None,
        })
    } else {
        Either::Left(tokio::time::sleep_until(deadline.0.into()))
    }
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    const FOREVER: Duration = Duration::from_secs(1 << 30);
    sleep_until(Instant::now() + duration.min(FOREVER))
}

/// Waits for a time of the simulation, whatever happens to the clock of the process.
pub(super) async fn reach(time: Duration) {
    while now() < time {
        sleep(time - now()).await;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed;

pin_project! {
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        sleep: Sleep,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(context) {
            return Poll::Ready(Ok(output));
        }
        ready!(this.sleep.poll(context));
        Poll::Ready(Err(Elapsed))
    }
}

pub(crate) fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout {
        future,
        sleep: sleep(duration),
    }
}

pub(crate) fn timeout_at<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
    Timeout {
        future,
        sleep: sleep_until(deadline),
    }
}
