//! Carries out preemptions: evicts the victims, and keeps their node for the pod.

use std::sync::Arc;

use http::Method;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kontiki_informers::action::Failure;
use kontiki_informers::object::Object;
use kontiki_informers::request::{JSON, MERGE_PATCH, request};
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, pods};
use kube::Client;
use serde_json::{Value, json};

use super::{Done, Driver};
use crate::preempt::REASON;
use crate::view::priority;

/// What became of the victims of a pod.
pub(super) struct Evicted {
    pod: Arc<Pod>,
    node: String,
    cycle: u64,
    victims: Vec<(Arc<Pod>, Result<(), Failure>)>,
}

impl Driver {
    /// The pod is scheduled again when the victims are gone. `cycle` is that of the decision.
    pub(super) fn evict(
        &mut self,
        pod: &Arc<Pod>,
        node: String,
        victims: Vec<Arc<Pod>>,
        cycle: u64,
    ) {
        self.clear_lower_nominations(pod, &node);
        self.leave_nomination(pod, &node);
        self.view.nominate(pod, &node);

        let now = self.clock.now();
        let profile = self.view.profiles.name_for(pod);
        let requests = victims
            .into_iter()
            .filter(|victim| !victim.is_terminating())
            .map(|victim| {
                let condition = PodCondition {
                    type_: "DisruptionTarget".into(),
                    status: "True".into(),
                    reason: Some(REASON.into()),
                    message: Some(format!(
                        "{profile}: preempting to accommodate a higher priority pod"
                    )),
                    ..PodCondition::default()
                };
                let conditions = pods::with_condition(&victim, condition, now);
                let patch = object::guarded(
                    victim.as_ref(),
                    json!({"status": {"conditions": conditions}}),
                );
                let client = self.client.clone();
                async move {
                    let result = evict(&client, &victim, patch).await;
                    (victim, result)
                }
            });
        let requests = futures::future::join_all(requests.collect::<Vec<_>>());

        let pod = Arc::clone(pod);
        self.running.spawn(async move {
            Done::Evicted(Evicted {
                pod,
                node,
                cycle,
                victims: requests.await,
            })
        });
    }

    pub(super) fn evicted(&mut self, evicted: Evicted) {
        let Evicted {
            pod,
            node,
            cycle,
            victims,
        } = evicted;
        let key = pod.key();
        let now = self.clock.now();

        let mut is_complete = true;
        for (victim, result) in victims {
            match result {
                Ok(()) => {
                    let message = format!("Preempted by pod {} on node {node}", pod.uid());
                    self.record_event(&victim, false, "Preempted", message);
                }
                // The victim is gone already, which is all that was wanted.
                Err(Failure::NotFound(_)) => {}
                Err(failure) => {
                    tracing::debug!(pod = %key, victim = %victim.key(), %failure, "cannot preempt a pod");
                    is_complete = false;
                }
            }
        }

        if self.current(&pod).is_none() {
            return;
        }

        if is_complete {
            self.queue.has_preempted(&key, cycle, now)
        } else {
            self.queue.failed(&key, now)
        }
    }

    /// Less important pods that wait for the node have to look for room again.
    fn clear_lower_nominations(&mut self, pod: &Pod, node: &str) {
        let lower = self
            .view
            .nominated_for(node)
            .filter(|placed| priority(&placed.pod) < priority(pod));
        let keys: Vec<Key> = lower.map(|placed| placed.pod.key()).collect();
        if !keys.is_empty() {
            // Nothing else would retry them before the victims are gone.
            self.queue.cluster_changed(self.clock.now());
        }

        for key in keys {
            self.view.forget_nomination(&key);
            if let Some(current) = self.pods.get(&key).cloned() {
                let patch = object::guarded(
                    current.as_ref(),
                    json!({"status": {"nominatedNodeName": null}}),
                );
                self.patch_status(&current, patch);
            }
        }
    }
}

async fn evict(client: &Client, victim: &Pod, condition: Value) -> Result<(), Failure> {
    let path = object::target(&Resource::POD, victim).path();
    request(
        client,
        Method::PATCH,
        &format!("{path}/status"),
        Some(&condition),
        MERGE_PATCH,
    )
    .await?;

    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": victim.uid()}});
    request(client, Method::DELETE, &path, Some(&options), JSON).await?;
    Ok(())
}
