//! Which versions clients had seen by when.
//!
//! Once any client has seen a version, every later request takes effect after it.

use std::time::Duration;

use super::timeline::Timeline;
use crate::kubernetes::{History, Outcome, ResourceVersion, Response};

/// Each time that a client saw a higher version than all before. Both times and versions ascend.
pub(super) struct RealTime(Vec<(Duration, ResourceVersion)>);

impl RealTime {
    pub(super) fn new(history: &History, timeline: &Timeline<'_>) -> Self {
        let mut sightings = Vec::new();
        for operation in &history.operations {
            let version = match &operation.outcome {
                Outcome::Done(Response::Deleted(uid)) => {
                    let removal = timeline.removals(uid).first();
                    removal.map(|&index| timeline.changes[index].version())
                }
                outcome => outcome.version(),
            };
            sightings.extend(version.map(|version| (operation.completed, version)));
        }

        for (at, delivery) in history.watches.iter().flat_map(|watch| &watch.deliveries) {
            sightings.extend(delivery.version().map(|version| (*at, version)));
        }

        sightings.sort_unstable();
        sightings.dedup_by(|later, kept| later.1 <= kept.1);
        Self(sightings)
    }

    /// The highest version that any client saw before this time.
    pub(super) fn seen_before(&self, time: Duration) -> ResourceVersion {
        let earlier = &self.0[..self.0.partition_point(|(at, _)| *at < time)];
        earlier.last().map_or(ResourceVersion(0), |seen| seen.1)
    }
}
