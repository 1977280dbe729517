//! When a pod reached each stage of its start on this node.

use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::machine::{Input, Machine};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Timeline(pub Vec<(String, Timestamp)>);

impl Timeline {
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
        Input::ImageReady { container, .. } => Some(format!("{}: image ready", machine.containers[*container].name)),
        Input::Started { container, .. } => Some(format!("{}: running", machine.containers[*container].name)),
        Input::Pod(pod) if pod.status.as_ref()?.phase.as_deref()? != "Pending" => Some("reported".to_owned()),
        _ => None,
    }
}
