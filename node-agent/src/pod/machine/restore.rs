//! Restores a pod's state after a restart of the agent.
//!
//! The sources are the last status in the API and the containers that the runtime recovered. A
//! container that runs according to the status but is unknown to the runtime has exited unobserved.
//! Log files preserve attempt numbers that both have lost, and start records the containers that must
//! not run twice.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus};
use k8s_openapi::jiff::Timestamp;

use super::{Expulsion, Finished, Machine, Phase, RunState, Sandbox};
use crate::pod::machine::ImageRef;
use crate::pod::termination::{self, Termination};
use crate::spec::{ContainerKind, all_containers};

/// A pod's state as found on the node.
#[derive(Debug, Clone, Default)]
pub struct Restored {
    /// Addresses of the sandbox, if it is running.
    pub sandbox_ips: Option<Vec<String>>,
    pub is_sandbox_lost: bool,
    pub containers: Vec<RestoredContainer>,
    /// Attempt number of each container's newest log file.
    pub log_attempts: std::collections::BTreeMap<String, u32>,
    /// The image in the spec with which each container started, by container id.
    pub images: std::collections::BTreeMap<String, String>,
    /// Why a previous agent has begun to stop the pod.
    pub expulsion: Option<Expulsion>,
}

#[derive(Debug, Clone)]
pub struct RestoredContainer {
    pub name: String,
    pub attempt: u32,
    pub container_id: String,
    pub started_at: Option<Timestamp>,
    pub state: RestoredState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoredState {
    Running,
    /// An `Exited` input will follow, unless the sandbox is lost.
    Exited {
        exit_code: i32,
        is_oom: bool,
        finished_at: Option<Timestamp>,
    },
    Unknown,
}

impl Machine {
    /// Adopts what a previous agent left. Call before the first [`Machine::next`].
    pub fn restore(&mut self, restored: &Restored, now: Timestamp) {
        self.restore_status(now);
        if let Some(expulsion) = &restored.expulsion {
            self.resume_expulsion(expulsion.clone());
        }
        if let Some(ips) = &restored.sandbox_ips {
            self.ips.clone_from(ips);
            self.sandbox = Sandbox::Ready;
        }

        for (name, attempt) in &restored.log_attempts {
            if let Some(container) = self.find(name) {
                let record = &mut self.containers[container];
                record.attempt = Some(record.attempt.unwrap_or(0).max(*attempt));
            }
        }

        for container in &restored.containers {
            self.restore_container(container, restored.is_sandbox_lost, now);
        }
        for record in &mut self.containers {
            if let RunState::Running { container_id, .. } = &record.run {
                record.requested_image = restored.images.get(container_id).cloned();
            }
        }

        self.terminate_unknown(restored, now);
        self.restore_progress();

        if restored.is_sandbox_lost {
            self.sandbox = Sandbox::Lost;
        }
        // After a reboot, only the status and the logs show that there was a sandbox.
        if restored.sandbox_ips.is_none()
            && self
                .containers
                .iter()
                .any(|record| record.attempt.is_some())
        {
            self.initialize_again();
        }
    }

    fn restore_status(&mut self, now: Timestamp) {
        let pod = self.pod.clone();
        let Some(status) = &pod.status else { return };
        self.finished = match status.phase.as_deref() {
            Some("Succeeded") => Some(Phase::Succeeded),
            Some("Failed") => Some(Phase::Failed),
            _ => None,
        }
        .map(|phase| Finished {
            phase,
            reason: status.reason.clone(),
            message: status.message.clone(),
        });
        self.ips = status
            .pod_ips
            .iter()
            .flatten()
            .map(|ip| ip.ip.clone())
            .collect();

        let inherited = self.own_amounts();
        for reported in all_containers(status) {
            let Some(container) = self.find(&reported.name) else {
                continue;
            };
            let record = &mut self.containers[container];

            let restart_count = u32::try_from(reported.restart_count).unwrap_or(0);
            let state = reported.state.as_ref();
            let last = reported
                .last_state
                .as_ref()
                .and_then(|state| state.terminated.as_ref());
            record.last = last.map(|last| termination(last, restart_count.saturating_sub(1), now));
            if let Some(ended) = state.and_then(|state| state.terminated.as_ref()) {
                record.run = RunState::Terminated(termination(ended, restart_count, now));
            } else if let Some(running) = state.and_then(|state| state.running.as_ref()) {
                let started_at = running.started_at.as_ref().map_or(now, |time| time.0);
                record.run = RunState::Running {
                    container_id: bare_id(reported),
                    started_at,
                };
            }

            let has_run = reported.container_id.is_some() || record.last.is_some();
            record.attempt = has_run.then_some(restart_count);
            record.image = Some(ImageRef {
                name: reported.image.clone(),
                id: reported.image_id.clone(),
            })
            .filter(|image| !image.id.is_empty());
            record.user.clone_from(&reported.user);
            record.resources.clone_from(&reported.resources);
            record.inherited = inherited;
            record.is_started = reported.started == Some(true);
            record.is_ready = reported.ready;
        }
    }

