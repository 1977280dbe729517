//! Why containers start again: their policy, a rule that restarts the whole pod, a new sandbox, or
//! a changed spec.

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{Activity, ContainerRecord, Machine, Next};
use crate::pod::backoff::{Backoff, after};
use crate::pod::restart::{RestartPolicy, RuleAction, rule_action};
use crate::pod::termination::{EXIT_CODE_UNKNOWN, Termination};
use crate::spec::{ContainerKind, containers_of};

/// How long a container keeps running after its image has changed. A kubelet takes about this long
/// to report the stop, and clients such as the conformance suite expect a pod that they have just
/// patched to be still ready.
const IMAGE_CHANGE_DELAY: SignedDuration = SignedDuration::from_secs(1);

impl Machine {
    /// Whether the container starts again after this end.
    pub(super) fn restarts(&self, record: &ContainerRecord, ended: &Termination) -> bool {
        // Ephemeral containers are not in this list, and never restart.
        let Some((_, spec)) = containers_of(self.spec()).find(|(_, spec)| spec.name == record.name)
        else {
            return false;
        };

        record.restarts_for_update
            || self.is_restarting_all()
            || rule_action(spec, ended.exit_code).is_some()
            || RestartPolicy::of_container(spec)
                .unwrap_or(self.policy)
                .restarts(record.kind, ended.exit_code)
    }

    /// Whether the container's policy forbids another start after an end that nobody has seen.
    pub(crate) fn runs_once(&self, container: usize) -> bool {
        let policy =
            RestartPolicy::of_container(self.container_spec(container)).unwrap_or(self.policy);
        !policy.restarts(self.containers[container].kind, EXIT_CODE_UNKNOWN)
    }

    /// Whether all containers are restarting. That lasts from the exit that triggers the rule until
    /// all other containers have stopped.
    pub fn is_restarting_all(&self) -> bool {
        let records = self.containers.iter().zip(containers_of(self.spec()));
        let mut actions = records
            .filter_map(|(record, (_, spec))| rule_action(spec, record.terminated()?.exit_code));
        self.ending.is_none()
            && self.finished.is_none()
            && actions.any(|action| action == RuleAction::RestartAllContainers)
    }

    /// Kills the containers, and then starts over with the init containers. Sandbox and volumes
    /// stay.
    pub(super) fn restart_all(&mut self) {
        let is_lasting = |record: &ContainerRecord| record.kind != ContainerKind::Ephemeral;
        let have_stopped = !self
            .containers
            .iter()
            .any(|record| is_lasting(record) && record.is_active());

        for record in self
            .containers
            .iter_mut()
            .filter(|record| is_lasting(record))
        {
            if have_stopped {
                record.wait("ContainerCreating", None);
                record.was_started = false;
            } else if record.is_running() {
                record.restart_grace_s = Some(0);
            }
        }
    }

    /// Runs the init containers again in a new sandbox, because they may have configured the one
    /// that was lost.
    pub(super) fn initialize_again(&mut self) {
        let has_work = self.containers.iter().any(|record| {
            record.kind == ContainerKind::Main
                && record
                    .ended()
                    .is_none_or(|ended| self.restarts(record, ended))
        });
        if self.ending.is_some() || self.finished.is_some() || self.has_failed_init() || !has_work {
            return;
        }

        self.note(
            None,
            false,
            "SandboxChanged",
            "Pod sandbox changed, it will be killed and re-created.".to_owned(),
        );

        for record in &mut self.containers {
            record.was_started = false;
            if record.kind == ContainerKind::Init && record.has_succeeded() {
                record.wait("PodInitializing", None);
            }
        }
    }

    /// Whether an init container has failed for good.
    pub(super) fn has_failed_init(&self) -> bool {
        self.containers.iter().any(|record| {
            let is_final =
                |ended: &Termination| ended.exit_code != 0 && !self.restarts(record, ended);
            record.kind == ContainerKind::Init && record.terminated().is_some_and(is_final)
        })
    }

    /// Replaces containers whose image has changed in the spec. A new image resets the back-off.
    pub(super) fn follow_images(&mut self, now: Timestamp, next: &mut Next) {
        for container in 0..self.containers.len() {
            // Put back below only while the image still differs, so a reverted change is forgotten.
            let outdated_since = self.containers[container].outdated_since.take();
            let record = &self.containers[container];
            let is_changed = record.requested_image.is_some()
                && record.requested_image != self.container_spec(container).image;
            if !is_changed || record.activity != Activity::Idle {
                continue;
            }

            let record = &mut self.containers[container];
            if !record.is_running() {
                record.requested_image = None;
                record.is_image_ready = false;
                record.image_failure = None;
                record.image_backoff = Backoff::default();
                record.crash_backoff = Backoff::default();
            } else if record.kind != ContainerKind::Init {
                let due = after(
                    *record.outdated_since.insert(outdated_since.unwrap_or(now)),
                    IMAGE_CHANGE_DELAY,
                );
                if now < due {
                    next.wake_at(due);
                } else {
                    self.restart_for_update(container, "definition changed, will be restarted");
                }
            }
        }
    }

    pub(super) fn restart_for_update(&mut self, container: usize, why: &str) {
        let grace_s = self.spec_grace_s();
        let record = &mut self.containers[container];
        if !record.restarts_for_update {
            record.restarts_for_update = true;
            record.restart_grace_s = Some(grace_s);
            let message = format!("Container {} {why}", record.name);
            self.note(Some(container), false, "Killing", message);
        }
    }
}
