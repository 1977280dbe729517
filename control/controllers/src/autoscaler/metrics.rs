//! Computes how many replicas a workload needs, from the samples of its metrics.

use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, HPAScalingRules, HorizontalPodAutoscalerSpec, MetricIdentifier,
    MetricSpec, MetricTarget,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::measurement::{Sample, Scale};
use kontiki_kinds::catalog::label_selector;
use kontiki_rules::quantity::{Format, Quantity};
use serde::Serialize;
use serde_json::json;

use super::per_pod::{Goal, PerPod, PodsError};
use crate::pods::{self, Phase};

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
    pub status: MetricStatus,
}

/// The default stands for a metric that has failed.
#[derive(Default, Serialize)]
pub(super) struct MetricStatus {
    #[serde(rename = "type")]
    type_: String,
    #[serde(flatten)]
    source: Option<SourceStatus>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum SourceStatus {
    Resource {
        name: String,
        current: Current,
    },
    ContainerResource {
        name: String,
        current: Current,
        container: String,
    },
    Pods {
        metric: MetricIdentifier,
        current: Current,
    },
    Object {
        metric: MetricIdentifier,
        current: Current,
        described_object: CrossVersionObjectReference,
    },
    External {
        metric: MetricIdentifier,
        current: Current,
    },
}

/// The value of a metric. The strings are quantities.
#[derive(Clone, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Current {
    Total {
        value: String,
    },
    Average {
        average_value: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        average_utilization: Option<i32>,
    },
}

impl Current {
    fn average(millis: i64) -> Self {
        Self::Average {
            average_value: format_millis(millis, Format::DecimalSi),
            average_utilization: None,
        }
    }
}

/// The value of a metric, and the replicas that follow from it.
struct Reading {
    replicas: i32,
    name: String,
    current: Current,
}

/// Why a metric cannot be used. The texts are those of Kubernetes.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetricError {
    #[error("unknown metric source type {0:?}")]
    UnknownSource(String),
    #[error("unable to get {what}: {why}")]
    NotRead { what: String, why: String },
    #[error("failed to get {resource} {what}: {cause}")]
    OfResource {
        resource: String,
        what: &'static str,
        cause: Box<Self>,
    },
    #[error("neither a value target nor an average value target was set")]
    NoTarget,
    #[error("unable to calculate ready pods: {0}")]
    ReadyPods(PodsError),
    #[error(transparent)]
    Pods(#[from] PodsError),
}

impl MetricError {
    fn not_read(what: String, why: &str) -> Self {
        Self::NotRead {
            what,
            why: why.to_owned(),
        }
    }
}

