//! Starts a pod: prepares volumes, sandbox and images concurrently, then starts the containers in
//! order.

use k8s_openapi::api::core::v1::LifecycleHandler;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kontiki_rules::keywords::{ContainerReason, Keyword};

use super::{Activity, Machine, Next, PostStart, RunState, Sandbox, Step, Volumes};
use crate::pod::backoff::after;
use crate::pod::go_duration::go_duration;
use crate::spec::{ContainerKind, full_name, spec_of};

/// How long the status shows ErrImagePull before it changes to ImagePullBackOff.
const PULL_ERROR_SHOWN: SignedDuration = SignedDuration::from_secs(2);

impl Machine {
    pub(super) fn start_up(&mut self, now: Timestamp, next: &mut Next) {
        if self.volumes == Volumes::Pending {
            match self.volumes_retry.until(now) {
                Some(until) => next.wake_at(until),
                None => {
                    self.volumes = Volumes::Preparing;
                    next.steps.push(Step::PrepareVolumes);
                }
            }
        }

        match (&self.sandbox, self.sandbox_retry.until(now)) {
            (Sandbox::Absent, Some(until)) => next.wake_at(until),
            (Sandbox::Absent, None) => {
                self.sandbox = Sandbox::Creating;
                self.is_new_sandbox_lost = false;
                self.resizing.reset(spec_of(&self.pod));
                next.steps.push(Step::CreateSandbox);
            }
            (Sandbox::Lost, _) => {
                self.sandbox = Sandbox::Removing;
                next.steps.push(Step::RemoveSandbox);
            }
            (Sandbox::Creating | Sandbox::Ready | Sandbox::Removing, _) => {}
        }

        self.resize(now, next);
        self.follow_images(now, next);

        if self.is_restarting_all() {
            self.restart_all();
        }
        // No `else`: `restart_all` ends that state once all containers have stopped.
        if !self.is_restarting_all() {
            self.due()
                .into_iter()
                .for_each(|container| self.advance(container, now, next));
        }

        self.run_hooks(next);
        self.stop_for_restart(now, next);
    }

    /// The containers that should be running now.
    fn due(&self) -> Vec<usize> {
        // Ephemeral containers do not wait for others: they may be there to find out why those do
        // not start.
        let is_ephemeral =
            |container: &usize| self.containers[*container].kind == ContainerKind::Ephemeral;
        let mut due: Vec<usize> = (0..self.containers.len()).filter(is_ephemeral).collect();

        for (container, record) in self.containers.iter().enumerate() {
            match record.kind {
                ContainerKind::Init if record.has_succeeded() => {}
                ContainerKind::Init => {
                    due.push(container);
                    return due;
                }
                ContainerKind::Sidecar => {
                    due.push(container);
                    if !record.was_started {
                        return due;
                    }
                }
                ContainerKind::Main => due.push(container),
                ContainerKind::Ephemeral => {}
            }
        }
        due
    }

    /// Takes the next step towards starting a container.
    fn advance(&mut self, container: usize, now: Timestamp, next: &mut Next) {
        let record = &self.containers[container];
        if record.activity != Activity::Idle || record.is_running() {
            return;
        }
        if record
            .terminated()
            .is_some_and(|ended| !self.restarts(record, ended))
        {
            return;
        }

        if self.is_crash_looping(container, now, next) {
            return;
        }
        if !self.containers[container].is_image_ready {
            return self.find_image(container, now, next);
        }
        if let Some(until) = self.containers[container].start_retry.until(now) {
            return next.wake_at(until);
        }

        if self.volumes != Volumes::Ready
            || !matches!(self.sandbox, Sandbox::Ready)
            || self.awaits_hook(container)
        {
            return;
        }
        // The pod's cgroup may not have room for the container's new limits yet.
        if self.resizing.is_in_flight() {
            return;
        }

        let resources = self
            .container_spec(container)
            .resources
            .clone()
            .unwrap_or_default();
        let inherited = self.own_amounts();
        let record = &mut self.containers[container];
        let attempt = record.attempt.map_or(0, |last| last.saturating_add(1));
        record.resources = Some(resources);
        record.inherited = inherited;
        // A crash counts once, however often the start after it has to be retried.
        if record.ended().is_some()
            && record.start_retry == Default::default()
            && !record.restarts_for_update
        {
            record.crash_backoff.step(now);
        }

        record.activity = Activity::Starting;
        next.steps.push(Step::Start { container, attempt });
    }

