//! What holds whenever the machine has chosen its next steps.
//!
//! These depend only on the driver answering each step once. Nothing is asserted about the sandbox
//! or attempt numbers: a shim can die in any state, and attempts are also read from status and disk.

use super::{Activity, Ending, Machine, Volumes};

impl Machine {
    pub(super) fn assert_invariants(&self) {
        let is_torn_down = self.volumes == Volumes::TornDown;
        let is_removing_files = is_torn_down || self.volumes == Volumes::TearingDown;
        let is_removing_volumes =
            is_removing_files || matches!(self.volumes, Volumes::Removing | Volumes::Removed);

        assert!(
            !is_removing_volumes || self.finished.is_some(),
            "invariant: only a finished pod loses its volumes"
        );
        assert!(
            !is_removing_files || matches!(self.ending, Some(Ending::Deleted | Ending::Gone)),
            "invariant: only a deleted pod loses its logs"
        );
        assert!(
            is_torn_down || !(self.is_delete_requested || self.is_over),
            "invariant: the agent lets go of a pod only after it has removed its files"
        );

        for record in &self.containers {
            assert!(
                !is_removing_volumes || !record.is_active(),
                "invariant: volumes are removed only after all containers have ended"
            );
            assert!(
                record.activity != Activity::Starting || self.volumes == Volumes::Ready,
                "invariant: a container starts only while its volumes are ready"
            );
            assert!(
                !record.is_running() || record.activity == Activity::Idle,
                "invariant: a running container is not started again"
            );
            assert!(
                record.stopping.is_none() || record.is_running(),
                "invariant: only a running container is being stopped"
            );
        }
    }
}