impl Workload<'_> {
    pub(super) fn proposal(
        &self,
        metric: &MetricSpec,
        samples: Result<&[Sample], &str>,
    ) -> Result<Proposal, MetricError> {
        let (source, reading) = if let Some(source) = &metric.resource {
            let reading = self.of_resource(&source.name, None, &source.target, samples)?;
            let status = SourceStatus::Resource {
                name: source.name.clone(),
                current: reading.current.clone(),
            };
            (status, reading)
        } else if let Some(source) = &metric.container_resource {
            let container = Some(source.container.as_str());
            let reading = self.of_resource(&source.name, container, &source.target, samples)?;
            let status = SourceStatus::ContainerResource {
                name: source.name.clone(),
                container: source.container.clone(),
                current: reading.current.clone(),
            };
            (status, reading)
        } else if let Some(source) = &metric.pods {
            let reading = self.of_pods(&source.metric, &source.target, samples)?;
            let status = SourceStatus::Pods {
                metric: source.metric.clone(),
                current: reading.current.clone(),
            };
            (status, reading)
        } else if let Some(source) = &metric.object {
            let object = &source.described_object;
            let name = format!("{} metric {}", object.kind, source.metric.name);
            // Upstream goes by the type here, and by the fields for all other metrics.
            let is_average = source.target.type_ == "AverageValue";
            let reading = self.of_total(name, &source.target, is_average, samples)?;
            let status = SourceStatus::Object {
                described_object: object.clone(),
                metric: source.metric.clone(),
                current: reading.current.clone(),
            };
            (status, reading)
        } else if let Some(source) = &metric.external {
            let selector = label_selector::syntax(&json!(source.metric.selector));
            let name = format!("external metric {}({selector})", source.metric.name);
            let is_average = source.target.average_value.is_some();
            let reading = self.of_total(name, &source.target, is_average, samples)?;
            let status = SourceStatus::External {
                metric: source.metric.clone(),
                current: reading.current.clone(),
            };
            (status, reading)
        } else {
            return Err(MetricError::UnknownSource(metric.type_.clone()));
        };

        Ok(Proposal {
            replicas: reading.replicas,
            name: reading.name,
            status: MetricStatus {
                type_: metric.type_.clone(),
                source: Some(source),
            },
        })
    }

    fn of_resource(
        &self,
        resource: &str,
        container: Option<&str>,
        target: &MetricTarget,
        samples: Result<&[Sample], &str>,
    ) -> Result<Reading, MetricError> {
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

        let per_pod = samples
            .map_err(|why| MetricError::not_read(format!("metrics for resource {resource}"), why))
            .and_then(|samples| Ok(PerPod::new(self, goal, samples, resource == "cpu")?))
            .map_err(|cause| MetricError::OfResource {
                resource: resource.to_owned(),
                what,
                cause: Box::new(cause),
            })?;

        let format = if resource == "memory" {
            Format::BinarySi
        } else {
            Format::DecimalSi
        };
        Ok(Reading {
            replicas: per_pod.replicas(self),
            name,
            current: Current::Average {
                average_value: format_millis(per_pod.average(), format),
                average_utilization: per_pod.utilization(),
            },
        })
    }

    fn of_pods(
        &self,
        metric: &MetricIdentifier,
        target: &MetricTarget,
        samples: Result<&[Sample], &str>,
    ) -> Result<Reading, MetricError> {
        let samples =
            samples.map_err(|why| MetricError::not_read(format!("metric {}", metric.name), why))?;
        let goal = Goal::Average(target.average_value.as_ref().map_or(0, millis));
        let per_pod = PerPod::new(self, goal, samples, false)?;
        Ok(Reading {
            replicas: per_pod.replicas(self),
            name: format!("pods metric {}", metric.name),
            current: Current::average(per_pod.average()),
        })
    }

    /// Reads a metric of the whole workload. An average is over its replicas.
    fn of_total(
        &self,
        name: String,
        target: &MetricTarget,
        is_average: bool,
        samples: Result<&[Sample], &str>,
    ) -> Result<Reading, MetricError> {
        let samples = samples.map_err(|why| MetricError::not_read(name.clone(), why))?;
        let total = samples
            .iter()
            .map(|sample| sample.millis)
            .fold(0, i64::saturating_add);

        let goal = if is_average {
            &target.average_value
        } else {
            &target.value
        };
        let goal = goal.as_ref().ok_or(MetricError::NoTarget)?;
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
            (replicas, Current::average(average))
        } else {
            let replicas = match wanted {
                // Multiplied by the number of ready pods, the count could never leave zero.
                0 => rounded_up(ratio),
                _ if self.is_tolerated(ratio) => wanted,
                _ => self.scaled(ratio, self.ready_pods()? as f64),
            };
            let value = format_millis(total, Format::DecimalSi);
            (replicas, Current::Total { value })
        };

        Ok(Reading {
            replicas,
            name,
            current,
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

    fn ready_pods(&self) -> Result<usize, MetricError> {
        self.require_pods().map_err(MetricError::ReadyPods)?;
        Ok(self
            .pods
            .iter()
            .filter(|pod| pods::phase(pod) == Phase::Running && pods::is_ready(pod))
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