    fn restore_container(
        &mut self,
        found: &RestoredContainer,
        is_sandbox_lost: bool,
        now: Timestamp,
    ) {
        let Some(container) = self.find(&found.name) else {
            return;
        };
        let spec = self.container_spec(container);
        let has_startup = spec.startup_probe.is_some();
        let has_readiness = spec.readiness_probe.is_some();

        let record = &mut self.containers[container];
        // Skips an instance whose end the status has or had, or whose successor is running.
        let ended = record.terminated().or(record.last.as_ref());
        let is_reported = ended.is_some_and(|ended| ended.container_id == found.container_id);
        let was_reported = matches!(found.state, RestoredState::Exited { .. })
            && ended.is_some_and(|ended| ended.attempt >= found.attempt);
        let has_successor = record.attempt > Some(found.attempt);
        if is_reported || (has_successor && (was_reported || record.is_running())) {
            return;
        }

        record.attempt = Some(record.attempt.unwrap_or(0).max(found.attempt));
        record.last = record.terminated().cloned().or(record.last.take());
        let started_at = found.started_at.unwrap_or(now);
        match found.state {
            RestoredState::Exited {
                exit_code,
                is_oom,
                finished_at,
            } if is_sandbox_lost => {
                record.run = RunState::Terminated(Termination {
                    attempt: found.attempt,
                    container_id: found.container_id.clone(),
                    exit_code,
                    reason: termination::reason(exit_code, is_oom).to_owned(),
                    message: None,
                    started_at: found.started_at,
                    finished_at: finished_at.unwrap_or(now),
                });
                record.is_ready = false;
                record.is_started = false;
            }
            RestoredState::Running | RestoredState::Exited { .. } => {
                // Like a kubelet, the agent does not repeat a `postStart` hook that its own end has
                // interrupted. Probe results in the status may be those of an earlier instance.
                let is_same = matches!(&record.run, RunState::Running { container_id, .. } if *container_id == found.container_id);
                record.run = RunState::Running {
                    container_id: found.container_id.clone(),
                    started_at,
                };
                record.is_started = !has_startup || (is_same && record.is_started);
                let is_ready = !has_readiness || (is_same && record.is_ready);
                record.is_ready =
                    record.is_started && is_ready && record.kind != ContainerKind::Ephemeral;
            }
            RestoredState::Unknown => {
                let reported_start = match &record.run {
                    RunState::Running {
                        container_id,
                        started_at,
                    } if *container_id == found.container_id => Some(*started_at),
                    _ => None,
                };
                record.run = RunState::Terminated(termination::unknown(
                    found.attempt,
                    found.container_id.clone(),
                    found.started_at.or(reported_start),
                    now,
                ));
                record.is_ready = false;
                record.is_started = false;
            }
        }
    }

    /// The status does not say whether a sidecar was started before its latest crash, but a later
    /// container shows it.
    fn restore_progress(&mut self) {
        let mut is_passed = false;
        for record in self
            .containers
            .iter_mut()
            .rev()
            .filter(|record| record.kind != ContainerKind::Ephemeral)
        {
            record.was_started = record.is_started || is_passed;
            is_passed |= record.is_running()
                || (record.kind == ContainerKind::Init && record.has_succeeded());
        }
    }

    /// Terminates containers that run according to the status but are unknown to the runtime.
    fn terminate_unknown(&mut self, restored: &Restored, now: Timestamp) {
        for record in &mut self.containers {
            let RunState::Running {
                container_id,
                started_at,
            } = &record.run
            else {
                continue;
            };
            let is_known = restored.containers.iter().any(|found| {
                found.container_id == *container_id && found.state != RestoredState::Unknown
            });
            if !is_known {
                let ended = termination::unknown(
                    record.attempt.unwrap_or(0),
                    container_id.clone(),
                    Some(*started_at),
                    now,
                );
                record.run = RunState::Terminated(ended);
                record.is_ready = false;
                record.is_started = false;
            }
        }
    }
}

fn termination(reported: &ContainerStateTerminated, attempt: u32, now: Timestamp) -> Termination {
    Termination {
        attempt,
        container_id: reported
            .container_id
            .as_deref()
            .map(strip_scheme)
            .unwrap_or_default()
            .to_owned(),
        exit_code: reported.exit_code,
        reason: reported
            .reason
            .clone()
            .unwrap_or_else(|| termination::ERROR.to_owned()),
        message: reported.message.clone(),
        started_at: reported.started_at.as_ref().map(|time| time.0),
        finished_at: reported.finished_at.as_ref().map_or(now, |time| time.0),
    }
}

fn bare_id(status: &ContainerStatus) -> String {
    status
        .container_id
        .as_deref()
        .map(strip_scheme)
        .unwrap_or_default()
        .to_owned()
}

fn strip_scheme(id: &str) -> &str {
    id.split_once("://").map_or(id, |(_, id)| id)
}
