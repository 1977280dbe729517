//! Decides when a round of probes starts.
//!
//! An idle member spends its CPU time on waking up, with cold caches. So a round starts with a
//! heartbeat, for which leader and followers are awake anyway.

use std::time::Duration;

use tokio::sync::Notify;

use crate::io::time::{Instant, sleep_until};
use crate::limits::{PEER_PROBE_EARLY, PEER_PROBE_INTERVAL, PEER_PROBE_LATE};

pub(super) struct Rounds {
    started: Instant,
    /// How much longer than the interval the next round waits for a heartbeat.
    patience: Duration,
}

impl Rounds {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            patience: Duration::ZERO,
        }
    }

    /// Waits until the next round is due. Cancel-safe.
    pub(super) async fn next(&mut self, beat: &Notify) {
        let earliest = self.started + PEER_PROBE_INTERVAL - PEER_PROBE_EARLY;
        let timely_beat = async {
            loop {
                beat.notified().await;
                if Instant::now() >= earliest {
                    return;
                }
            }
        };

        // Without heartbeats, rounds keep their interval exactly.
        self.patience = tokio::select! {
            biased;
            () = timely_beat => PEER_PROBE_LATE,
            () = sleep_until(self.started + PEER_PROBE_INTERVAL + self.patience) => Duration::ZERO,
        };
        self.started = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::IDLE_HEARTBEAT;

    #[test]
    fn every_second_heartbeat_of_an_idle_leader_is_timely() {
        let timely = PEER_PROBE_INTERVAL - PEER_PROBE_EARLY..PEER_PROBE_INTERVAL;

        assert!(timely.contains(&(2 * IDLE_HEARTBEAT)));
    }
}
