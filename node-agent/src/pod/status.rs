//! Computes a pod's `status` from its state machine: phase, conditions and container states.
//!
//! Conditions of other components are kept, and transition times change only with a condition's
//! status. [`super::status_patch`] sends the result.

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, HostIP, PodCondition, PodIP, PodSpec, PodStatus,
    ResourceRequirements, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{ContainerReason, Keyword};

use super::machine::{ContainerRecord, Machine, Phase, Resizing, RunState, Sandbox};
use super::termination::Termination;
use crate::limits::POD_TERMINATION_MESSAGES_BYTES_MAX;
use crate::spec::ContainerKind;
use crate::spec::resources::{qos_class, reported_total};
use crate::volume::read_only;

/// Prefix of container ids in the API.
pub(crate) const ID_SCHEME: &str = "kontiki://";

const RESTARTING_ALL: &str = "AllContainersRestarting";
pub(super) const RESIZE_PENDING: &str = "PodResizePending";
const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
/// Conditions that this agent removes once they are over.
pub(super) const TRANSIENT: [&str; 3] = [RESIZE_PENDING, RESIZE_IN_PROGRESS, RESTARTING_ALL];

/// `previous` is the last result, which may be newer than the object from the API.
pub(crate) fn of(
    machine: &Machine,
    previous: Option<&PodStatus>,
    host_ips: &[String],
    now: Timestamp,
) -> PodStatus {
    let statuses = |kinds: &[ContainerKind]| -> Vec<ContainerStatus> {
        let records = machine
            .containers
            .iter()
            .enumerate()
            .filter(|(_, record)| kinds.contains(&record.kind));
        records
            .map(|(container, record)| container_status(machine, container, record))
            .collect()
    };
    let by_name = |kind: ContainerKind| {
        let mut statuses = statuses(&[kind]);
        statuses.sort_by(|one, other| one.name.cmp(&other.name));
        statuses
    };
    let some =
        |statuses: Vec<ContainerStatus>| Some(statuses).filter(|statuses| !statuses.is_empty());

    let finished = machine.reported_end();
    let phase = phase(machine);
    PodStatus {
        observed_generation: machine.pod.metadata.generation,
        phase: Some(phase_name(phase).to_owned()),
        reason: finished.and_then(|finished| finished.reason.clone()),
        message: finished.and_then(|finished| finished.message.clone()),
        conditions: Some(conditions(machine, previous, phase, now)),
        host_ip: host_ips.first().cloned(),
        host_ips: Some(
            host_ips
                .iter()
                .map(|ip| HostIP { ip: ip.clone() })
                .collect(),
        ),
        pod_ip: machine.ips.first().cloned(),
        pod_ips: Some(
            machine
                .ips
                .iter()
                .map(|ip| PodIP { ip: ip.clone() })
                .collect(),
        )
        .filter(|ips: &Vec<_>| !ips.is_empty()),
        start_time: Some(Time(machine.start_time)),
        // The class is immutable, whatever an unfinished resize has left in the spec.
        qos_class: (machine.pod.status.as_ref())
            .and_then(|stored| stored.qos_class.clone())
            .or_else(|| Some(qos_class(machine.spec()).name().to_owned())),
        allocated_resources: reported_total(machine.spec()).requests,
        resources: Some(machine.total_resources())
            .filter(|total| *total != ResourceRequirements::default()),
        // As with the kubelet, init containers keep the order of the spec, and the others are
        // sorted by name.
        init_container_statuses: some(statuses(&[ContainerKind::Init, ContainerKind::Sidecar])),
        container_statuses: Some(by_name(ContainerKind::Main)),
        ephemeral_container_statuses: some(by_name(ContainerKind::Ephemeral)),
        ..PodStatus::default()
    }
}

pub(crate) fn phase(machine: &Machine) -> Phase {
    if let Some(finished) = machine.reported_end() {
        return finished.phase;
    }
    let mut init = machine
        .containers
        .iter()
        .filter(|record| record.kind == ContainerKind::Init);
    let is_pod_initialized = init.all(ContainerRecord::has_succeeded);
    let was_ever_started = |record: &ContainerRecord| {
        record.is_up() || record.terminated().is_some() || record.last.is_some()
    };
    let mut mains = machine
        .containers
        .iter()
        .filter(|record| record.kind == ContainerKind::Main);
    if is_pod_initialized && mains.all(was_ever_started) {
        Phase::Running
    } else {
        Phase::Pending
    }
}

