//! Renews the node's Lease.
//!
//! The cluster considers a node without a current lease dead. So the renewals have a task of their
//! own, which no work on pods delays. When the lease expires, the shims stop the pods that ask for
//! fencing, see [`crate::runtime::lease`]. The next renewal shows that there is a server again,
//! which is then told about them.
//!
//! A large cluster asks for fewer renewals, see [`kontiki_rules::heartbeat`].

#![allow(
    clippy::disallowed_methods,
    reason = "reads the clock, draws jitter and starts a task"
)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::annotations::{ENDS_PODS, RENEW_SECONDS};
use kontiki_rules::fencing;
use kontiki_rules::heartbeat::{PACE_HEADER, Pace, Pacer};
use kube::api::{Patch, PatchParams, PostParams, Request};
use kube::client::Body;
use kube::core::Status;
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::api_backoff::retry;
use crate::client::failover::FailOverAfter;
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::{Note, Recorder};
use crate::config::AgentConfig;
use crate::limits::{
    API_RESPONSE_TIMEOUT, API_RETRY_FIRST, LEASE_RESPONSE_TIMEOUT, LEASE_RESPONSE_TIMEOUT_MAX,
    LEASE_RESPONSE_TIMEOUT_MIN, RESTART_NOTICE_RETRIES, RESTART_NOTICE_TIMEOUT,
};
use crate::runtime::lease::FencedPod;
use crate::runtime::{Runtime, lease};

pub(super) const NAMESPACE: &str = "kube-node-lease";

pub(crate) struct NodeLease {
    leases: Api<Lease>,
    node: Node,
    runtime: Runtime,
    recorder: Recorder,
    renew_interval: Duration,
    duration: Duration,
    follows_pace: bool,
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
            follows_pace: config.follows_pace,
        };
        retry("renew the node lease", || {
            lease.renew(Pace::FASTEST, API_RESPONSE_TIMEOUT)
        })
        .await;
        lease
    }

    /// Renews the lease periodically. Never returns.
    pub(crate) async fn keep(self: Arc<Self>) {
        // Dropping the set stops the renewals together with the agent.
        let mut task = JoinSet::new();
        task.spawn(self.renew_forever());
        task.join_all().await;
    }

    /// Asks the cluster to wait for the next agent. Durations that the user has chosen stay.
    pub(crate) async fn announce_restart(&self) {
        if !self.follows_pace {
            return;
        }

        let cause = match tokio::time::timeout(RESTART_NOTICE_TIMEOUT, self.send_notice()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {RESTART_NOTICE_TIMEOUT:?}"),
        };
        // This is no warning, because it is normal on a cluster's only machine.
        tracing::info!(cause, "cannot announce the restart in the node lease");
    }

    /// The client never repeats a write that may have arrived, but a renewal is idempotent. The
    /// first attempt can well fail, since `kontiki up` has just stopped the machine's own server.
    async fn send_notice(&self) -> Result<(), kube::Error> {
        let mut renewed = self
            .renew(Pace::RESTARTING, LEASE_RESPONSE_TIMEOUT_MIN)
            .await;

        for _ in 0..RESTART_NOTICE_RETRIES {
            if renewed.is_ok() {
                break;
            }
            tokio::time::sleep(API_RETRY_FIRST).await;
            renewed = self.renew(Pace::RESTARTING, LEASE_RESPONSE_TIMEOUT).await;
        }
        renewed.map(drop)
    }

    async fn renew_forever(self: Arc<Self>) {
        let mut wait = self.renew_interval;
        let mut timeout = LEASE_RESPONSE_TIMEOUT;
        let mut pacer = Pacer::default();
        let mut usual_timeout = LEASE_RESPONSE_TIMEOUT;
        loop {
            tokio::time::sleep(wait).await;
            let sent = Instant::now();
            let renewed = self.renew(pacer.pace(), timeout).await;
            let took = sent.elapsed();
            usual_timeout = next_timeout(usual_timeout, took);

            (wait, timeout) = match renewed {
                Ok(announced) => {
                    let announced = if self.follows_pace { announced } else { None };
                    let paced = pacer.answered(announced.as_deref(), rand::random());
                    match pacer.pace() {
                        // A far server must not slow the pace down.
                        Pace::FASTEST => (
                            self.renew_interval
                                .saturating_sub(took)
                                .max(API_RETRY_FIRST),
                            usual_timeout,
                        ),
                        _ => (paced, usual_timeout.max(LEASE_RESPONSE_TIMEOUT)),
                    }
                }
                Err(error) => {
                    warn_unless_outage!(%error, "cannot renew the node lease");
                    // The more nodes there are, the less often each may retry.
                    let least = (API_RETRY_FIRST * 4)
                        .min(self.renew_interval)
                        .mul_f64(pacer.pace().interval().as_secs_f64());
                    // All servers may just be slow, so retries wait longer for them.
                    (
                        (wait / 8).max(least).saturating_sub(took),
                        API_RESPONSE_TIMEOUT,
                    )
                }
            };
        }
    }

    /// Returns the pace that the answer announces.
    async fn renew(&self, pace: Pace, timeout: Duration) -> Result<Option<String>, kube::Error> {
        // The cluster's clock starts later, when it sees the renewal.
        let duration = if pace == Pace::FASTEST {
            self.duration
        } else {
            pace.duration()
        };
        let (until, duration_s) = extension(lease::now(), duration, self.runtime.lease_end());

        let name = self.node.name_any();
        let mut lease = self.object(&name, duration_s);
        // Null removes what an earlier agent has stated.
        lease["metadata"]["annotations"][RENEW_SECONDS] =
            self.follows_pace.then(|| pace.to_string()).into();

        let announced = match self.patch(&name, &lease, timeout).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                if let Some(annotations) = lease["metadata"]["annotations"].as_object_mut() {
                    annotations.retain(|_, value| !value.is_null());
                }
                let lease = serde_json::from_value(lease).map_err(kube::Error::SerdeError)?;
                self.leases
                    .create(&PostParams::default(), &lease)
                    .await
                    .map(|_| None)
            }
            other => other,
        }?;

        if let Err(error) = self.runtime.extend_lease(until) {
            tracing::error!(%error, "cannot extend the lease of the node's pods");
        }
        self.runtime
            .take_fenced()
            .into_iter()
            .for_each(|pod| self.report(pod));
        Ok(announced)
    }

    /// The methods of [`Api`] do not return headers.
    async fn patch(
        &self,
        name: &str,
        lease: &Value,
        timeout: Duration,
    ) -> Result<Option<String>, kube::Error> {
        let patch = Request::new(self.leases.resource_url()).patch(
            name,
            &PatchParams::default(),
            &Patch::Merge(lease),
        );
        let mut patch = patch.map_err(kube::Error::BuildRequest)?;
        patch.extensions_mut().insert(FailOverAfter(timeout));

        let (head, body) = self
            .leases
            .clone()
            .into_client()
            .send(patch.map(Body::from))
            .await?
            .into_parts();
        let body = body.collect_bytes().await?;

        if !head.status.is_success() {
            let unparsed =
                |_| Status::failure(head.status.as_str(), "").with_code(head.status.as_u16());
            return Err(kube::Error::Api(
                serde_json::from_slice(&body)
                    .unwrap_or_else(unparsed)
                    .boxed(),
            ));
        }
        Ok(head
            .headers
            .get(PACE_HEADER)
            .and_then(|pace| pace.to_str().ok())
            .map(str::to_owned))
    }

    fn report(
        &self,
        FencedPod {
            uid,
            namespace,
            name,
        }: FencedPod,
    ) {
        tracing::warn!(
            namespace,
            name,
            "stopped a pod that asks for fencing, because the node lease had expired"
        );

        let message = format!(
            "Node {} stopped the pod so that it can run elsewhere: the node could not renew its Lease for longer than \
             the pod's tolerationSeconds allow",
            self.node.name_any()
        );
        let metadata = ObjectMeta {
            uid: Some(uid),
            namespace: Some(namespace),
            name: Some(name),
            ..Default::default()
        };
        let note = Note {
            is_warning: true,
            reason: "Fenced",
            message,
            field_path: None,
        };
        self.recorder.record(
            &Pod {
                metadata,
                ..Pod::default()
            },
            note,
        );
    }

    fn object(&self, name: &str, duration_s: u64) -> Value {
        json!({
            "metadata": {
                "name": name,
                "annotations": {ENDS_PODS: fencing::ON_REQUEST},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": self.node.uid()}],
            },
            "spec": {
                "holderIdentity": name,
                "leaseDurationSeconds": duration_s,
                "renewTime": MicroTime(Timestamp::now()),
            },
        })
    }
}

