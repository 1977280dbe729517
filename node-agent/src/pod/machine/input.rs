//! Applies observations to the state. `startup` and `shutdown` decide what follows from them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;

use super::container::ImageFailure;
use super::stop::seconds_until;
use super::{
    Activity, ContainerRecord, Ending, Finished, Input, Machine, Phase, PostStart, RunState,
    Sandbox, Verdict, Volumes, ephemeral_of,
};
use crate::limits::{GRACE_DEFAULT_S, ORPHAN_GRACE_S};
use crate::pod::termination::{self, Termination};
use crate::spec::{ContainerKind, StartFailure};

impl Machine {
    pub fn handle(&mut self, input: Input, now: Timestamp) {
        match input {
            Input::Pod(pod) => self.update_pod(pod, now),
            Input::Gone => {
                self.ending = Some(Ending::Gone);
                self.stop_grace_s = self.stop_grace_s.min(ORPHAN_GRACE_S);
            }
            Input::ResizeDeferred(reason) => self.on_resize_deferred(reason),
            Input::Resized { error } => self.on_resized(error, now),
            Input::Rejected { reason, message } => {
                self.note(None, true, reason, message.clone());
                self.finished = Some(Finished {
                    phase: Phase::Failed,
                    reason: Some(reason.to_owned()),
                    message: Some(message),
                });
            }
            Input::Evicted(eviction) => self.on_evicted(eviction),
            Input::VolumesReady => {
                self.volumes_retry.succeeded();
                self.volumes = Volumes::Ready;
            }
            Input::VolumesFailed { message } => {
                self.volumes = Volumes::Pending;
                self.volumes_retry.failed(now);
                self.note(None, true, "FailedMount", message);
            }
            Input::SandboxReady { ips } => {
                self.sandbox_retry.succeeded();
                self.ips = ips;
                self.sandbox = Sandbox::Ready;
                if self.is_new_sandbox_lost {
                    self.on_sandbox_lost(now);
                }
            }
            Input::SandboxFailed { message } => {
                self.sandbox = Sandbox::Absent;
                self.sandbox_retry.failed(now);
                self.note(
                    None,
                    true,
                    "FailedCreatePodSandBox",
                    format!("Failed to create pod sandbox: {message}"),
                );
            }
            Input::SandboxRemoved => self.sandbox = Sandbox::Absent,
            Input::SandboxLost => self.on_sandbox_lost(now),
            Input::ImageReady { container, image } => {
                let record = &mut self.containers[container];
                record.activity = Activity::Idle;
                record.is_image_ready = true;
                record.image_failure = None;
                record.image = Some(image);
            }
            Input::ImageFailed {
                container,
                reason,
                message,
            } => self.on_image_failed(container, reason, message, now),
            Input::Started {
                container,
                attempt,
                container_id,
                at,
                user,
            } => {
                self.containers[container].user = user;
                self.on_started(container, attempt, container_id, at)
            }
            Input::StartFailed {
                container,
                attempt,
                failure,
            } => self.on_start_failed(container, attempt, failure, now),
            Input::PostStartEnded {
                container,
                attempt,
                is_success,
            } => self.on_post_start_ended(container, attempt, is_success),
            Input::PreStopEnded { container, attempt } => {
                self.on_pre_stop_ended(container, attempt)
            }
            Input::Exited {
                container,
                termination,
            } => self.on_exited(container, termination),
            Input::Probed {
                container,
                attempt,
                verdict,
            } => self.on_probed(container, attempt, verdict),
            Input::VolumesRemoved => self.volumes = Volumes::Removed,
            Input::TornDown => self.volumes = Volumes::TornDown,
            Input::Deleted => self.is_over = true,
        }
    }