/// Whether the container no longer delays the start of later ones.
fn is_initialized(record: &ContainerRecord) -> bool {
    match record.kind {
        ContainerKind::Main | ContainerKind::Ephemeral => true,
        ContainerKind::Init => record.has_succeeded(),
        ContainerKind::Sidecar => record.was_started,
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Pending => "Pending",
        Phase::Running => "Running",
        Phase::Succeeded => "Succeeded",
        Phase::Failed => "Failed",
    }
}

/// A condition that this agent sets.
struct OwnCondition {
    type_: &'static str,
    is_true: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

fn conditions(
    machine: &Machine,
    previous: Option<&PodStatus>,
    phase: Phase,
    now: Timestamp,
) -> Vec<PodCondition> {
    let reported = conditions_of(previous);
    let existing = conditions_of(machine.pod.status.as_ref());
    let own = own_conditions(machine, phase);

    let condition = |own: &OwnCondition| {
        let status = if own.is_true { "True" } else { "False" };
        let before = reported
            .iter()
            .chain(existing)
            .find(|condition| condition.type_ == own.type_);
        let unchanged = before
            .filter(|before| before.status == status)
            .and_then(|before| before.last_transition_time.clone());
        PodCondition {
            type_: own.type_.to_owned(),
            status: status.to_owned(),
            reason: own.reason.map(str::to_owned),
            message: own.message.clone(),
            last_transition_time: Some(unchanged.unwrap_or(Time(now))),
            observed_generation: machine.pod.metadata.generation,
            ..PodCondition::default()
        }
    };

    let is_foreign = |condition: &&PodCondition| {
        !TRANSIENT.contains(&condition.type_.as_str())
            && own.iter().all(|own| own.type_ != condition.type_)
    };
    own.iter()
        .map(condition)
        .chain(existing.iter().filter(is_foreign).cloned())
        .collect()
}

pub(super) fn conditions_of(status: Option<&PodStatus>) -> &[PodCondition] {
    status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default()
}

/// The types of the conditions that this agent sets now.
pub(super) fn own_types(machine: &Machine) -> Vec<&'static str> {
    own_conditions(machine, phase(machine))
        .iter()
        .map(|own| own.type_)
        .collect()
}

fn own_conditions(machine: &Machine, phase: Phase) -> Vec<OwnCondition> {
    let mut own: Vec<OwnCondition> = lifecycle_conditions(machine, phase).into();
    own.extend(resize_conditions(machine));

    // Only with the terminal phase, as from a kubelet: a reboot may forget the end.
    let disruption = machine.reported_end().and(machine.disruption.clone());
    own.extend(disruption.map(|message| OwnCondition {
        type_: "DisruptionTarget",
        is_true: true,
        reason: Some("TerminationByKubelet"),
        message: Some(message),
    }));

    if machine.is_restarting_all() {
        own.push(OwnCondition {
            type_: RESTARTING_ALL,
            is_true: true,
            reason: Some("RestartAllContainersStarted"),
            message: None,
        });
    }

    // The binding has set it too, but without the generation.
    own.push(OwnCondition {
        type_: "PodScheduled",
        is_true: true,
        reason: None,
        message: None,
    });
    own
}

/// Returns the conditions that exist only during a resize.
fn resize_conditions(machine: &Machine) -> impl Iterator<Item = OwnCondition> {
    let Resizing {
        deferred, error, ..
    } = &machine.resizing;
    // A pod that ends will never get the room.
    let is_ending = machine.ending.is_some() || machine.finished.is_some();
    let pending = deferred
        .clone()
        .filter(|_| !is_ending)
        .map(|message| OwnCondition {
            type_: RESIZE_PENDING,
            is_true: true,
            reason: Some("Deferred"),
            message: Some(message),
        });
    let in_progress = machine.is_resizing().then(|| OwnCondition {
        type_: RESIZE_IN_PROGRESS,
        is_true: true,
        reason: error.as_ref().map(|_| "Error"),
        message: error.clone(),
    });
    pending.into_iter().chain(in_progress)
}

