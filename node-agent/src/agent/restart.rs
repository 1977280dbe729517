//! Ends an agent whose Node has changed under it, so that it starts again.
//!
//! Its Lease, its bridge, its routes and its rules all derive from the Node that it has registered.
//! A start derives them anyway, so no feature has to follow such a change by itself.

#![allow(clippy::disallowed_methods)]

use super::lock_out::stop_pods;
use crate::config::AgentConfig;
use crate::error::AgentError;

/// This file in the run directory has the range of the bridge and the running pods.
const RANGE_FILE: &str = "pod-cidr";

#[derive(Clone, Debug)]
pub(super) enum Restart {
    KeepPods(String),
    /// The pods are stopped, and the pod network is removed. Volumes stay.
    StopPods(String),
}

impl Restart {
    /// The agent's features must have ended, or they would restart the containers.
    pub(super) async fn prepare(self, config: &AgentConfig) -> AgentError {
        match self {
            Self::KeepPods(why) => AgentError::Outdated { why },
            Self::StopPods(why) => {
                tracing::warn!("{why}: stopping all pods");
                let stopped = stop_pods(config).await;
                stopped.err().unwrap_or(AgentError::Outdated { why })
            }
        }
    }
}

/// Records the range that the cluster has assigned. Fails if the machine still uses another, which
/// may be that of another node by now.
pub(super) fn adopt_range(config: &AgentConfig, range: &str) -> Result<(), Restart> {
    let file = config.run_dir.join(RANGE_FILE);
    let former = std::fs::read_to_string(&file).unwrap_or_default();
    if !former.is_empty() && former != range {
        let why = format!("the Node's podCIDR has changed from {former} to {range}");
        return Err(Restart::StopPods(why));
    }

    if let Err(error) = std::fs::write(&file, range) {
        tracing::warn!(%error, "cannot record the node's podCIDR");
    }
    Ok(())
}
