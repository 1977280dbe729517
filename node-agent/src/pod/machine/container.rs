//! The state of one container.

use k8s_openapi::api::core::v1::{ContainerUser, ResourceRequirements};
use k8s_openapi::jiff::Timestamp;

use crate::pod::backoff::{Backoff, Retry};
use crate::pod::termination::Termination;
use crate::spec::ContainerKind;
use crate::spec::resources::Amounts;

/// A container's image as shown in its status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageRef {
    pub name: String,
    /// `repository@sha256:…`, or the image's id if it came from no registry.
    pub id: String,
}

/// The container's state as shown in its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunState {
    Waiting {
        reason: &'static str,
        message: Option<String>,
    },
    Running {
        container_id: String,
        started_at: Timestamp,
    },
    Terminated(Termination),
}

/// The step in flight for a container. Not part of the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Idle,
    FindingImage,
    Starting,
}

/// The `postStart` hook of the running instance. Until it has ended, the status shows the container
/// as waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PostStart {
    /// The hook has ended, or there is none.
    Ended,
    Due,
    Running,
}

/// How far the running instance has been stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopping {
    /// The end of the grace period. It can only move closer.
    pub deadline: Timestamp,
    pub is_hook_running: bool,
    /// The deadline for which the latest `Stop` step was issued.
    pub issued: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub struct ContainerRecord {
    pub kind: ContainerKind,
    pub name: String,
    pub run: RunState,
    pub activity: Activity,
    pub post_start: PostStart,
    /// The previous instance.
    pub last: Option<Termination>,
    /// The latest start, counted from 0, and so the restart count. `None` before the first start.
    pub attempt: Option<u32>,
    pub image: Option<ImageRef>,
    /// What the spec named when the image was looked up.
    pub requested_image: Option<String>,
    /// Since when the spec names another image than the running instance has.
    pub outdated_since: Option<Timestamp>,
    pub user: Option<ContainerUser>,
    /// Some instance was started since the pod last began with its init containers. Later
    /// containers wait only for the first start of a sidecar.
    pub was_started: bool,
    /// Whether the image for the next start is available.
    pub is_image_ready: bool,
    pub image_failure: Option<ImageFailure>,
    pub image_backoff: Backoff,
    pub crash_backoff: Backoff,
    pub start_retry: Retry,
    pub is_ready: bool,
    /// The `postStart` hook and the startup probe have succeeded, or there are none.
    pub is_started: bool,
    pub stopping: Option<Stopping>,
    /// Set if a probe or a resize requires a restart: the grace period for it.
    pub restart_grace_s: Option<i64>,
    /// The container starts again with a changed spec, whatever its exit code and the pod's restart
    /// policy.
    pub restarts_for_update: bool,
    /// What the latest instance has. `None` if a previous agent did not report it.
    pub resources: Option<ResourceRequirements>,
    /// The pod's own amounts when the instance got its resources. They stand in for limits that it
    /// lacks.
    pub inherited: Amounts,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFailure {
    pub at: Timestamp,
    pub reason: &'static str,
    pub message: String,
}

impl ContainerRecord {
    pub fn new(kind: ContainerKind, name: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            run: RunState::Waiting {
                reason: "ContainerCreating",
                message: None,
            },
            activity: Activity::Idle,
            post_start: PostStart::Ended,
            last: None,
            attempt: None,
            image: None,
            requested_image: None,
            outdated_since: None,
            user: None,
            was_started: false,
            is_image_ready: false,
            image_failure: None,
            image_backoff: Backoff::default(),
            crash_backoff: Backoff::default(),
            start_retry: Retry::default(),
            is_ready: false,
            is_started: false,
            stopping: None,
            restart_grace_s: None,
            restarts_for_update: false,
            resources: None,
            inherited: Amounts::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(self.run, RunState::Running { .. })
    }

    /// Runs, and has finished its `postStart` hook.
    pub fn is_up(&self) -> bool {
        self.is_running() && self.post_start == PostStart::Ended
    }

    /// A process exists or is being started.
    pub fn is_active(&self) -> bool {
        self.is_running() || self.activity == Activity::Starting
    }

    pub fn terminated(&self) -> Option<&Termination> {
        match &self.run {
            RunState::Terminated(termination) => Some(termination),
            RunState::Waiting { .. } | RunState::Running { .. } => None,
        }
    }

    /// The instance that a restart would replace.
    pub fn ended(&self) -> Option<&Termination> {
        match &self.run {
            RunState::Terminated(termination) => Some(termination),
            RunState::Waiting { .. } => self.last.as_ref(),
            RunState::Running { .. } => None,
        }
    }

    pub fn has_succeeded(&self) -> bool {
        self.terminated()
            .is_some_and(|termination| termination.exit_code == 0)
    }

    /// Sets the state to waiting. A terminated instance moves to `last`.
    pub fn wait(&mut self, reason: &'static str, message: Option<String>) {
        let previous = std::mem::replace(&mut self.run, RunState::Waiting { reason, message });
        if let RunState::Terminated(termination) = previous {
            self.last = Some(termination);
        }
    }
}
