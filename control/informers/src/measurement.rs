//! What an autoscaler decides on: the scale of its target, and samples of its metrics.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::jiff::Timestamp;
use kontiki_schema::selector::LabelSelector;
use kontiki_schema::typed::autoscaling_v1;
use serde_json::Value;

use crate::resource::Target;

#[derive(Clone, Debug)]
pub struct Measurement {
    /// The object that was measured. Its spec may have changed since.
    pub autoscaler: Arc<HorizontalPodAutoscaler>,
    pub scale: Result<Scale, String>,
    /// The samples are in the order of the spec's metrics. The list is empty if the decision does
    /// not depend on them.
    pub metrics: Vec<Result<Vec<Sample>, String>>,
}

/// The `scale` subresource of a workload.
#[derive(Clone, Debug)]
pub struct Scale {
    pub target: Target,
    pub wanted: i32,
    pub existing: i32,
    /// The selector of the workload's pods.
    pub selector_text: String,
    pub selector: Result<LabelSelector, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Empty for metrics that are not about pods.
    pub pod: String,
    pub millis: i64,
    /// When the window of a pod's resource usage began.
    pub since: Option<Timestamp>,
}

impl Scale {
    pub fn read(target: Target, scale: &Value) -> Self {
        let scale = autoscaling_v1::Scale::of(scale);
        let count = |count: i64| i32::try_from(count).unwrap_or(0).max(0);

        let selector_text = scale.status().selector().trim().to_owned();
        let selector = LabelSelector::parse(&selector_text).map_err(|error| error.message);
        Self {
            target,
            wanted: count(scale.spec().replicas()),
            existing: count(scale.status().replicas()),
            selector_text,
            selector,
        }
    }

    /// `None` if the workload does not say which pods are its own.
    pub fn pods(&self) -> Option<&LabelSelector> {
        self.selector
            .as_ref()
            .ok()
            .filter(|selector| !selector.is_empty())
    }
}
