//! When a pod reached each stage of its start.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::annotations::{SCHEDULER_TIMELINE, TIMELINE};
use kontiki_rules::keywords::{Keyword, PodPhase};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::machine::{Input, Machine};

/// The last stage: the API no longer shows the pod as pending.
pub(crate) const REPORTED: &str = "reported";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Timeline(pub Vec<(String, Timestamp)>);

impl Timeline {
    /// The stages before the pod reached its node, by the scheduler's clock.
    pub fn of(pod: &Pod) -> Self {
        let annotations = pod.annotations();
        let times = annotations
            .get(SCHEDULER_TIMELINE)
            .or(annotations.get(TIMELINE))
            .into_iter()
            .flat_map(|text| text.split(' '));
        let stages = ["saved", "scheduled"].map(str::to_owned).into_iter();
        Self(
            stages
                .zip(times.map_while(|time| time.parse().ok()))
                .collect(),
        )
    }

    /// Keeps the first time of each stage, so that restarts do not make the list grow.
    pub fn mark(&mut self, stage: &str, now: Timestamp) {
        if self.0.iter().all(|(reached, _)| reached != stage) {
            self.0.push((stage.to_owned(), now));
        }
    }
}

/// The stage that this input completes, if any.
pub fn stage(input: &Input, machine: &Machine) -> Option<String> {
    match input {
        Input::VolumesReady => Some("volumes ready".to_owned()),
        Input::SandboxReady { .. } => Some("sandbox ready".to_owned()),
        Input::ImageReady { container, .. } => Some(format!(
            "{}: image ready",
            machine.containers[*container].name
        )),
        Input::Started { container, .. } => {
            Some(format!("{}: running", machine.containers[*container].name))
        }
        Input::Pod(pod) if !PodPhase::Pending.is(pod.status.as_ref()?.phase.as_deref()?) => {
            Some(REPORTED.to_owned())
        }
        _ => None,
    }
}
