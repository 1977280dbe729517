//! Computes how many replicas a workload needs, from the usage of its pods.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec, MetricTarget};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::quantity::Quantity;
use serde_json::{Value, json};

use super::Workload;
use crate::controllers::cluster::{Cluster, PodUsage};
use crate::controllers::pods;
use crate::informers::object::Object;

/// Deviations from the target that cause no scaling.
const TOLERANCE: f64 = 0.1;
/// A starting pod's CPU usage says little about its load.
const CPU_INITIALIZATION: Duration = Duration::from_secs(5 * 60);
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Wanted {
    /// Replicas and the metric that asks for them, or reason and message of a failure.
    pub result: Result<(i32, String), (&'static str, String)>,
    /// For `status.currentMetrics`.
    pub seen: Vec<Value>,
}

/// The largest count that any metric asks for. Without all metrics, the workload only grows.
pub(super) fn replicas(
    cluster: &Cluster,
    autoscaler: &HorizontalPodAutoscaler,
    workload: &Workload,
    now: Timestamp,
) -> Wanted {
    let (mut seen, mut failure) = (Vec::new(), None);
    let mut best: Option<(i32, String)> = None;
    for metric in autoscaler.spec.metrics.iter().flatten() {
        match Measured::of(metric).and_then(|measured| measured.replicas(cluster, autoscaler, workload, now)) {
            Ok((replicas, name, status)) => {
                seen.push(status);
                if best.as_ref().is_none_or(|(most, _)| replicas > *most) {
                    best = Some((replicas, name));
                }
            }
            Err(why) => drop(failure.get_or_insert(why)),
        }
    }
    let result = match (best, failure) {
        (Some((replicas, _)), Some(why)) if replicas < workload.wanted => Err(why),
        (Some(best), _) => Ok(best),
        (None, Some(why)) => Err(why),
        (None, None) => Err(("InvalidMetrics", "no metrics are specified".to_owned())),
    };
    Wanted { result, seen }
}

/// A metric of the pods' own resources.
struct Measured<'a> {
    resource: &'a str,
    container: Option<&'a str>,
    target: Goal,
}

enum Goal {
    /// Percent of what the pods request.
    Utilization(i32),
    /// Thousandths for each pod.
    Average(i64),
}

