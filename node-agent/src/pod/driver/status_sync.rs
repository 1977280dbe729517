//! Tracks which status of a pod the API has, and which exits the runtime may forget.
//!
//! One patch is in flight at a time; changes in between are coalesced into the next one. An exit
//! may be acknowledged once the API has accepted a status that was computed after it.

use k8s_openapi::api::core::v1::PodStatus;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use crate::client::pod_api::ApiFailure;
use crate::limits::PENDING_REPORT_DELAY;
use crate::pod::backoff::Retry;
use crate::pod::machine::Machine;
use crate::pod::{status, status_patch};
use crate::runtime::plan::ContainerKey;

#[derive(Debug, Default)]
pub(crate) struct StatusSync {
    computed: Option<PodStatus>,
    /// The newest patch. It is kept as text, which is smaller than parsed JSON.
    latest: Option<String>,
    /// The last patch that the API has answered, also as text.
    accepted: Option<String>,
    /// Until this time, the phase `Pending` is not reported.
    quiet_until: Option<Timestamp>,
    is_in_flight: bool,
    /// Whether somebody else has written the status. This outlasts the patch in flight, which may
    /// have arrived before that write.
    is_overwritten: bool,
    retry: Retry,
    retry_at: Option<Timestamp>,
    /// Exits move from `received` to `processed` (part of the machine's state) and `sent` (part of
    /// the patch in flight).
    received: Vec<ContainerKey>,
    processed: Vec<ContainerKey>,
    sent: Vec<ContainerKey>,
}

/// The result of a patch.
pub(crate) struct Saved {
    pub patch: Value,
    pub result: Result<(), ApiFailure>,
}

#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Whether the pod no longer exists in the API.
    pub is_gone: bool,
    pub acknowledge: Vec<ContainerKey>,
}

impl StatusSync {
    /// Begins with a quiet time. Most pods run within moments, and reporting the steps before would
    /// only slow them down.
    pub(crate) fn for_new_pod(now: Timestamp) -> Self {
        Self {
            quiet_until: now.checked_add(PENDING_REPORT_DELAY).ok(),
            ..Self::default()
        }
    }

    /// Adds an exit, to be acknowledged once the API has it.
    pub(crate) fn exit_received(&mut self, key: ContainerKey) {
        self.received.push(key);
    }

    /// Marks an exit as processed by the machine, so that the next patch contains it.
    pub(crate) fn exit_processed(&mut self, container_id: &str) {
        let exits = self.received.extract_if(.., |key| key.id == container_id);
        self.processed.extend(exits);
    }

    pub(crate) fn compute(
        &mut self,
        machine: &Machine,
        host_ips: &[String],
        now: Timestamp,
    ) -> (PodStatus, Value) {
        let status = status::of(machine, self.computed.as_ref(), host_ips, now);
        let patch = status_patch::of(
            &status,
            &status::own_types(machine),
            machine.pod.status.as_ref(),
        );

        self.computed = Some(status.clone());
        (status, patch)
    }

    /// Sends the status again even if it is unchanged, because somebody has overwritten it.
    pub(crate) fn overwritten(&mut self) {
        self.is_overwritten = true;
    }

    /// Sets the latest patch, and returns it if it should be sent now.
    pub(crate) fn begin(&mut self, patch: Value, now: Timestamp) -> Option<Value> {
        self.latest = Some(patch.to_string());
        if !self.is_in_flight && std::mem::take(&mut self.is_overwritten) {
            self.accepted = None;
        }

        self.quiet_until
            .take_if(|until| *until <= now || patch["phase"] != "Pending");
        self.retry_at = self.retry.until(now).or(self.quiet_until);
        // Even an unchanged status is sent to confirm an exit, since the runtime repeats exits
        // after a restart of the agent.
        let is_due =
            self.latest != self.accepted || !self.processed.is_empty() || !self.sent.is_empty();
        if self.is_in_flight || !is_due || self.retry_at.is_some() {
            return None;
        }

        self.is_in_flight = true;
        self.sent.append(&mut self.processed);
        Some(patch)
    }

