//! A clock for tests, which advances only when every task waits.
//!
//! tokio has such a clock behind `test-util`. That feature would either be part of the program, or
//! make the tests compile tokio and all that uses it a second time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;

thread_local! {
    static CLOCK: RefCell<Option<Paused>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct Paused {
    now: Duration,
    timers: BTreeMap<Duration, Vec<oneshot::Sender<()>>>,
}

/// Runs a test on the paused clock.
pub(crate) fn run(test: impl Future<Output = ()> + Send + 'static) {
    CLOCK.set(Some(Paused::default()));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_park(advance)
        .build()
        .unwrap();

    // As a task, because the runtime also parks while the future of `block_on` is ready to run.
    let outcome = runtime.block_on(runtime.spawn(test));
    drop(runtime);
    CLOCK.take();
    outcome.unwrap();
}

/// Returns the paused time, or `None` outside of [`run`].
pub(super) fn now() -> Option<Duration> {
    CLOCK.with_borrow(|clock| Some(clock.as_ref()?.now))
}

pub(crate) async fn sleep(length: Duration) {
    let (timer, fired) = oneshot::channel();
    CLOCK.with_borrow_mut(|clock| {
        let clock = clock.as_mut().expect("the clock is paused");
        let due = clock.now.saturating_add(length);
        clock.timers.entry(due).or_default().push(timer);
    });
    fired.await.unwrap();
}

/// Returns `None` if `future` does not complete in time.
pub(crate) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = sleep(limit) => None,
    }
}

/// Jumps to the next timer that a task still waits for.
fn advance() {
    CLOCK.with_borrow_mut(|clock| {
        let clock = clock.as_mut().expect("the clock is paused");
        while let Some((due, timers)) = clock.timers.pop_first() {
            let fired = timers.into_iter().filter_map(|timer| timer.send(()).ok());
            if fired.count() > 0 {
                clock.now = due;
                return;
            }
        }
    });
}
