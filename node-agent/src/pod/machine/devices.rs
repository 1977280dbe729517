//! What devices mean for a pod's lifecycle.

use k8s_openapi::jiff::Timestamp;

use super::{Machine, Sandbox};
use crate::device::claims::has_claims;

impl Machine {
    /// The result of `CreateSandbox`, if the pod's claims could not be prepared before.
    pub(crate) fn on_claims_failed(&mut self, error: &str, now: Timestamp) {
        self.sandbox = Sandbox::Absent;
        self.sandbox_retry.failed(now);
        let message = format!("Failed to prepare dynamic resources: {error}");
        self.note(None, true, "FailedPrepareDynamicResources", message);
    }

    /// Whether devices of the pod's claims are prepared, or may be in a moment.
    pub(super) fn holds_devices(&self) -> bool {
        let is_preparing = self.sandbox == Sandbox::Creating && has_claims(&self.pod);
        is_preparing || self.devices.holds_claims
    }
}