    pub(super) fn update_pod(&mut self, pod: Arc<Pod>, now: Timestamp) {
        let before = std::mem::replace(&mut self.pod, pod);
        let ephemeral = ephemeral_of(self.spec());
        // One that has disappeared may still be running.
        self.ephemeral
            .retain(|old| ephemeral.iter().all(|new| new.name != old.name));
        for spec in ephemeral {
            if self.find(&spec.name).is_none() {
                self.containers
                    .push(ContainerRecord::new(ContainerKind::Ephemeral, &spec.name));
            }
            self.ephemeral.push(spec);
        }

        let meta = &self.pod.metadata;
        let Some(deadline) = &meta.deletion_timestamp else {
            return;
        };
        // A repeated deletion matters only if it has another grace period.
        let is_deleted = self.ending == Some(Ending::Deleted);
        if is_deleted
            && before.metadata.deletion_grace_period_seconds == meta.deletion_grace_period_seconds
        {
            return;
        }

        let grace_s = meta
            .deletion_grace_period_seconds
            .unwrap_or(GRACE_DEFAULT_S);
        // An agent that was down has missed part of the grace period, but must not extend it.
        let grace_s = seconds_until(deadline.0, now).max(1).min(grace_s);
        self.stop_grace_s = if is_deleted {
            self.stop_grace_s.min(grace_s)
        } else {
            grace_s
        };

        if self.ending != Some(Ending::Gone) {
            self.ending = Some(Ending::Deleted);
        }
    }

    fn on_image_failed(
        &mut self,
        container: usize,
        reason: &'static str,
        message: String,
        now: Timestamp,
    ) {
        let record = &mut self.containers[container];
        record.activity = Activity::Idle;
        record.image_backoff.step(now);
        record.image_failure = Some(ImageFailure {
            at: now,
            reason,
            message: message.clone(),
        });
        record.wait(reason, Some(message));
        self.note(Some(container), true, "Failed", format!("Error: {reason}"));
    }

    fn on_started(&mut self, container: usize, attempt: u32, container_id: String, at: Timestamp) {
        let has_hook = self.post_start_of(container).is_some();
        let name = self.containers[container].name.clone();
        self.note_created(container);
        self.note(
            Some(container),
            false,
            "Started",
            format!("Started container {name}"),
        );

        let record = &mut self.containers[container];
        record.activity = Activity::Idle;
        record.restarts_for_update = false;
        record.start_retry.succeeded();
        if record
            .terminated()
            .is_some_and(|termination| termination.attempt == attempt)
        {
            // The exit was reported before the start.
            return;
        }

        // The shim's death has overtaken its reply, so no exit will be reported.
        if matches!(self.sandbox, Sandbox::Lost | Sandbox::Removing) {
            let ended = termination::unknown(attempt, container_id, Some(at), at);
            return self.on_exited(container, ended);
        }

        record.last = record.terminated().cloned().or(record.last.take());
        record.run = RunState::Running {
            container_id,
            started_at: at,
        };
        record.attempt = Some(attempt);
        record.post_start = if has_hook {
            PostStart::Due
        } else {
            PostStart::Ended
        };
        record.is_started = false;
        record.is_ready = false;
        record.stopping = None;
        record.restart_grace_s = None;

        if !has_hook {
            self.on_up(container);
        }
    }

    fn note_created(&mut self, container: usize) {
        let message = format!("Created container: {}", self.containers[container].name);
        self.note(Some(container), false, "Created", message);
    }

    /// Without probes, a container is ready as soon as it is up.
    fn on_up(&mut self, container: usize) {
        let probes = self.container_spec(container);
        let has_startup = probes.startup_probe.is_some();
        let has_readiness = probes.readiness_probe.is_some();
        let record = &mut self.containers[container];
        record.is_started = !has_startup;
        record.was_started |= record.is_started;
        record.is_ready = !has_startup && !has_readiness && record.kind != ContainerKind::Ephemeral;
    }

    fn on_post_start_ended(&mut self, container: usize, attempt: u32, is_success: bool) {
        let record = &mut self.containers[container];
        // The result may come after its container has exited or restarted.
        if !record.is_running() || record.attempt != Some(attempt) || self.ending.is_some() {
            return;
        }

        if is_success {
            record.post_start = PostStart::Ended;
            return self.on_up(container);
        }

        self.containers[container].restart_grace_s = Some(self.spec_grace_s());
        self.note(
            Some(container),
            true,
            "FailedPostStartHook",
            "PostStartHook failed".to_owned(),
        );
        self.note(
            Some(container),
            false,
            "Killing",
            "FailedPostStartHook".to_owned(),
        );
    }

