//! The simulated time of this thread.
//!
//! The event loops set their timer anew after each input. Here, it fires at once or never. For the
//! latter, the world sends an input without effect when the time has come.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::clock::Clock;
use tokio::time::Instant;

thread_local! {
    static NOW: Cell<Timestamp> = const { Cell::new(Timestamp::UNIX_EPOCH) };
    static TIMERS: RefCell<Vec<Timestamp>> = const { RefCell::new(Vec::new()) };
}

/// An instant before the start of every runtime.
static PAST: LazyLock<Instant> = LazyLock::new(|| Instant::now() - Duration::from_secs(1));

pub(super) fn now() -> Timestamp {
    NOW.get()
}

pub(super) fn set(now: Timestamp) {
    NOW.set(now);
}

/// The timers that have been set since the last call.
pub(super) fn take_timers() -> Vec<Timestamp> {
    TIMERS.take()
}

/// Call it before the runtime is built.
pub(super) fn for_leader() -> Clock {
    LazyLock::force(&PAST);
    Clock::simulated(now, |at| {
        if at < now() {
            return *PAST;
        }
        // As late as a real timer.
        TIMERS.with_borrow_mut(|timers| timers.push(at + Duration::from_millis(1)));
        Instant::now() + Duration::from_secs(86_400)
    })
}
