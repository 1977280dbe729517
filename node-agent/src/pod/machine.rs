//! The state machine of a pod's lifecycle: takes observations and returns steps, without performing
//! I/O.
//!
//! The driver passes [`Input`]s to [`Machine::handle`], executes the steps that [`Machine::next`]
//! returns, and feeds their results back as inputs. Each step is returned only once, so `next` may
//! be called at any time. [`super::status::of`] derives the pod's status from this state.

mod container;
mod devices;
mod input;
mod invariants;
mod resize;
mod restart;
mod restore;
mod shutdown;
mod startup;
mod stop;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ContainerUser, Pod, PodSpec};
use k8s_openapi::jiff::Timestamp;

pub use self::container::{Activity, ContainerRecord, ImageRef, PostStart, RunState, Stopping};
pub use self::resize::Resizing;
pub use self::restore::{Restored, RestoredContainer, RestoredState};
pub use self::shutdown::Expulsion;
use super::backoff::Retry;
use super::restart::RestartPolicy;
use super::termination::Termination;
pub use crate::client::recorder::Note;
use crate::device::PodDevices;
use crate::eviction::Eviction;
use crate::limits::GRACE_DEFAULT_S;
use crate::spec::{ContainerKind, spec_of};
pub use crate::spec::{StartFailure, containers_of};

/// An observation. `container` is an index into [`Machine::containers`].
#[derive(Debug, Clone)]
pub enum Input {
    /// The object in the API changed.
    Pod(Arc<Pod>),
    /// The object no longer exists in the API, e.g. after a forced deletion.
    Gone,
    /// The node has no room for a resize, for this reason, or has found it.
    ResizeDeferred(Option<String>),
    Resized {
        error: Option<String>,
    },
    /// The node has no room for the pod.
    Rejected {
        reason: &'static str,
        message: String,
    },
    /// The node needs what the pod uses, or the pod exceeds a limit.
    Evicted(Eviction),
    VolumesReady,
    VolumesFailed {
        message: String,
    },
    SandboxReady {
        ips: Vec<String>,
    },
    SandboxFailed {
        message: String,
    },
    SandboxRemoved,
    /// The pod's shim died, and all its processes with it.
    SandboxLost,
    ImageReady {
        container: usize,
        image: ImageRef,
    },
    ImageFailed {
        container: usize,
        reason: &'static str,
        message: String,
    },
    Started {
        container: usize,
        attempt: u32,
        container_id: String,
        at: Timestamp,
        user: Option<ContainerUser>,
    },
    StartFailed {
        container: usize,
        attempt: u32,
        failure: StartFailure,
    },
    PostStartEnded {
        container: usize,
        attempt: u32,
        is_success: bool,
    },
    PreStopEnded {
        container: usize,
        attempt: u32,
    },
    Exited {
        container: usize,
        termination: Termination,
    },
    Probed {
        container: usize,
        attempt: u32,
        verdict: Verdict,
    },
    VolumesRemoved,
    TornDown,
    Deleted,
}

/// The result of a container's probes, after applying thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Started,
    Ready,
    NotReady,
    /// A startup or liveness probe failed, so the container must be restarted.
    Failed {
        probe: &'static str,
        grace_s: Option<i64>,
    },
}

/// An action for the driver. The arrow points to the resulting inputs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// → `VolumesReady` | `VolumesFailed`
    PrepareVolumes,
    /// Prepare the pod's claims first → `SandboxReady` | `SandboxFailed`
    CreateSandbox,
    /// → `ImageReady` | `ImageFailed`
    EnsureImage {
        container: usize,
    },
    /// → `Started` | `StartFailed`, later `Exited`
    Start {
        container: usize,
        attempt: u32,
    },
    /// Give the pod and these running containers the resources in their spec → `Resized`
    Resize {
        containers: Vec<usize>,
    },
    /// Run the container's `postStart` hook → `PostStartEnded`
    PostStart {
        container: usize,
        attempt: u32,
    },
    /// Run the container's `preStop` hook, at most for the grace period → `PreStopEnded`
    PreStop {
        container: usize,
        attempt: u32,
        grace_s: i64,
    },
    /// Send the stop signal, and SIGKILL after the grace period → `Exited`
    Stop {
        container: usize,
        grace_s: i64,
    },
    /// → `SandboxRemoved`
    RemoveSandbox,
    /// Remove the volumes of a finished pod, which keeps its logs → `VolumesRemoved`
    RemoveVolumes,
    /// Remove volumes, logs and other files of the pod → `TornDown`
    TearDown,
    /// Delete the object from the API, after its last status update → `Deleted`
    Delete,
    RecordEvent(Note),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Next {
    pub steps: Vec<Step>,
    /// When to call [`Machine::next`] again if there is no input before.
    pub wake: Option<Timestamp>,
}

