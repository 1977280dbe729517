//! Renews the node's Lease.
//!
//! The cluster considers a node without a current lease dead. So the renewals have a task of their own, which no work on
//! pods delays. When the lease expires, the shims stop the pods that ask for fencing, see [`crate::runtime::lease`]. The
//! next renewal shows that there is a server again, which is then told about them.

#![allow(clippy::disallowed_methods, reason = "reads the clock and starts a task")]

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::annotations::ENDS_PODS;
use kontiki_rules::fencing;
use kube::api::{Patch, PatchParams, PostParams, Request};
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::agent::AgentConfig;
use crate::client::api_backoff::retry;
use crate::client::failover::FailOverAfter;
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Recorder;
use crate::limits::{API_RESPONSE_TIMEOUT, API_RETRY_FIRST, LEASE_RESPONSE_TIMEOUT};
use crate::pod::machine::Note;
use crate::runtime::lease::FencedPod;
use crate::runtime::{Runtime, lease};

const NAMESPACE: &str = "kube-node-lease";

pub(crate) struct NodeLease {
    leases: Api<Lease>,
    node: Node,
    runtime: Runtime,
    recorder: Recorder,
    renew_interval: Duration,
    duration: Duration,
}

impl NodeLease {
    /// Renews the lease for the first time. Without it, no fenced pod can start.
    pub(crate) async fn acquire(
        client: Client,
        node: Node,
        runtime: Runtime,
        recorder: Recorder,
        config: &AgentConfig,
    ) -> Self {
        let lease = Self {
            leases: Api::namespaced(client, NAMESPACE),
            node,
            runtime,
            recorder,
            renew_interval: config.lease_renew_interval,
            duration: config.lease_duration,
        };
        retry("renew the node lease", || lease.renew(API_RESPONSE_TIMEOUT)).await;
        lease
    }

    /// Renews the lease periodically. Never returns.
    pub(crate) async fn keep(self) {
        // Dropping the set stops the renewals together with the agent.
        let mut task = JoinSet::new();
        task.spawn(self.renew_forever());
        task.join_all().await;
    }

    async fn renew_forever(self) {
        let (mut wait, mut timeout) = (self.renew_interval, LEASE_RESPONSE_TIMEOUT);
        loop {
            tokio::time::sleep(wait).await;
            (wait, timeout) = match self.renew(timeout).await {
                Ok(()) => (self.renew_interval, LEASE_RESPONSE_TIMEOUT),
                Err(error) => {
                    warn_unless_outage!(%error, "cannot renew the node lease");
                    // All servers may just be slow, so retries wait longer for them.
                    ((wait / 8).max(API_RETRY_FIRST * 4).min(self.renew_interval), API_RESPONSE_TIMEOUT)
                }
            };
        }
    }

    async fn renew(&self, timeout: Duration) -> Result<(), kube::Error> {
        // The cluster's clock starts later, when it sees the renewal.
        let until = lease::now() + self.duration;
        let name = self.node.name_any();
        let lease = self.object(&name);
        let patch =
            Request::new(self.leases.resource_url()).patch(&name, &PatchParams::default(), &Patch::Merge(&lease));
        let mut patch = patch.map_err(kube::Error::BuildRequest)?;
        patch.extensions_mut().insert(FailOverAfter(timeout));
        match self.leases.clone().into_client().request_text(patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let lease = serde_json::from_value(lease).map_err(kube::Error::SerdeError)?;
                self.leases.create(&PostParams::default(), &lease).await.map(drop)
            }
            other => other.map(drop),
        }?;
        if let Err(error) = self.runtime.extend_lease(until) {
            tracing::error!(%error, "cannot extend the lease of the node's pods");
        }
        self.runtime.take_fenced().into_iter().for_each(|pod| self.report(pod));
        Ok(())
    }

    fn report(&self, FencedPod { uid, namespace, name }: FencedPod) {
        tracing::warn!(namespace, name, "stopped a pod that asks for fencing, because the node lease had expired");
        let message = format!(
            "Node {} stopped the pod so that it can run elsewhere: the node could not renew its Lease for longer than \
             the pod's tolerationSeconds allow",
            self.node.name_any()
        );
        let metadata =
            ObjectMeta { uid: Some(uid), namespace: Some(namespace), name: Some(name), ..Default::default() };
        let note = Note { is_warning: true, reason: "Fenced", message, field_path: None };
        self.recorder.record(&Pod { metadata, ..Pod::default() }, note);
    }

    fn object(&self, name: &str) -> Value {
        json!({
            "metadata": {
                "name": name,
                "annotations": {ENDS_PODS: fencing::ON_REQUEST},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": self.node.uid()}],
            },
            "spec": {
                "holderIdentity": name,
                "leaseDurationSeconds": self.duration.as_secs(),
                "renewTime": MicroTime(Timestamp::now()),
            },
        })
    }
}
