//! Hands the room of preempted pods over to a critical pod, which starts once they have left.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::oneshot;

use crate::eviction::Stopped;
use crate::limits::{EVICTION_TIMEOUT, GRACE_DEFAULT_S};
use crate::spec::spec_of;

/// A pod that has been told to make room.
pub(super) struct Victim {
    left: oneshot::Receiver<()>,
    grace: Duration,
}

impl Victim {
    /// Tells the `worker` of `pod` to stop the pod.
    pub(super) fn preempt(pod: &Pod, worker: oneshot::Sender<Stopped>) -> Self {
        tracing::warn!(
            pod = pod.metadata.name,
            "preempting a pod for a critical one"
        );
        let (stopped, left) = oneshot::channel();
        // If the worker has ended, `stopped` is dropped here, which ends the wait.
        let _ = worker.send(stopped);

        let grace_s = spec_of(pod).termination_grace_period_seconds;
        let grace = Duration::from_secs(grace_s.unwrap_or(GRACE_DEFAULT_S).try_into().unwrap_or(0));
        Self { left, grace }
    }

    /// Waits until the pod has left. The wait has a limit, because a volume that cannot be unmounted
    /// must not hold up the critical pod for ever.
    pub(super) async fn await_departure(self) {
        let timeout = self.grace.saturating_add(EVICTION_TIMEOUT);
        let _ = tokio::time::timeout(timeout, self.left).await;
    }
}