    pub(crate) fn complete(&mut self, saved: Saved, now: Timestamp) -> Outcome {
        self.is_in_flight = false;
        match saved.result {
            Ok(()) => {
                self.retry.succeeded();
                self.accepted = Some(saved.patch.to_string());
                Outcome {
                    is_gone: false,
                    acknowledge: std::mem::take(&mut self.sent),
                }
            }
            Err(ApiFailure::Gone(_)) => Outcome {
                is_gone: true,
                acknowledge: self.abandon(),
            },
            Err(ApiFailure::Refused(error)) => {
                // The same patch would be rejected again, so wait for the next change.
                tracing::warn!(error, "the API rejected a pod's status");
                self.accepted = Some(saved.patch.to_string());
                Outcome {
                    is_gone: false,
                    acknowledge: std::mem::take(&mut self.sent),
                }
            }
            Err(ApiFailure::Unavailable(error)) => {
                tracing::debug!(error, "cannot update a pod's status yet");
                // The patch may have taken effect, so even the status before it must be sent.
                self.accepted = None;
                self.retry.failed(now);
                Outcome::default()
            }
        }
    }

    /// Returns all exits, since the pod is gone and the API needs no more updates.
    pub(crate) fn abandon(&mut self) -> Vec<ContainerKey> {
        self.received
            .drain(..)
            .chain(self.processed.drain(..))
            .chain(self.sent.drain(..))
            .collect()
    }

    /// When to retry a failed patch.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        if self.is_in_flight {
            None
        } else {
            self.retry_at
        }
    }

    pub(crate) fn is_up_to_date(&self) -> bool {
        !self.is_in_flight
            && self.latest == self.accepted
            && self.received.is_empty()
            && self.processed.is_empty()
            && self.sent.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_overwritten_status_is_sent_once_more() {
        let (mut sync, now) = (StatusSync::default(), Timestamp::UNIX_EPOCH);
        let status = json!({"phase": "Running"});
        let patch = sync.begin(status.clone(), now).unwrap();
        sync.overwritten();
        assert_eq!(sync.begin(status.clone(), now), None);

        sync.complete(
            Saved {
                patch,
                result: Ok(()),
            },
            now,
        );
        let patch = sync.begin(status.clone(), now).unwrap();
        sync.complete(
            Saved {
                patch,
                result: Ok(()),
            },
            now,
        );
        assert_eq!(sync.begin(status, now), None);
    }

    #[test]
    fn a_status_that_returns_after_an_unanswered_patch_is_sent_again() {
        let (mut sync, now) = (StatusSync::default(), Timestamp::UNIX_EPOCH);
        let [first, second] = ["ErrImagePull", "ImagePullBackOff"].map(|it| json!({"reason": it}));
        let unanswered = Err(ApiFailure::Unavailable(String::new()));
        for (status, result) in [(first.clone(), Ok(())), (second, unanswered)] {
            let patch = sync.begin(status, now).unwrap();
            sync.complete(Saved { patch, result }, now);
        }

        assert_eq!(sync.begin(first.clone(), Timestamp::MAX), Some(first));
    }

    /// The runtime repeats unacknowledged exits after a restart of the agent.
    #[test]
    fn a_repeated_exit_is_acknowledged_although_the_status_is_unchanged() {
        let (mut sync, now) = (StatusSync::default(), Timestamp::UNIX_EPOCH);
        let status = json!({"phase": "Succeeded"});
        let patch = sync.begin(status.clone(), now).unwrap();
        sync.complete(
            Saved {
                patch,
                result: Ok(()),
            },
            now,
        );
        let exit = ContainerKey {
            pod_uid: "u".into(),
            name: "c".into(),
            attempt: 0,
            id: "id".into(),
        };
        sync.exit_received(exit.clone());
        sync.exit_processed("id");
        let patch = sync.begin(status, now).unwrap();

        assert_eq!(
            sync.complete(
                Saved {
                    patch,
                    result: Ok(())
                },
                now
            )
            .acknowledge,
            [exit]
        );
        assert!(sync.is_up_to_date());
    }
}
