//! Waits for a condition in a test, instead of sleeping for a guessed time, and finds ports without
//! a race. Only a dev-dependency.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Generous, for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls until `holds` returns true.
///
/// # Panics
/// After a minute, with `what` as the condition, even if `holds` itself hangs.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !holds().await {
            sleep(POLL_INTERVAL).await;
        }
    };
    in_time(what, polling).await;
}

/// Works like [`eventually`], for a condition that awaits nothing.
pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    // Not a call of `eventually`: the compiler cannot prove that the future of an async closure is
    // `Send`.
    let polling = async {
        while !holds() {
            sleep(POLL_INTERVAL).await;
        }
    };
    in_time(what, polling).await;
}

async fn in_time(what: &str, polling: impl Future<Output = ()>) {
    assert!(
        timeout(TIMEOUT, polling).await.is_ok(),
        "timed out waiting until {what}"
    );
}

/// A port that no other test gets while this process lives.
///
/// # Panics
/// If none is left.
pub fn free_port() -> u16 {
    kontiki_connections::ports::reserve().expect("a port is free")
}
