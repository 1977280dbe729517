//! Ends the start of `kontiki up`: waits until this machine is a server and a Ready node, and says
//! so or what is missing.

use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::retries;
use kontiki_node_agent::health;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

use super::Up;
use crate::commands::inspect::status::report::NodeRow;
use crate::commands::operate::member::SERVER_ROLE_LABEL;
use crate::commands::operate::token;
use crate::commands::run::node_agent;
use crate::commands::run::welcome::{Invitation, Welcome};
use crate::process::notify::State;

/// This time counts from the server's start. A node that takes longer is reported as not ready.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After [`NODE_TIMEOUT`], the node may stay away for good.
const LATE_POLL_INTERVAL: Duration = Duration::from_secs(5);

const NO_QUORUM: &str =
    "Not ready: this server waits for a quorum. `kontiki status` shows which servers are missing.";
const NODE_NOT_READY: &str = "Not ready: the server runs, but this machine's node is not Ready. \
    `kontiki check` shows what it lacks.";

impl Up<'_> {
    pub(super) async fn announce_arrival(&self) {
        if self.server.reached(State::Waiting).await == State::Waiting {
            self.print(NO_QUORUM, None).await;
        }
        if self.server.reached(State::Ready).await == State::Removed {
            return;
        }

        let arrival = tokio::time::timeout(NODE_TIMEOUT, self.await_node(POLL_INTERVAL)).await;
        let invitation = self.invitation().await;
        if let Ok(headline) = arrival {
            return self.print(&headline, invitation).await;
        }

        // Other machines can join all the same.
        self.print(NODE_NOT_READY, invitation).await;
        let headline = self.await_node(LATE_POLL_INTERVAL).await;
        self.print(&headline, None).await;
    }

    async fn print(&self, headline: &str, invitation: Option<Invitation>) {
        let kubeconfig = self.admin_kubeconfig();
        let welcome = Welcome {
            state: headline,
            kubeconfig: &std::path::absolute(&kubeconfig).unwrap_or(kubeconfig),
            invitation,
        };
        welcome.print().await;
    }

    async fn invitation(&self) -> Option<Invitation> {
        let url = self.server.founded_at()?;
        let prepare = async {
            let config = self.local_access(self.admin_kubeconfig()).await?;
            anyhow::Ok(Invitation {
                authority: token::authority(&config)?,
                client: retries::client(config)?,
                url: url.to_owned(),
                servers_run_pods: true,
            })
        };

        let report = |error: &anyhow::Error| {
            tracing::error!("cannot print how other machines join: {error:#}")
        };
        prepare.await.inspect_err(report).ok()
    }

    /// Waits until the node is Ready, and returns the sentence that announces it.
    async fn await_node(&self, interval: Duration) -> String {
        self.agent.reached(State::Ready).await;
        loop {
            match self.try_arrival().await {
                Ok(Some(headline)) => return headline,
                Ok(None) => {}
                Err(error) => tracing::debug!("the node is not there yet: {error:#}"),
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn try_arrival(&self) -> Result<Option<String>> {
        let name = node_agent::node_name_in(&self.agent_credentials())?;
        let config = self.local_access(self.admin_kubeconfig()).await?;
        let nodes = Api::<Node>::all(retries::client(config)?);
        let node = nodes.get_opt(&name).await?;
        let Some(node) = node.filter(|node| NodeRow::of(node).is_ready) else {
            return Ok(None);
        };

        let failure = failed_parts(&node);
        let labels = node.metadata.labels.unwrap_or_default();
        if !labels.contains_key(SERVER_ROLE_LABEL) && self.server.state() != State::Removed {
            let patch = Patch::Merge(json!({"metadata": {"labels": {SERVER_ROLE_LABEL: ""}}}));
            // A policy may forbid the label, and the machine works without it.
            if let Err(error) = nodes.patch(&name, &PatchParams::default(), &patch).await {
                tracing::warn!("cannot label the node as a server: {error}");
            }
        }

        let headline = match self.server.founded_at() {
            Some(_) => format!("The cluster is ready, with {name} as its first server and node."),
            None => format!("This machine is ready: {name} is a server and a node of the cluster."),
        };
        Ok(Some(match failure {
            Some(failure) => format!("{headline}\nBut pods cannot work here, because {failure}."),
            None => headline,
        }))
    }
}

/// What the agent says of its parts that have failed, such as a directory that can hold no pod.
fn failed_parts(node: &Node) -> Option<String> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let degraded = conditions.iter().find(|condition| {
        condition.type_ == health::CONDITION && ConditionStatus::True.is(&condition.status)
    })?;
    degraded.message.clone()
}
