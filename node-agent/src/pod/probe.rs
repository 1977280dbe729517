//! When probes begin, and how success and failure thresholds apply to their results.

use std::time::Duration;

use k8s_openapi::api::core::v1::Probe;
use k8s_openapi::jiff::Timestamp;

/// What is left of `initialDelaySeconds`, which counts from the container's start.
pub(crate) fn initial_delay(probe: &Probe, started_at: Timestamp, now: Timestamp) -> Duration {
    let delay =
        Duration::from_secs(u64::try_from(probe.initial_delay_seconds.unwrap_or(0)).unwrap_or(0));
    delay.saturating_sub(Duration::try_from(now.duration_since(started_at)).unwrap_or_default())
}

/// What the results of a pod's probes are counted by, for metrics.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ProbeSeries {
    pub container: String,
    pub probe_type: &'static str,
    pub result: &'static str,
}

/// Counts consecutive equal results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Counter {
    success_threshold: i32,
    failure_threshold: i32,
    last: Option<bool>,
    consecutive: i32,
}

impl Counter {
    pub(crate) fn new(probe: &Probe) -> Self {
        let at_least_one =
            |threshold: Option<i32>, default: i32| threshold.unwrap_or(default).max(1);
        Self {
            success_threshold: at_least_one(probe.success_threshold, 1),
            failure_threshold: at_least_one(probe.failure_threshold, 3),
            last: None,
            consecutive: 0,
        }
    }

    /// Adds a result, and returns it as the verdict if its threshold is reached.
    pub(crate) fn add(&mut self, is_success: bool) -> Option<bool> {
        self.consecutive = if self.last == Some(is_success) {
            self.consecutive.saturating_add(1)
        } else {
            1
        };
        self.last = Some(is_success);

        let threshold = if is_success {
            self.success_threshold
        } else {
            self.failure_threshold
        };
        (self.consecutive >= threshold).then_some(is_success)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_initial_delay_counts_from_the_containers_start() {
        let probe = Probe {
            initial_delay_seconds: Some(60),
            ..Probe::default()
        };
        let at = |second| Timestamp::from_second(second).unwrap();
        let left_s =
            [90, 100, 145, 500].map(|now| initial_delay(&probe, at(100), at(now)).as_secs());
        assert_eq!(left_s, [60, 60, 15, 0]);
    }

    #[test]
    fn thresholds_apply_to_consecutive_results() {
        let mut counter = Counter::new(&Probe {
            success_threshold: Some(2),
            failure_threshold: Some(3),
            ..Probe::default()
        });
        let results = [true, true, false, false, true, false, false, false, true];
        let verdicts: Vec<_> = results
            .into_iter()
            .map(|result| counter.add(result))
            .collect();

        assert_eq!(
            verdicts,
            [
                None,
                Some(true),
                None,
                None,
                None,
                None,
                None,
                Some(false),
                None
            ]
        );
    }
}