fn lifecycle_conditions(machine: &Machine, phase: Phase) -> [OwnCondition; 4] {
    let names = |pick: &dyn Fn(&ContainerRecord) -> bool| -> Vec<&str> {
        machine
            .containers
            .iter()
            .filter(|record| pick(record))
            .map(|record| record.name.as_str())
            .collect()
    };
    let list = |names: &[&str]| format!("[{}]", names.join(" "));
    let is_sandbox_up = matches!(machine.sandbox, Sandbox::Ready);

    let mut uninitialized = names(&|record| !is_initialized(record));
    // A pod stays initialized while its init containers run again.
    let has_begun = machine
        .containers
        .iter()
        .any(|record| record.kind == ContainerKind::Main && record.attempt.is_some());
    if has_begun || phase == Phase::Succeeded {
        uninitialized.clear();
    }

    let unready = names(&|record| {
        matches!(record.kind, ContainerKind::Main | ContainerKind::Sidecar) && !record.is_ready
    });
    let is_ready = unready.is_empty() && phase == Phase::Running;
    let gate_message = readiness_gate_message(machine);
    let is_gate_closed = gate_message.is_some();
    let (reason, message) = match phase {
        _ if is_ready => (None, None),
        Phase::Succeeded => (Some("PodCompleted"), None),
        Phase::Failed => (Some("PodFailed"), None),
        Phase::Pending | Phase::Running => (
            Some("ContainersNotReady"),
            Some(format!(
                "containers with unready status: {}",
                list(&unready)
            )),
        ),
    };

    let (initialized_reason, initialized_message) = if uninitialized.is_empty() {
        ((phase == Phase::Succeeded).then_some("PodCompleted"), None)
    } else {
        (
            Some("ContainersNotInitialized"),
            Some(format!(
                "containers with incomplete status: {}",
                list(&uninitialized)
            )),
        )
    };
    let (ready_reason, ready_message) = if is_ready && is_gate_closed {
        (Some("ReadinessGatesNotReady"), gate_message)
    } else {
        (reason, message.clone())
    };

    [
        OwnCondition {
            type_: "PodReadyToStartContainers",
            is_true: is_sandbox_up,
            reason: None,
            message: None,
        },
        OwnCondition {
            type_: "Initialized",
            is_true: uninitialized.is_empty(),
            reason: initialized_reason,
            message: initialized_message,
        },
        OwnCondition {
            type_: "Ready",
            is_true: is_ready && !is_gate_closed,
            reason: ready_reason,
            message: ready_message,
        },
        OwnCondition {
            type_: "ContainersReady",
            is_true: is_ready,
            reason,
            message,
        },
    ]
}

/// Describes the readiness gates that are not satisfied, if there are any.
fn readiness_gate_message(machine: &Machine) -> Option<String> {
    let conditions = conditions_of(machine.pod.status.as_ref());
    let unsatisfied = machine
        .spec()
        .readiness_gates
        .iter()
        .flatten()
        .filter_map(|gate| {
            let type_ = &gate.condition_type;
            match conditions
                .iter()
                .find(|condition| condition.type_ == *type_)
                .map(|condition| condition.status.as_str())
            {
                None => Some(format!(
                    "corresponding condition of pod readiness gate \"{type_}\" does not exist."
                )),
                Some("True") => None,
                Some(status) => Some(format!(
                    "the status of pod readiness gate \"{type_}\" is not \"True\", but {status}"
                )),
            }
        });

    let messages: Vec<String> = unsatisfied.collect();
    (!messages.is_empty()).then(|| messages.join(", "))
}