impl Next {
    fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sandbox {
    Absent,
    Creating,
    Ready,
    /// The shim died. Leftovers must be removed.
    Lost,
    Removing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Volumes {
    Pending,
    Preparing,
    Ready,
    Removing,
    Removed,
    TearingDown,
    TornDown,
}

/// Why the pod must stop although its containers could continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Deleted,
    Deadline,
    Evicted,
    /// The pod no longer exists in the API, so its status is not reported.
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

/// How the pod ends, which never changes. It is decided when the pod begins to stop, and
/// [reported](Machine::reported_end) later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finished {
    pub phase: Phase,
    pub reason: Option<String>,
    pub message: Option<String>,
}

#[derive(Debug)]
pub struct Machine {
    pub pod: Arc<Pod>,
    /// Init containers first, then the main ones, in the order of the spec, then ephemeral ones as
    /// they are added.
    pub containers: Vec<ContainerRecord>,
    /// The specs of the ephemeral containers, in any order.
    ephemeral: Vec<Container>,
    pub sandbox: Sandbox,
    /// The shim died before the creation of its sandbox was reported.
    is_new_sandbox_lost: bool,
    /// Addresses of the latest sandbox. The status keeps them after the pod has finished.
    pub ips: Vec<String>,
    pub volumes: Volumes,
    pub start_time: Timestamp,
    pub ending: Option<Ending>,
    pub finished: Option<Finished>,
    pub resizing: Resizing,
    /// Why the node has stopped the pod in favour of others.
    pub disruption: Option<String>,
    /// The driver keeps it up to date.
    pub(crate) devices: PodDevices,
    /// Nothing starts until the pods that still have what this one needs have left.
    pub(crate) awaits_room: bool,
    policy: RestartPolicy,
    stop_grace_s: i64,
    /// When the grace period of the whole pod ends.
    stop_by: Option<Timestamp>,
    sandbox_retry: Retry,
    volumes_retry: Retry,
    is_delete_requested: bool,
    is_over: bool,
    notes: Vec<Note>,
}

impl Machine {
    /// The state of a pod that was just bound to this node. For one that may already run, call
    /// [`Machine::restore`] next.
    pub fn new(pod: Arc<Pod>, now: Timestamp) -> Self {
        let spec = spec_of(&pod);
        let records = containers_of(spec)
            .map(|(kind, container)| ContainerRecord::new(kind, &container.name))
            .collect();
        let start_time = pod
            .status
            .as_ref()
            .and_then(|status| status.start_time.as_ref())
            .map_or(now, |time| time.0);

        let mut machine = Self {
            policy: RestartPolicy::of(spec),
            containers: records,
            ephemeral: Vec::new(),
            sandbox: Sandbox::Absent,
            is_new_sandbox_lost: false,
            ips: Vec::new(),
            volumes: Volumes::Pending,
            start_time,
            ending: None,
            finished: None,
            resizing: Resizing::of(spec),
            disruption: None,
            devices: PodDevices::default(),
            awaits_room: false,
            stop_grace_s: spec
                .termination_grace_period_seconds
                .unwrap_or(GRACE_DEFAULT_S),
            stop_by: None,
            sandbox_retry: Retry::default(),
            volumes_retry: Retry::default(),
            is_delete_requested: false,
            is_over: false,
            notes: Vec::new(),
            pod: pod.clone(),
        };

        machine.update_pod(pod, now);
        machine
    }

    /// Returns the steps to execute now.
    pub fn next(&mut self, now: Timestamp) -> Next {
        let mut next = Next::default();
        self.check_deadline(now, &mut next);
        self.check_finished();

        if self.ending.is_some() || self.finished.is_some() {
            self.shut_down(now, &mut next);
        } else if !self.awaits_room {
            self.start_up(now, &mut next);
        }
        self.assert_invariants();

        // Events first, so that they do not lag behind the pod's state.
        let mut steps: Vec<Step> = self.notes.drain(..).map(Step::RecordEvent).collect();
        steps.append(&mut next.steps);
        Next {
            steps,
            wake: next.wake,
        }
    }

    /// Whether the pod is removed from both node and API.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    pub fn spec(&self) -> &PodSpec {
        spec_of(&self.pod)
    }

    /// The grace period in the spec, which a deletion may override.
    fn spec_grace_s(&self) -> i64 {
        let grace_s = self.spec().termination_grace_period_seconds;
        grace_s.unwrap_or(GRACE_DEFAULT_S)
    }

    pub fn container_spec(&self, container: usize) -> &Container {
        let record = &self.containers[container];
        let found = match record.kind {
            ContainerKind::Ephemeral => self.ephemeral.iter().find(|spec| spec.name == record.name),
            _ => containers_of(self.spec())
                .nth(container)
                .map(|(_, spec)| spec),
        };

        found.expect(
            "invariant: there is a record for each container in the spec, which never loses one",
        )
    }

    /// The container whose processes an ephemeral container sees.
    pub fn target_of(&self, container: usize) -> Option<&str> {
        let name = &self.containers[container].name;
        let mut ephemeral = self.spec().ephemeral_containers.iter().flatten();
        let target = ephemeral
            .find(|spec| spec.name == *name)?
            .target_container_name
            .as_deref();
        target.filter(|target| !target.is_empty())
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.containers
            .iter()
            .position(|record| record.name == name)
    }

    /// `spec.containers{name}`, which identifies a container in Events.
    pub fn field_path(&self, container: usize) -> String {
        let record = &self.containers[container];
        let list = match record.kind {
            ContainerKind::Main => "containers",
            ContainerKind::Init | ContainerKind::Sidecar => "initContainers",
            ContainerKind::Ephemeral => "ephemeralContainers",
        };
        format!("spec.{list}{{{}}}", record.name)
    }

    fn note(
        &mut self,
        container: Option<usize>,
        is_warning: bool,
        reason: &'static str,
        message: String,
    ) {
        let field_path = container.map(|container| self.field_path(container));
        self.notes.push(Note {
            is_warning,
            reason,
            message,
            field_path,
        });
    }
}

/// The ephemeral containers of a pod as ordinary ones, whose fields they share.
fn ephemeral_of(spec: &PodSpec) -> Vec<Container> {
    let as_container = |ephemeral| {
        // Through text, because reading a `Value` would compile a second parser.
        let text = serde_json::to_value(ephemeral).ok()?.to_string();
        serde_json::from_str(&text).ok()
    };
    spec.ephemeral_containers
        .iter()
        .flatten()
        .filter_map(as_container)
        .collect()
}