    fn on_start_failed(
        &mut self,
        container: usize,
        attempt: u32,
        failure: StartFailure,
        now: Timestamp,
    ) {
        let record = &mut self.containers[container];
        record.activity = Activity::Idle;

        let (reason, message) = match failure {
            StartFailure::Config(message) => ("CreateContainerConfigError", message),
            StartFailure::Create(message) => {
                // The image may have been removed meanwhile.
                record.is_image_ready = false;
                ("CreateContainerError", message)
            }
            // Another container may have been first.
            StartFailure::Rejected { .. } if self.finished.is_some() => return,
            StartFailure::Rejected { reason, message } => {
                return self.handle(Input::Rejected { reason, message }, now);
            }
            StartFailure::Command {
                container_id,
                message,
            } => {
                record.attempt = Some(attempt);
                record.start_retry.succeeded();
                record.restarts_for_update = false;

                self.note_created(container);
                self.note(Some(container), true, "Failed", format!("Error: {message}"));
                let termination = Termination {
                    attempt,
                    container_id,
                    exit_code: termination::EXIT_CODE_START_ERROR,
                    reason: termination::START_ERROR.to_owned(),
                    message: Some(message),
                    started_at: None,
                    finished_at: now,
                };
                return self.on_exited(container, termination);
            }
        };

        record.start_retry.failed(now);
        record.wait(reason, Some(message.clone()));
        self.note(Some(container), true, "Failed", format!("Error: {message}"));
    }

    fn on_exited(&mut self, container: usize, termination: Termination) {
        let record = &mut self.containers[container];
        // The runtime repeats an exit until it is acknowledged.
        let is_known = record
            .terminated()
            .or(record.last.as_ref())
            .is_some_and(|known| known.container_id == termination.container_id);
        if is_known && !termination.container_id.is_empty() {
            return;
        }

        // A restarted agent also gets the exits of instances that have been replaced since.
        let is_replaced = match &record.run {
            RunState::Running { container_id, .. } => {
                *container_id != termination.container_id
                    && record.attempt > Some(termination.attempt)
            }
            RunState::Terminated(ended) => ended.attempt > termination.attempt,
            RunState::Waiting { .. } => false,
        };
        if is_replaced {
            if record
                .last
                .as_ref()
                .is_none_or(|last| last.attempt <= termination.attempt)
            {
                record.last = Some(termination);
            }
            return;
        }

        record.last = record.terminated().cloned().or(record.last.take());
        record.attempt = Some(record.attempt.unwrap_or(0).max(termination.attempt));
        record.run = RunState::Terminated(termination);
        // The image is looked up again, so that the pull policy applies to each start.
        record.is_ready = false;
        record.is_started = false;
        record.is_image_ready = false;
        record.stopping = None;
        record.restart_grace_s = None;
    }

    fn on_probed(&mut self, container: usize, attempt: u32, verdict: Verdict) {
        let has_readiness = self.container_spec(container).readiness_probe.is_some();
        let record = &mut self.containers[container];
        // The verdict may be about an earlier instance.
        if !record.is_running() || record.attempt != Some(attempt) {
            return;
        }

        match verdict {
            Verdict::Started => {
                record.is_started = true;
                record.was_started = true;
                record.is_ready = !has_readiness;
            }
            Verdict::Ready => record.is_ready = record.is_started,
            Verdict::NotReady => record.is_ready = false,
            Verdict::Failed { probe, grace_s } => {
                record.is_ready = false;
                let name = record.name.clone();
                let default_s = self.spec_grace_s();
                self.containers[container].restart_grace_s = Some(grace_s.unwrap_or(default_s));
                self.note(
                    Some(container),
                    false,
                    "Killing",
                    format!("Container {name} failed {probe} probe, will be restarted"),
                );
            }
        }
    }

    fn on_sandbox_lost(&mut self, now: Timestamp) {
        // With two steps in flight, the result of one could be applied to the next sandbox.
        match self.sandbox {
            Sandbox::Creating => self.is_new_sandbox_lost = true,
            Sandbox::Removing => {}
            Sandbox::Absent | Sandbox::Ready | Sandbox::Lost => self.sandbox = Sandbox::Lost,
        }

        for container in 0..self.containers.len() {
            let record = &self.containers[container];
            let RunState::Running {
                container_id,
                started_at,
            } = record.run.clone()
            else {
                continue;
            };
            let attempt = record.attempt.unwrap_or(0);
            self.on_exited(
                container,
                termination::unknown(attempt, container_id, Some(started_at), now),
            );
        }

        self.initialize_again();
    }
}
