//! Ends an agent whose certificate the cluster has revoked.
//!
//! It exits, so that its next start can join again. Its pods go only if the server says that the
//! Node was deleted, since the cluster then starts them elsewhere. Any other 401, as from a wrong
//! clock, is an outage. Volumes always stay.

use std::collections::HashSet;

use futures::future::join_all;

use super::{remove_pods, runtime_config};
use crate::client::failover::LockOut;
use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::limits::LOCK_OUT_GRACE;
use crate::runtime::{ContainerState, Runtime, RuntimeEvent};

/// The agent's features must have ended, or they would restart the containers.
pub(super) async fn leave(config: &AgentConfig, lock_out: LockOut) -> AgentError {
    let LockOut {
        is_node_deleted,
        why,
    } = lock_out;
    let pods = if !is_node_deleted {
        "its pods keep running".to_owned()
    } else if let Err(error) = stop_pods(config).await {
        format!("not all of its pods could be stopped ({error})")
    } else {
        "its pods are stopped, and their volumes kept".to_owned()
    };
    AgentError::Config {
        what: format!(
            "this node is locked out: {why}; {pods}. To bring it back, start it with the --join and --token of `kontiki \
             token create`, or with a new `kontiki kubeconfig --node {}`. To remove it, run `kontiki reset`",
            config.node_name
        ),
    }
}

pub(super) async fn stop_pods(config: &AgentConfig) -> Result<(), AgentError> {
    let runtime = Runtime::open(runtime_config(config)).await?;
    // Subscribe first, so that no exit is missed.
    let mut events = runtime.events();
    let containers = runtime
        .recover()
        .await?
        .into_iter()
        .flat_map(|pod| pod.containers);
    let running: Vec<_> = containers
        .filter(|container| matches!(container.state, ContainerState::Running(_)))
        .collect();

    let stopping = async {
        join_all(
            running
                .iter()
                .map(|each| runtime.stop(&each.key.pod_uid, &each.key.name, LOCK_OUT_GRACE)),
        )
        .await;
        let mut left: HashSet<_> = running.iter().map(|container| &container.key.id).collect();
        while !left.is_empty()
            && let Some(event) = events.recv().await
        {
            if let RuntimeEvent::Exited { container, .. } = event {
                left.remove(&container.id);
            }
        }
    };

    // Whatever is left after that is killed with its pod.
    let _ = tokio::time::timeout(LOCK_OUT_GRACE, stopping).await;
    runtime.hand_over();
    remove_pods(config).await
}
