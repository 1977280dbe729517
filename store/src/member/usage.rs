//! Surveys the size of the state in the background, for `kontiki status` and the metrics.

use std::sync::Arc;

use parking_lot::Mutex;

use super::replica::Replica;
use crate::consensus::transfer::room_for;
use crate::io::clock::{Clock, Stopwatch, SystemClock};
use crate::io::disk::disk;
use crate::io::offload::blocking;
use crate::limits::{USAGE_IDLE_FACTOR, USAGE_INTERVAL};
use crate::maintenance::usage::{Growth, Usage};

pub(super) struct UsageSurvey {
    replica: Arc<Replica>,
    latest: Mutex<Usage>,
}

impl UsageSurvey {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            latest: Mutex::default(),
        }
    }

    pub(super) fn latest(&self) -> Usage {
        let mut usage = self.latest.lock().clone();
        // The pages that show it ask for no user.
        if self.replica.reader.auth_enabled() {
            usage.prefixes.clear();
        }

        // These two are cheap, so they are never stale.
        usage.snapshot_needs_bytes = room_for(self.replica.storage.checkpoint_bytes());
        usage.disk_free_bytes = disk().free_bytes(&self.replica.config.data_dir.join("member"));
        usage
    }

    pub(super) async fn run(&self) {
        let clock = SystemClock::default();
        let mut growth = Growth::default();
        growth.note(clock.now(), self.replica.reader.size().total);

        let mut walked_size = 0;
        let mut next_walk = clock.now();
        while self.replica.pause(USAGE_INTERVAL).await {
            let reader = self.replica.reader.clone();
            let size = reader.size().total;
            self.latest.lock().growth_bytes = growth.note(clock.now(), size);
            if size == walked_size || clock.now() < next_walk {
                continue;
            }

            let walk = Stopwatch::start();
            let prefixes = blocking(move || reader.largest_prefixes()).await;
            self.latest.lock().prefixes = prefixes;
            walked_size = size;
            next_walk = clock.now() + walk.elapsed() * USAGE_IDLE_FACTOR;
        }
    }
}