/// Four times the slowest recent renewal: it rises at once, and falls slowly.
fn next_timeout(timeout: Duration, took: Duration) -> Duration {
    (timeout * 15 / 16)
        .max(4 * took)
        .clamp(LEASE_RESPONSE_TIMEOUT_MIN, LEASE_RESPONSE_TIMEOUT_MAX)
}

/// Until when a renewal lets the fenced pods run, and the seconds that it has to state for that.
///
/// A lease is never shortened, because a shim sleeps until the end that it has read. So after a
/// step to a faster pace, the stated duration falls only as that end comes nearer.
fn extension(now: Duration, duration: Duration, end: Duration) -> (Duration, u64) {
    let until = end.max(now + duration);
    let left = until - now;
    (until, left.as_secs() + u64::from(left.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_of_a_renewal_follows_the_distance_of_the_server() {
        let after = |took_ms, renewals| {
            let took = Duration::from_millis(took_ms);
            (0..renewals)
                .fold(LEASE_RESPONSE_TIMEOUT, |timeout, _| {
                    next_timeout(timeout, took)
                })
                .as_millis()
        };
        assert_eq!(
            [after(5, 20), after(300, 20), after(1600, 1)],
            [700, 1200, 3000]
        );
    }

    #[test]
    fn a_renewal_never_states_less_than_the_pods_may_still_run() {
        let ms = Duration::from_millis;
        assert_eq!(extension(ms(1500), ms(4000), ms(4500)), (ms(5500), 4));
        assert_eq!(extension(ms(1500), ms(40_000), ms(4500)), (ms(41_500), 40));
        assert_eq!(
            extension(ms(9700), ms(4000), ms(41_500)),
            (ms(41_500), 32),
            "after a step to a faster pace"
        );
    }
}