type Outcome<T> = Result<T, (&'static str, String)>;

/// What a pod uses and requests, in thousandths.
#[derive(Clone, Copy)]
struct Sample {
    used: i64,
    requested: i64,
}

impl<'a> Measured<'a> {
    fn of(metric: &'a MetricSpec) -> Outcome<Self> {
        let goal = |target: &MetricTarget| match (target.average_utilization, &target.average_value) {
            (Some(percent), _) => Goal::Utilization(percent),
            (None, average) => Goal::Average(average.as_ref().map_or(0, millis)),
        };
        if let Some(source) = &metric.resource {
            return Ok(Self { resource: &source.name, container: None, target: goal(&source.target) });
        }
        if let Some(source) = &metric.container_resource {
            let container = Some(source.container.as_str());
            return Ok(Self { resource: &source.name, container, target: goal(&source.target) });
        }
        let (reason, api) = match metric.type_.as_str() {
            "External" => ("FailedGetExternalMetric", "external.metrics.k8s.io"),
            "Object" => ("FailedGetObjectMetric", "custom.metrics.k8s.io"),
            _ => ("FailedGetPodsMetric", "custom.metrics.k8s.io"),
        };
        Err((reason, format!("metrics of type {} are not supported yet: nothing asks {api}", metric.type_)))
    }

    fn failure(&self, why: &str) -> (&'static str, String) {
        let reason =
            if self.container.is_some() { "FailedGetContainerResourceMetric" } else { "FailedGetResourceMetric" };
        (reason, format!("failed to get {} utilization: {why}", self.resource))
    }

    /// Replicas, the metric's name, and its current value.
    fn replicas(
        &self,
        cluster: &Cluster,
        autoscaler: &HorizontalPodAutoscaler,
        workload: &Workload,
        now: Timestamp,
    ) -> Outcome<(i32, String, Value)> {
        let selected = |pod: &&Arc<Pod>| {
            let selector = workload.selector.as_ref();
            selector.is_some_and(|selector| selector.matches(|key| pod.label(key)))
                && !pod.is_terminating()
                && pods::phase(pod) != "Failed"
        };
        let (mut ready, mut unready, mut missing) = (Vec::new(), Vec::new(), Vec::new());
        for pod in cluster.pods.in_namespace(autoscaler.namespace()).filter(selected) {
            let requested = self.requested(pod)?;
            let usage = cluster.usage.get(&pod.key());
            let used = usage.and_then(|usage| usage.of(self.resource, self.container));
            match (usage, used) {
                _ if pods::phase(pod) == "Pending" => unready.push(Sample { used: 0, requested }),
                (Some(usage), Some(used)) if self.resource == "cpu" && is_starting(pod, usage, now) => {
                    unready.push(Sample { used, requested });
                }
                (Some(_), Some(used)) => ready.push(Sample { used, requested }),
                _ => missing.push(Sample { used: 0, requested }),
            }
        }
        if ready.is_empty() {
            return Err(self.failure("did not receive metrics for targeted pods (pods might be unready)"));
        }
        let replicas = self.proposal(autoscaler, workload.wanted, &ready, &unready, &missing);
        let used: i64 = ready.iter().map(|sample| sample.used).sum();
        let average = used / i64::try_from(ready.len()).unwrap_or(1);
        let average = if self.resource == "cpu" { format!("{average}m") } else { (average / 1000).to_string() };
        let mut current = json!({"averageValue": average});
        let name = match self.target {
            Goal::Utilization(_) => {
                current["averageUtilization"] = json!(utilization(&ready) as i64);
                "resource utilization (percentage of request)"
            }
            Goal::Average(_) => "resource",
        };
        let mut status = json!({"name": self.resource, "current": current});
        let status = match self.container {
            Some(container) => {
                status["container"] = container.into();
                json!({"type": "ContainerResource", "containerResource": status})
            }
            None => json!({"type": "Resource", "resource": status}),
        };
        Ok((replicas, format!("{} {name}", self.resource), status))
    }

    /// What the containers request in total. Only needed for a utilization.
    fn requested(&self, pod: &Pod) -> Outcome<i64> {
        if matches!(self.target, Goal::Average(_)) {
            return Ok(0);
        }
        let spec = pod.spec.as_ref();
        let containers = spec.into_iter().flat_map(|spec| &spec.containers);
        let mut total = 0;
        for container in containers.filter(|container| self.container.is_none_or(|only| only == container.name)) {
            let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
            let Some(request) = requests.and_then(|requests| requests.get(self.resource)) else {
                let why = format!(
                    "missing request for {} in container {} of Pod {}",
                    self.resource,
                    container.name,
                    pod.name()
                );
                return Err(self.failure(&why));
            };
            total += millis(request);
        }
        Ok(total)
    }

    /// How much more than wanted the pods use.
    fn ratio(&self, samples: &[Sample]) -> f64 {
        match self.target {
            Goal::Utilization(percent) => utilization(samples) / f64::from(percent.max(1)),
            Goal::Average(target) => {
                let used: i64 = samples.iter().map(|sample| sample.used).sum();
                used as f64 / samples.len() as f64 / target.max(1) as f64
            }
        }
    }

    /// Assumes of pods without metrics that they do not change the direction of scaling.
    fn proposal(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        current: i32,
        ready: &[Sample],
        unready: &[Sample],
        missing: &[Sample],
    ) -> i32 {
        let is_tolerated = |ratio: f64| {
            let behavior = autoscaler.spec.behavior.as_ref();
            let rules = behavior.and_then(|b| if ratio > 1.0 { b.scale_up.as_ref() } else { b.scale_down.as_ref() });
            let tolerance = rules.and_then(|rules| rules.tolerance.as_ref());
            (ratio - 1.0).abs() <= tolerance.map_or(TOLERANCE, |tolerance| millis(tolerance) as f64 / 1000.0)
        };
        let first = self.ratio(ready);
        let counts_unready = !unready.is_empty() && first > 1.0;
        if !counts_unready && missing.is_empty() {
            return if is_tolerated(first) { current } else { rounded_up(first * ready.len() as f64) };
        }
        let mut all = ready.to_vec();
        all.extend(missing.iter().map(|sample| {
            let used = match self.target {
                _ if first >= 1.0 => 0,
                Goal::Utilization(percent) => sample.requested * i64::from(percent.max(100)) / 100,
                Goal::Average(target) => target,
            };
            Sample { used, ..*sample }
        }));
        if counts_unready {
            all.extend(unready.iter().map(|sample| Sample { used: 0, ..*sample }));
        }
        let second = self.ratio(&all);
        let replicas = rounded_up(second * all.len() as f64);
        let is_reversed = (first < 1.0) != (second < 1.0) || (second < 1.0) != (replicas < current);
        if is_tolerated(second) || is_reversed { current } else { replicas }
    }
}

/// Percent of the requests.
fn utilization(samples: &[Sample]) -> f64 {
    let sum = |part: fn(&Sample) -> i64| samples.iter().map(part).sum::<i64>() as f64;
    100.0 * sum(|sample| sample.used) / sum(|sample| sample.requested).max(1.0)
}

fn rounded_up(replicas: f64) -> i32 {
    replicas.ceil() as i32
}

fn millis(quantity: &ApiQuantity) -> i64 {
    Quantity::parse(&quantity.0).map_or(0, Quantity::millis)
}

/// Whether a pod's CPU usage may come from its start.
fn is_starting(pod: &Pod, usage: &PodUsage, now: Timestamp) -> bool {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let (Some(condition), Some(started)) = (pods::condition(pod, "Ready"), started) else { return true };
    let Some(changed) = &condition.last_transition_time else { return true };
    let is_unready = condition.status == "False";
    if started.0 + CPU_INITIALIZATION > now {
        is_unready || usage.at < changed.0 + usage.window
    } else {
        is_unready && started.0 + INITIAL_READINESS_DELAY > changed.0
    }
}