fn container_status(
    machine: &Machine,
    container: usize,
    record: &ContainerRecord,
) -> ContainerStatus {
    let spec = machine.container_spec(container);
    let id_of = |id: &str| (!id.is_empty()).then(|| format!("{ID_SCHEME}{id}"));
    let container_id = match &record.run {
        RunState::Running { container_id, .. } => id_of(container_id),
        RunState::Terminated(termination) => id_of(&termination.container_id),
        RunState::Waiting { .. } => record
            .last
            .as_ref()
            .and_then(|last| id_of(&last.container_id)),
    };

    // The kubelet reports an init container that has succeeded as ready.
    let is_completed_init = record.kind == ContainerKind::Init && record.has_succeeded();
    ContainerStatus {
        name: record.name.clone(),
        state: Some(state(machine, record)),
        last_state: Some(ContainerState {
            terminated: record.last.as_ref().map(|last| terminated(machine, last)),
            ..ContainerState::default()
        }),
        ready: record.is_ready || is_completed_init,
        started: (record.kind != ContainerKind::Ephemeral)
            .then_some(record.is_up() && record.is_started),
        restart_count: record
            .attempt
            .and_then(|attempt| i32::try_from(attempt).ok())
            .unwrap_or(0),
        image: record.image.as_ref().map_or_else(
            || spec.image.clone().unwrap_or_default(),
            |image| image.name.clone(),
        ),
        image_id: record
            .image
            .as_ref()
            .map(|image| image.id.clone())
            .unwrap_or_default(),
        container_id,
        allocated_resources: spec
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.clone()),
        resources: (record.kind != ContainerKind::Ephemeral)
            .then(|| resources(machine, container, record)),
        stop_signal: spec
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.stop_signal.clone()),
        user: record.user.clone(),
        volume_mounts: spec.volume_mounts.as_ref().map(|mounts| {
            mounts
                .iter()
                .map(|mount| mount_status(machine.spec(), spec, mount))
                .collect()
        }),
        allocated_resources_status: machine.devices.health.get(&record.name).cloned(),
    }
}

fn mount_status(pod: &PodSpec, container: &Container, mount: &VolumeMount) -> VolumeMountStatus {
    let mode = |is_recursive| if is_recursive { "Enabled" } else { "Disabled" };

    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only: mount.read_only,
        recursive_read_only: read_only::is_recursive(pod, container, mount)
            .map(mode)
            .map(str::to_owned),
        ..VolumeMountStatus::default()
    }
}

/// The requests and limits that the container has, or will start with.
fn resources(
    machine: &Machine,
    container: usize,
    record: &ContainerRecord,
) -> ResourceRequirements {
    let present = if machine.is_resized(container) {
        record.resources.as_ref()
    } else {
        None
    };
    let resources = present.or(machine.container_spec(container).resources.as_ref());
    let (requests, limits) = resources
        .map(|it| (it.requests.clone(), it.limits.clone()))
        .unwrap_or_default();
    ResourceRequirements {
        requests,
        limits,
        ..ResourceRequirements::default()
    }
}

fn state(machine: &Machine, record: &ContainerRecord) -> ContainerState {
    match &record.run {
        RunState::Waiting { reason, message } => waiting(machine, reason, message.as_ref()),
        // Its `postStart` hook has not ended.
        RunState::Running { .. } if !record.is_up() => waiting(machine, "ContainerCreating", None),
        RunState::Running { started_at, .. } => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: Some(Time(*started_at)),
            }),
            ..ContainerState::default()
        },
        RunState::Terminated(termination) => ContainerState {
            terminated: Some(terminated(machine, termination)),
            ..ContainerState::default()
        },
    }
}

fn waiting(machine: &Machine, reason: &str, message: Option<&String>) -> ContainerState {
    // A kubelet's default reason depends only on whether the pod has init containers.
    let is_init = |kind| matches!(kind, ContainerKind::Init | ContainerKind::Sidecar);
    let has_init = machine.containers.iter().any(|record| is_init(record.kind));
    let is_held = has_init && ContainerReason::ContainerCreating.is(reason);
    let reason = if is_held { "PodInitializing" } else { reason };
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: Some(reason.to_owned()),
            message: message.cloned(),
        }),
        ..ContainerState::default()
    }
}

fn terminated(machine: &Machine, termination: &Termination) -> ContainerStateTerminated {
    let bytes_max = POD_TERMINATION_MESSAGES_BYTES_MAX / machine.containers.len();
    ContainerStateTerminated {
        container_id: (!termination.container_id.is_empty())
            .then(|| format!("{ID_SCHEME}{}", termination.container_id)),
        exit_code: termination.exit_code,
        signal: None,
        reason: Some(termination.reason.clone()),
        message: termination
            .message
            .as_ref()
            .map(|text| text[..text.floor_char_boundary(bytes_max)].to_owned()),
        started_at: Some(Time(
            termination.started_at.unwrap_or(Timestamp::UNIX_EPOCH),
        )),
        finished_at: Some(Time(termination.finished_at)),
    }
}
