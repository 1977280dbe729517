//! Computes how many replicas a workload needs, from the samples of its metrics.

use std::fmt::Display;

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscalerSpec, MetricIdentifier, MetricSpec, MetricTarget,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::measurement::{Sample, Scale};
use kontiki_kinds::catalog::label_selector;
use kontiki_rules::quantity::{Format, Quantity};
use serde_json::{Value, json};

use super::per_pod::{Goal, PerPod, PodsError};
use crate::pods;

/// Deviations from the target that cause no scaling.
const TOLERANCE: f64 = 0.1;

/// The scaled workload.
pub(super) struct Workload<'a> {
    pub spec: &'a HorizontalPodAutoscalerSpec,
    pub scale: &'a Scale,
    pub pods: Vec<&'a Pod>,
    pub now: Timestamp,
}

/// What one metric asks for.
pub(super) struct Proposal {
    pub replicas: i32,
    /// The metric, for messages.
    pub name: String,
    /// The metric's entry in `status.currentMetrics`.
    pub status: Value,
}

impl Workload<'_> {
    /// # Errors
    /// Why the metric cannot be used.
    pub(super) fn proposal(
        &self,
        metric: &MetricSpec,
        samples: Result<&[Sample], &str>,
    ) -> Result<Proposal, String> {
        let (field, mut proposal) = if let Some(source) = &metric.resource {
            (
                "resource",
                self.of_resource(&source.name, None, &source.target, samples)?,
            )
        } else if let Some(source) = &metric.container_resource {
            (
                "containerResource",
                self.of_resource(
                    &source.name,
                    Some(&source.container),
                    &source.target,
                    samples,
                )?,
            )
        } else if let Some(source) = &metric.pods {
            (
                "pods",
                self.of_pods(&source.metric, &source.target, samples)?,
            )
        } else if let Some(source) = &metric.object {
            let object = &source.described_object;
            let name = format!("{} metric {}", object.kind, source.metric.name);
            // Upstream goes by the type here, and by the fields for all other metrics.
            let is_average = source.target.type_ == "AverageValue";
            let mut proposal =
                self.of_total(name, &source.metric, (&source.target, is_average), samples)?;
            proposal.status["describedObject"] = json!(object);
            ("object", proposal)
        } else if let Some(source) = &metric.external {
            let selector = label_selector::syntax(&json!(source.metric.selector));
            let name = format!("external metric {}({selector})", source.metric.name);
            let is_average = source.target.average_value.is_some();
            (
                "external",
                self.of_total(name, &source.metric, (&source.target, is_average), samples)?,
            )
        } else {
            return Err(format!("unknown metric source type {:?}", metric.type_));
        };

        proposal.status = json!({"type": metric.type_, field: proposal.status});
        Ok(proposal)
    }

    fn of_resource(
        &self,
        resource: &str,
        container: Option<&str>,
        target: &MetricTarget,
        samples: Result<&[Sample], &str>,
    ) -> Result<Proposal, String> {
        let (goal, what, name) = match (&target.average_value, target.average_utilization) {
            (Some(average), _) => (
                Goal::Average(millis(average)),
                "usage",
                format!("{resource} resource"),
            ),
            (None, percent) => {
                let goal = Goal::Utilization {
                    percent: percent.unwrap_or_default(),
                    resource,
                    container,
                };
                let of = if container.is_some() {
                    "container resource"
                } else {
                    "resource"
                };
                (
                    goal,
                    "utilization",
                    format!("{resource} {of} utilization (percentage of request)"),
                )
            }
        };

        let failed = |why: &dyn Display| format!("failed to get {resource} {what}: {why}");
        let samples = samples.map_err(|why| {
            failed(&format!(
                "unable to get metrics for resource {resource}: {why}"
            ))
        })?;
        let per_pod =
            PerPod::new(self, goal, samples, resource == "cpu").map_err(|error| failed(&error))?;

        let format = if resource == "memory" {
            Format::BinarySi
        } else {
            Format::DecimalSi
        };
        let mut status = json!({"name": resource, "current": {"averageValue": format_millis(per_pod.average(), format)}});
        if let Some(percent) = per_pod.utilization() {
            status["current"]["averageUtilization"] = percent.into();
        }
        if let Some(container) = container {
            status["container"] = container.into();
        }

        Ok(Proposal {
            replicas: per_pod.replicas(self),
            name,
            status,
        })
    }

    fn of_pods(
        &self,
        metric: &MetricIdentifier,
        target: &MetricTarget,
        samples: Result<&[Sample], &str>,
    ) -> Result<Proposal, String> {
        let samples =
            samples.map_err(|why| format!("unable to get metric {}: {why}", metric.name))?;
        let goal = Goal::Average(target.average_value.as_ref().map_or(0, millis));
        let per_pod = PerPod::new(self, goal, samples, false).map_err(|error| error.to_string())?;
        let status = json!({"metric": metric, "current": {"averageValue": format_millis(per_pod.average(), Format::DecimalSi)}});
        Ok(Proposal {
            replicas: per_pod.replicas(self),
            name: format!("pods metric {}", metric.name),
            status,
        })
    }

    /// Makes a proposal for a metric of the whole workload. An average is over its replicas.
    fn of_total(
        &self,
        name: String,
        metric: &MetricIdentifier,
        (target, is_average): (&MetricTarget, bool),
        samples: Result<&[Sample], &str>,
    ) -> Result<Proposal, String> {
        let samples = samples.map_err(|why| format!("unable to get {name}: {why}"))?;
        let total = samples
            .iter()
            .map(|sample| sample.millis)
            .fold(0, i64::saturating_add);

        let goal = if is_average {
            &target.average_value
        } else {
            &target.value
        };
        let goal = goal
            .as_ref()
            .ok_or("neither a value target nor an average value target was set")?;
        let ratio = total as f64 / millis(goal).max(1) as f64;
        let Scale {
            wanted, existing, ..
        } = *self.scale;

        let (replicas, current) = if is_average {
            let average = (total as f64 / f64::from(existing.max(1))).ceil() as i64;
            let replicas = if self.is_tolerated(ratio / f64::from(existing)) {
                existing
            } else {
                rounded_up(ratio)
            };
            (
                replicas,
                json!({"averageValue": format_millis(average, Format::DecimalSi)}),
            )
        } else {
            let replicas = match wanted {
                // Multiplied by the number of ready pods, the count could never leave zero.
                0 => rounded_up(ratio),
                _ if self.is_tolerated(ratio) => wanted,
                _ => self.scaled(ratio, self.ready_pods()? as f64),
            };
            (
                replicas,
                json!({"value": format_millis(total, Format::DecimalSi)}),
            )
        };

        Ok(Proposal {
            replicas,
            name,
            status: json!({"metric": metric, "current": current}),
        })
    }

    /// The replicas for a ratio of a metric to its target, which was measured with this many pods.
    pub(super) fn scaled(&self, ratio: f64, pods: f64) -> i32 {
        let replicas = rounded_up(ratio * pods);
        // A rollout with surge has more pods than replicas. Upstream then grows below the target.
        let is_reversed = ratio < 1.0 && replicas > self.scale.wanted;

        if self.is_tolerated(ratio) || is_reversed {
            self.scale.wanted
        } else {
            replicas
        }
    }

    fn ready_pods(&self) -> Result<usize, String> {
        self.require_pods()
            .map_err(|why| format!("unable to calculate ready pods: {why}"))?;
        Ok(self
            .pods
            .iter()
            .filter(|pod| pods::phase(pod) == "Running" && pods::is_ready(pod))
            .count())
    }

    pub(super) fn require_pods(&self) -> Result<(), PodsError> {
        if self.pods.is_empty() {
            Err(PodsError::NoPods)
        } else {
            Ok(())
        }
    }

    /// Whether a ratio of a metric to its target is close enough to 1.
    pub(super) fn is_tolerated(&self, ratio: f64) -> bool {
        let tolerance = |rules: Option<&HPAScalingRules>| {
            let own = rules.and_then(|rules| Quantity::parse(&rules.tolerance.as_ref()?.0).ok());
            own.map_or(TOLERANCE, |own| own.nanos as f64 / 1e9)
        };
        let (up, down) = super::behavior::rules(self.spec);
        (1.0 - tolerance(down)..=1.0 + tolerance(up)).contains(&ratio)
    }
}

/// The reason of the condition and the Event about a metric that fails.
pub(super) fn failure_reason(metric: &MetricSpec) -> &'static str {
    match metric.type_.as_str() {
        "Resource" => "FailedGetResourceMetric",
        "ContainerResource" => "FailedGetContainerResourceMetric",
        "Pods" => "FailedGetPodsMetric",
        "Object" => "FailedGetObjectMetric",
        "External" => "FailedGetExternalMetric",
        _ => "InvalidMetricSourceType",
    }
}

pub(super) fn rounded_up(replicas: f64) -> i32 {
    (replicas.ceil() as i32).max(0)
}

pub(super) fn millis(quantity: &ApiQuantity) -> i64 {
    Quantity::parse(&quantity.0).map_or(0, Quantity::millis)
}

fn format_millis(millis: i64, format: Format) -> String {
    Quantity {
        nanos: i128::from(millis) * 1_000_000,
        format,
    }
    .to_string()
}
