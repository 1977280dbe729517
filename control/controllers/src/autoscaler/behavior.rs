//! Limits how fast an autoscaler changes the number of replicas.

use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec,
};
use k8s_openapi::jiff::Timestamp;

use super::report::{ConditionType, Report};

/// Time for which the highest recommendation counts before a workload shrinks.
const SCALE_DOWN_STABILIZATION_S: i32 = 300;
/// Longest window and period that the API accepts.
const REMEMBERED: Duration = Duration::from_secs(3600);

/// What an autoscaler has recommended and done lately.
#[derive(Debug, Default)]
pub(super) struct History {
    recommendations: Vec<Recommendation>,
    changes: Vec<Change>,
    /// The last change, until it is seen.
    attempt: Option<Change>,
}

#[derive(Debug)]
struct Recommendation {
    at: Timestamp,
    replicas: i32,
}

#[derive(Debug)]
struct Change {
    at: Timestamp,
    from: i32,
    to: i32,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Up,
    Down,
}

/// What keeps the count from following the metrics.
#[derive(Clone, Copy)]
enum Limit {
    ScaleUpRate,
    MaxReplicas,
    ScaleDownRate,
    MinReplicas,
}

impl Limit {
    fn reason(self) -> &'static str {
        match self {
            Self::ScaleUpRate => "ScaleUpLimit",
            Self::MaxReplicas => "TooManyReplicas",
            Self::ScaleDownRate => "ScaleDownLimit",
            Self::MinReplicas => "TooFewReplicas",
        }
    }

    fn message(self) -> &'static str {
        match self {
            Self::ScaleUpRate => {
                "the desired replica count is increasing faster than the maximum scale rate"
            }
            Self::MaxReplicas => "the desired replica count is more than the maximum replica count",
            Self::ScaleDownRate => {
                "the desired replica count is decreasing faster than the maximum scale rate"
            }
            Self::MinReplicas => "the desired replica count is less than the minimum replica count",
        }
    }
}

/// The smallest and the largest count that the policies allow now.
struct Allowed {
    least: i32,
    most: i32,
}

impl History {
    /// Applies the autoscaler's bounds and its rules for the speed of scaling.
    pub(super) fn limited(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        wanted: i32,
        report: &mut Report<'_>,
        now: Timestamp,
    ) -> i32 {
        let stable = self.stabilized(spec, current, wanted, now);
        let (reason, message) = match stable {
            _ if stable == wanted => ("ReadyForNewScale", "recommended size matches current size"),
            lower if lower < wanted => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            _ => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
        };
        report.set(ConditionType::AbleToScale, true, reason, message);

        let allowed = self.allowed(spec, current, now);
        let least = spec.min_replicas.unwrap_or(1);
        let (replicas, limit) = if stable > current && stable > allowed.most.min(spec.max_replicas)
        {
            if allowed.most < spec.max_replicas {
                (allowed.most, Some(Limit::ScaleUpRate))
            } else {
                (spec.max_replicas, Some(Limit::MaxReplicas))
            }
        } else if stable < current && stable < allowed.least.max(least) {
            if allowed.least > least {
                (allowed.least, Some(Limit::ScaleDownRate))
            } else {
                (least, Some(Limit::MinReplicas))
            }
        } else {
            (stable, None)
        };

        report.set(
            ConditionType::ScalingLimited,
            limit.is_some(),
            limit.map_or("DesiredWithinRange", Limit::reason),
            limit.map_or(
                "the desired count is within the acceptable range",
                Limit::message,
            ),
        );
        replicas
    }

    /// Ignores short peaks and dips: takes the recent recommendation that is closest to the current
    /// count.
    fn stabilized(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        wanted: i32,
        now: Timestamp,
    ) -> i32 {
        self.recommendations
            .retain(|past| past.at + REMEMBERED > now);

        let (up, down) = rules(spec);
        let window = |rules: Option<&HPAScalingRules>, default: i32| {
            let seconds = rules
                .and_then(|rules| rules.stabilization_window_seconds)
                .unwrap_or(default);
            let window = Duration::from_secs(seconds.unsigned_abs().into());
            self.recommendations
                .iter()
                .filter(move |past| past.at + window > now)
                .map(|past| past.replicas)
        };

        let lowest = window(up, 0).fold(wanted, i32::min);
        let highest = window(down, SCALE_DOWN_STABILIZATION_S).fold(wanted, i32::max);
        self.recommendations.push(Recommendation {
            at: now,
            replicas: wanted,
        });
        // Without `behavior`, upstream takes the highest recent recommendation, even one above the
        // current count.
        if spec.behavior.is_some() {
            current.max(lowest).min(highest)
        } else {
            highest
        }
    }

