//! What devices mean for a pod's lifecycle.

use k8s_openapi::jiff::Timestamp;

use super::{Finished, Machine, Sandbox};
use crate::device::claims::has_claims;
use crate::spec::is_terminal;

impl Machine {
    /// The result of `CreateSandbox`, if the pod's claims could not be prepared before.
    pub(crate) fn on_claims_failed(&mut self, error: &str, now: Timestamp) {
        self.sandbox = Sandbox::Absent;
        self.sandbox_retry.failed(now);
        let message = format!("Failed to prepare dynamic resources: {error}");
        self.note(None, true, "FailedPrepareDynamicResources", message);
    }

    /// The end that the status may show. A terminal phase lets the cluster give the pod's devices
    /// to others, so it waits until they are unprepared. It also waits for the containers of a
    /// preempted pod, which a StatefulSet would otherwise run twice.
    pub(crate) fn reported_end(&self) -> Option<&Finished> {
        let is_preparing = self.sandbox == Sandbox::Creating && has_claims(&self.pod);
        let is_busy = is_preparing || self.devices.holds_claims || self.is_making_room();
        let is_early = is_busy && !is_terminal(&self.pod);
        self.finished.as_ref().filter(|_| !is_early)
    }
}