    /// Whether an earlier container with a `postStart` hook starts for the first time. Service
    /// meshes rely on this order: the hook of their proxy waits until it is ready.
    fn awaits_hook(&self, container: usize) -> bool {
        if self.containers[container].kind == ContainerKind::Ephemeral {
            return false;
        }
        self.containers[..container]
            .iter()
            .enumerate()
            .any(|(earlier, record)| {
                let is_hook_pending =
                    record.is_running() && !record.is_up() && record.restart_grace_s.is_none();
                let is_starting = record.activity != Activity::Idle || is_hook_pending;
                let is_first = record.last.is_none() && record.terminated().is_none();
                record.kind == ContainerKind::Main
                    && is_starting
                    && is_first
                    && self.post_start_of(earlier).is_some()
            })
    }

    pub fn post_start_of(&self, container: usize) -> Option<&LifecycleHandler> {
        self.container_spec(container)
            .lifecycle
            .as_ref()?
            .post_start
            .as_ref()
    }

    fn run_hooks(&mut self, next: &mut Next) {
        for (container, record) in self.containers.iter_mut().enumerate() {
            if record.is_running() && record.post_start == PostStart::Due {
                record.post_start = PostStart::Running;
                next.steps.push(Step::PostStart {
                    container,
                    attempt: record.attempt.unwrap_or(0),
                });
            }
        }
    }

    /// Whether the restart of a container is still delayed. Changes its state from terminated to
    /// waiting.
    fn is_crash_looping(&mut self, container: usize, now: Timestamp, next: &mut Next) -> bool {
        let record = &self.containers[container];
        if record.restarts_for_update {
            return false;
        }
        let Some(ended) = record.ended() else {
            return false;
        };
        let Some(until) = record.crash_backoff.until(ended.finished_at, now) else {
            return false;
        };
        next.wake_at(until);

        // True only once per back-off, so the Event is not repeated.
        if record.terminated().is_some() {
            let name = record.name.clone();
            let delay = record.crash_backoff.delay();
            let pod = full_name(&self.pod);
            let message = format!(
                "back-off {} restarting failed container={name} pod={pod}",
                go_duration(delay)
            );
            self.containers[container].wait("CrashLoopBackOff", Some(message));
            self.note(
                Some(container),
                true,
                "BackOff",
                format!("Back-off restarting failed container {name} in pod {pod}"),
            );
        }
        true
    }

    fn find_image(&mut self, container: usize, now: Timestamp, next: &mut Next) {
        let image = self
            .container_spec(container)
            .image
            .clone()
            .unwrap_or_default();
        let record = &mut self.containers[container];
        let waiting = record.image_failure.as_ref().and_then(|failure| {
            Some((
                failure.clone(),
                record.image_backoff.until(failure.at, now)?,
            ))
        });

        let Some((failure, until)) = waiting else {
            record.activity = Activity::FindingImage;
            record.requested_image = Some(image).filter(|image| !image.is_empty());
            return next.steps.push(Step::EnsureImage { container });
        };

        next.wake_at(until);
        let is_shown_as_error = matches!(
            record.run,
            RunState::Waiting {
                reason: "ErrImagePull",
                ..
            }
        );
        if !ContainerReason::ErrImagePull.is(failure.reason) || !is_shown_as_error {
            return;
        }

        // The error stays in the status for a moment before it turns into `ImagePullBackOff`.
        let shown_until = after(failure.at, PULL_ERROR_SHOWN);
        if shown_until > now {
            return next.wake_at(shown_until);
        }

        let message = format!(
            "Back-off pulling image \"{image}\": ErrImagePull: {}",
            failure.message
        );
        record.wait("ImagePullBackOff", Some(message));
        self.note(
            Some(container),
            false,
            "BackOff",
            format!("Back-off pulling image \"{image}\""),
        );
        self.note(
            Some(container),
            true,
            "Failed",
            "Error: ImagePullBackOff".to_owned(),
        );
    }
}