    pub(super) fn record_attempt(&mut self, from: i32, to: i32, now: Timestamp) {
        self.attempt = Some(Change { at: now, from, to });
    }

    /// Notes whether the last change has succeeded.
    pub(super) fn observe(&mut self, current: i32, now: Timestamp) {
        // What an earlier leader has recommended is unknown, so the first dip does not count at
        // once either.
        if self.recommendations.is_empty() {
            self.recommendations.push(Recommendation {
                at: now,
                replicas: current,
            });
        }

        self.changes.retain(|past| past.at + REMEMBERED > now);
        let attempt = self.attempt.take().filter(|change| change.to == current);
        self.changes.extend(attempt);
    }

    fn allowed(&self, spec: &HorizontalPodAutoscalerSpec, current: i32, now: Timestamp) -> Allowed {
        if spec.behavior.is_none() {
            // Upstream's limit for such autoscalers: a sync may double the count, or raise it to 4.
            return Allowed {
                least: 0,
                most: current.saturating_mul(2).max(4),
            };
        }

        let policy = |type_: &str, value: i32| HPAScalingPolicy {
            type_: type_.to_owned(),
            value,
            period_seconds: 15,
        };
        let (up, down) = rules(spec);
        let most = self.bounds(
            up,
            &[policy("Pods", 4), policy("Percent", 100)],
            Direction::Up,
            current,
            now,
        );
        let least = self.bounds(
            down,
            &[policy("Percent", 100)],
            Direction::Down,
            current,
            now,
        );
        Allowed {
            least: least.min(current),
            most: most.max(current),
        }
    }

    /// The count that the rules allow in one direction.
    fn bounds(
        &self,
        rules: Option<&HPAScalingRules>,
        defaults: &[HPAScalingPolicy],
        direction: Direction,
        current: i32,
        now: Timestamp,
    ) -> i32 {
        let takes_largest_change = match rules.and_then(|rules| rules.select_policy.as_deref()) {
            Some("Disabled") => return current,
            None | Some("Max") => true,
            Some(_) => false,
        };

        let policies = rules
            .and_then(|rules| rules.policies.as_deref())
            .filter(|policies| !policies.is_empty());
        let bounds = policies.unwrap_or(defaults).iter().map(|policy| {
            let period = Duration::from_secs(policy.period_seconds.unsigned_abs().into());
            let recent = self.changes.iter().filter(|past| past.at + period > now);
            // A policy limits the change over its whole period, so it starts from the count back
            // then.
            let before = recent.fold(current, |count, past| {
                count.saturating_sub(past.to - past.from)
            });
            bound(policy, direction, before)
        });

        // The largest change is the lowest count when scaling down.
        let bound = if takes_largest_change == (direction == Direction::Up) {
            bounds.max()
        } else {
            bounds.min()
        };
        bound.unwrap_or(current)
    }
}

/// The count that one policy allows at the end of a period that began with `before` replicas.
fn bound(policy: &HPAScalingPolicy, direction: Direction, before: i32) -> i32 {
    let scaled = |percent: i32| f64::from(before) * (1.0 + f64::from(percent) / 100.0);
    match (policy.type_.as_str(), direction) {
        ("Pods", Direction::Up) => before.saturating_add(policy.value),
        ("Pods", Direction::Down) => before.saturating_sub(policy.value),
        (_, Direction::Up) => scaled(policy.value).ceil() as i32,
        (_, Direction::Down) => scaled(-policy.value).floor() as i32,
    }
}

pub(super) fn rules(
    spec: &HorizontalPodAutoscalerSpec,
) -> (Option<&HPAScalingRules>, Option<&HPAScalingRules>) {
    let behavior = spec.behavior.as_ref();
    (
        behavior.and_then(|behavior| behavior.scale_up.as_ref()),
        behavior.and_then(|behavior| behavior.scale_down.as_ref()),
    )
}
