//! Metrics that have a value for each pod. Pods that are starting or have no value dampen the
//! scaling.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::measurement::Sample;
use kontiki_informers::object::Object;
use kontiki_rules::containers::long_running;
use kontiki_rules::keywords::{ConditionStatus, Keyword};

use super::metrics::{Workload, millis, rounded_up};
use crate::pods::{self, Phase};

/// Why the pods' samples give no average. The texts are those of Kubernetes.
#[derive(Debug, thiserror::Error)]
pub(super) enum PodsError {
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoSamples,
    #[error("the pods request nothing")]
    NothingRequested,
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    MissingRequest {
        resource: String,
        container: String,
        pod: String,
    },
    #[error("container {container} not found in Pod {pod}")]
    MissingContainer { container: String, pod: String },
}

/// A starting pod's CPU usage says little about its load.
const CPU_INITIALIZATION: Duration = Duration::from_secs(5 * 60);
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(super) enum Goal<'a> {
    /// A share of what the pods, or one container of each, request.
    Utilization {
        percent: i32,
        resource: &'a str,
        container: Option<&'a str>,
    },
    /// Thousandths for each pod.
    Average(i64),
}

/// Sums over some pods, in thousandths.
#[derive(Clone, Copy, Default)]
struct Sum {
    pods: i128,
    used: i128,
    requested: i128,
}

pub(super) struct PerPod<'a> {
    goal: Goal<'a>,
    /// Has at least one pod.
    ready: Sum,
    unready: Sum,
    missing: Sum,
}

impl<'a> PerPod<'a> {
    pub(super) fn new(
        workload: &Workload<'_>,
        goal: Goal<'a>,
        samples: &[Sample],
        is_cpu: bool,
    ) -> Result<Self, PodsError> {
        workload.require_pods()?;
        let samples: BTreeMap<&str, &Sample> = samples
            .iter()
            .map(|sample| (sample.pod.as_str(), sample))
            .collect();

        let mut all = Self {
            goal,
            ready: Sum::default(),
            unready: Sum::default(),
            missing: Sum::default(),
        };
        for pod in workload
            .pods
            .iter()
            .copied()
            .filter(|pod| pods::is_active(pod))
        {
            let (sum, used) = match samples.get(pod.name()) {
                _ if pods::phase(pod) == Phase::Pending => (&mut all.unready, 0),
                None => (&mut all.missing, 0),
                Some(sample) if is_cpu && is_starting(pod, sample, workload.now) => {
                    (&mut all.unready, 0)
                }
                Some(sample) => (&mut all.ready, sample.millis),
            };
            sum.pods += 1;
            sum.used += i128::from(used);
            if let Goal::Utilization {
                resource,
                container,
                ..
            } = goal
            {
                sum.requested += requested(pod, resource, container)?;
            }
        }

        if all.ready.pods == 0 {
            return Err(PodsError::NoSamples);
        }
        if matches!(goal, Goal::Utilization { .. }) && all.ready.requested <= 0 {
            return Err(PodsError::NothingRequested);
        }
        Ok(all)
    }

    /// Returns the average of the ready pods, in thousandths.
    pub(super) fn average(&self) -> i64 {
        i64::try_from(self.ready.used / self.ready.pods)
            .expect("an average is within the range of its values")
    }

    /// Percent of what the ready pods request, if that is the goal.
    pub(super) fn utilization(&self) -> Option<i32> {
        matches!(self.goal, Goal::Utilization { .. }).then(|| self.ready.percent() as i32)
    }

    /// Assumes of pods without metrics that they do not change the direction of scaling.
    pub(super) fn replicas(&self, workload: &Workload<'_>) -> i32 {
        let current = workload.scale.wanted;
        let first = self.ratio(self.ready);
        let counts_unready = self.unready.pods > 0 && first > 1.0;
        if !counts_unready && self.missing.pods == 0 {
            return workload.scaled(first, self.ready.pods as f64);
        }

        // Pods without a sample count as idle when scaling up, and as busy when scaling down.
        let used = match self.goal {
            _ if first >= 1.0 => 0,
            Goal::Utilization { percent, .. } => {
                self.missing
                    .requested
                    .saturating_mul(percent.max(100).into())
                    / 100
            }
            Goal::Average(target) => self.missing.pods * i128::from(target),
        };
        let all = self.ready.plus(Sum {
            used,
            ..self.missing
        });
        let all = if counts_unready {
            all.plus(self.unready)
        } else {
            all
        };

        let second = self.ratio(all);
        let replicas = rounded_up(second * all.pods as f64);
        // The assumed values may dampen the scaling, but must not turn it around.
        let is_reversed = (first < 1.0) != (second < 1.0) || (second < 1.0) != (replicas < current);
        if workload.is_tolerated(second) || is_reversed {
            current
        } else {
            replicas
        }
    }

    /// How much more than wanted the pods use.
    fn ratio(&self, sum: Sum) -> f64 {
        match self.goal {
            Goal::Utilization { percent, .. } => sum.percent() / f64::from(percent.max(1)),
            Goal::Average(target) => (sum.used / sum.pods) as f64 / target.max(1) as f64,
        }
    }
}

impl Sum {
    fn plus(self, other: Self) -> Self {
        Self {
            pods: self.pods + other.pods,
            used: self.used + other.used,
            requested: self.requested + other.requested,
        }
    }

    /// Rounded down, as upstream.
    fn percent(self) -> f64 {
        (self.used.saturating_mul(100) / self.requested.max(1)) as f64
    }
}

/// What a pod or one of its containers requests. Sidecars count, because their usage does.
fn requested(pod: &Pod, resource: &str, only: Option<&str>) -> Result<i128, PodsError> {
    let request = |resources: &Option<ResourceRequirements>| {
        Some(i128::from(millis(
            resources.as_ref()?.requests.as_ref()?.get(resource)?,
        )))
    };
    let Some(spec) = &pod.spec else { return Ok(0) };
    if only.is_none()
        && let Some(whole) = request(&spec.resources)
    {
        return Ok(whole);
    }

    let counted = long_running(pod).filter(|it| only.is_none_or(|only| only == it.name));

    let mut total = None;
    for container in counted {
        let missing = || PodsError::MissingRequest {
            resource: resource.to_owned(),
            container: container.name.clone(),
            pod: pod.name().to_owned(),
        };
        total = Some(total.unwrap_or(0) + request(&container.resources).ok_or_else(missing)?);
    }
    total.ok_or_else(|| PodsError::MissingContainer {
        container: only.unwrap_or_default().to_owned(),
        pod: pod.name().to_owned(),
    })
}

/// Whether a pod's CPU usage may come from its start.
fn is_starting(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let started = pod
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref());
    let (Some(condition), Some(started)) = (pods::condition(pod, "Ready"), started) else {
        return true;
    };
    let Some(changed) = &condition.last_transition_time else {
        return true;
    };

    let is_unready = ConditionStatus::False.is(&condition.status);
    let is_within = |period: Duration, at: Timestamp| {
        started
            .0
            .checked_add(period)
            .ok()
            .is_none_or(|end| end > at)
    };
    if is_within(CPU_INITIALIZATION, now) {
        // A sample whose window began before the pod was ready includes its start.
        is_unready || sample.since.is_none_or(|since| since < changed.0)
    } else {
        // Unready since about its start: it has never been ready. A pod that became unready later
        // counts.
        is_unready && is_within(INITIAL_READINESS_DELAY, changed.0)
    }
}
