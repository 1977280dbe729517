//! Limits how fast an autoscaler changes the number of replicas.

use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};
use k8s_openapi::jiff::Timestamp;

/// Time for which the highest recommendation counts before a workload shrinks.
const SCALE_DOWN_STABILIZATION_S: i32 = 300;
/// Longest window and period that the API accepts.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// What an autoscaler has recommended and done lately.
#[derive(Debug, Default)]
pub(super) struct History {
    recommendations: Vec<(Timestamp, i32)>,
    /// Added replicas, negative for removed ones.
    changes: Vec<(Timestamp, i32)>,
    /// The last change, from and to, until it is seen.
    attempt: Option<(Timestamp, i32, i32)>,
}

/// The smallest and the largest count that the policies allow now.
pub(super) struct Allowed {
    pub least: i32,
    pub most: i32,
}

impl History {
    /// Ignores short peaks and dips: takes the recent recommendation that is closest to the current count.
    pub(super) fn stabilized(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        wanted: i32,
        now: Timestamp,
    ) -> i32 {
        self.recommendations.retain(|(at, _)| *at + REMEMBERED > now);
        let (up, down) = rules(spec);
        let window = |rules: Option<&HPAScalingRules>, default: i32| {
            let seconds = rules.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(default);
            let window = Duration::from_secs(seconds.unsigned_abs().into());
            self.recommendations.iter().filter(move |(at, _)| *at + window > now).map(|(_, replicas)| *replicas)
        };
        let lowest = window(up, 0).fold(wanted, i32::min);
        let highest = window(down, SCALE_DOWN_STABILIZATION_S).fold(wanted, i32::max);
        self.recommendations.push((now, wanted));
        current.max(lowest).min(highest)
    }

    pub(super) fn record_attempt(&mut self, from: i32, to: i32, now: Timestamp) {
        self.attempt = Some((now, from, to));
    }

    /// Notes whether the last change has succeeded.
    pub(super) fn observe(&mut self, current: i32, now: Timestamp) {
        self.changes.retain(|(at, _)| *at + REMEMBERED > now);
        let attempt = self.attempt.take().filter(|(_, _, to)| *to == current);
        self.changes.extend(attempt.map(|(at, from, to)| (at, to - from)));
    }

    pub(super) fn allowed(&self, spec: &HorizontalPodAutoscalerSpec, current: i32, now: Timestamp) -> Allowed {
        let policy = |type_: &str, value: i32| HPAScalingPolicy { type_: type_.to_owned(), value, period_seconds: 15 };
        let (up, down) = rules(spec);
        let most = self.bounds(up, &[policy("Pods", 4), policy("Percent", 100)], 1, current, now);
        let least = self.bounds(down, &[policy("Percent", 100)], -1, current, now);
        Allowed { least: least.min(current), most: most.max(current) }
    }

    /// The count that the rules allow in one direction.
    fn bounds(
        &self,
        rules: Option<&HPAScalingRules>,
        defaults: &[HPAScalingPolicy],
        direction: i32,
        current: i32,
        now: Timestamp,
    ) -> i32 {
        let select = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
        if select == "Disabled" {
            return current;
        }
        let policies = rules.and_then(|rules| rules.policies.as_deref()).filter(|policies| !policies.is_empty());
        let bounds = policies.unwrap_or(defaults).iter().map(|policy| {
            let period = Duration::from_secs(policy.period_seconds.unsigned_abs().into());
            let recent: i32 = self.changes.iter().filter(|(at, _)| *at + period > now).map(|(_, change)| change).sum();
            let before = current - recent;
            match policy.type_.as_str() {
                "Pods" => before + direction * policy.value,
                _ => {
                    let exact = f64::from(before) * (1.0 + f64::from(direction * policy.value) / 100.0);
                    (if direction > 0 { exact.ceil() } else { exact.floor() }) as i32
                }
            }
        });
        // The largest change is the lowest count when scaling down.
        let bound = if (select == "Max") == (direction > 0) { bounds.max() } else { bounds.min() };
        bound.unwrap_or(current)
    }
}

fn rules(spec: &HorizontalPodAutoscalerSpec) -> (Option<&HPAScalingRules>, Option<&HPAScalingRules>) {
    let behavior = spec.behavior.as_ref();
    (
        behavior.and_then(|behavior| behavior.scale_up.as_ref()),
        behavior.and_then(|behavior| behavior.scale_down.as_ref()),
    )
}
