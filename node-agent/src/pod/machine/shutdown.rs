//! Decides when a pod is finished, and shuts it down in order.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{ContainerRecord, Ending, Finished, Machine, Next, Phase, Sandbox, Step, Volumes};
use crate::eviction::{Cause, EVICTED, Eviction};
use crate::limits::EVICTION_GRACE_S;
use crate::pod::backoff::after;
use crate::pod::preemption::PREEMPTING;
use crate::pod::termination::DEADLINE_EXCEEDED;
use crate::spec::{ContainerKind, is_terminal};

/// An eviction or a preemption that is under way. The next release reads its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expulsion {
    reason: Option<String>,
    message: Option<String>,
    disruption: Option<String>,
    grace_s: i64,
}

impl Machine {
    /// Whether the pod's last process has ended, and none will start.
    pub(crate) fn has_ended(&self) -> bool {
        self.finished.is_some() && !self.containers.iter().any(ContainerRecord::is_active)
    }

    /// The end that the status may show. On a terminal phase, controllers start a successor, which
    /// gets the pod's volumes, ports, resources and devices. So the phase waits until the pod has
    /// ended and its devices are unprepared. One that the API already has cannot be undone.
    pub(crate) fn reported_end(&self) -> Option<&Finished> {
        let is_due = (self.has_ended() && !self.holds_devices()) || is_terminal(&self.pod);
        self.finished.as_ref().filter(|_| is_due)
    }

    /// Whether containers can be ready. A deleted pod gets the traffic of Services that have no
    /// other. One that the node ends has no deletion timestamp, so only its readiness can turn
    /// traffic away.
    pub fn may_serve(&self) -> bool {
        self.ending.is_none() || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Enforces `activeDeadlineSeconds`, counted from the pod's start.
    pub(super) fn check_deadline(&mut self, now: Timestamp, next: &mut Next) {
        let Some(limit_s) = self.spec().active_deadline_seconds else {
            return;
        };
        if self.finished.is_some() || self.ending.is_some() {
            return;
        }

        let deadline = after(self.start_time, SignedDuration::from_secs(limit_s));
        if deadline > now {
            return next.wake_at(deadline);
        }

        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        self.note(None, false, DEADLINE_EXCEEDED, message.clone());
        self.ending = Some(Ending::Deadline);
        self.stop_grace_s = self
            .spec()
            .termination_grace_period_seconds
            .unwrap_or(self.stop_grace_s);
        self.finished = Some(Finished {
            phase: Phase::Failed,
            reason: Some(DEADLINE_EXCEEDED.to_owned()),
            message: Some(message),
        });
    }

    /// Stops the pod, almost at once if the node needs what it uses.
    pub(super) fn on_evicted(&mut self, eviction: Eviction) {
        let Eviction { message, cause } = eviction;
        let (reason, grace_max_s) = match cause {
            Cause::Pressure | Cause::Limit => (EVICTED, EVICTION_GRACE_S),
            Cause::Shutdown { grace_s } => ("Terminated", grace_s),
        };
        if self.ending.is_none()
            && let Some(own_s) = self.spec().termination_grace_period_seconds
        {
            self.stop_grace_s = own_s;
        }
        self.stop_grace_s = self.stop_grace_s.min(grace_max_s);

        // A pod that exceeds its own limit is at fault itself, which is no disruption.
        let disruption = (cause != Cause::Limit).then(|| message.clone());
        self.expel(reason, message, disruption);
    }

    /// Stops the pod within its own grace period, to make room for a critical one.
    pub(crate) fn on_preempted(&mut self) {
        let message = "Preempted in order to admit critical pod";
        let disruption = "Pod was preempted by Kubelet to accommodate a critical pod.";
        self.expel(PREEMPTING, message.to_owned(), Some(disruption.to_owned()));
    }

    fn expel(&mut self, reason: &'static str, message: String, disruption: Option<String>) {
        // A pod that is stopping already keeps its reason.
        if self.ending.is_some() || self.finished.is_some() {
            return;
        }

        self.note(None, true, reason, message.clone());
        self.ending = Some(Ending::Evicted);
        self.disruption = disruption;
        self.finished = Some(Finished {
            phase: Phase::Failed,
            reason: Some(reason.to_owned()),
            message: Some(message),
        });
    }

    /// What the next agent must know, as long as the pod has processes.
    pub(crate) fn expulsion(&self) -> Option<Expulsion> {
        let is_stopping = self.ending == Some(Ending::Evicted) && !self.has_ended();
        let finished = self.finished.clone().filter(|_| is_stopping)?;
        Some(Expulsion {
            reason: finished.reason,
            message: finished.message,
            disruption: self.disruption.clone(),
            grace_s: self.stop_grace_s,
        })
    }

    pub(super) fn resume_expulsion(&mut self, expulsion: Expulsion) {
        // The API has the end already.
        if self.finished.is_some() {
            return;
        }

        self.ending.get_or_insert(Ending::Evicted);
        self.stop_grace_s = self.stop_grace_s.min(expulsion.grace_s);
        self.disruption = expulsion.disruption;
        self.finished = Some(Finished {
            phase: Phase::Failed,
            reason: expulsion.reason,
            message: expulsion.message,
        });
    }

    /// Decides the terminal phase, once no work is left. Sidecars may still run.
    pub(super) fn check_finished(&mut self) {
        if self.finished.is_some()
            || self
                .containers
                .iter()
                .any(|record| record.kind.is_work() && record.is_active())
        {
            return;
        }

        let is_ending = self.ending.is_some();
        let is_failed_init = self.has_failed_init();
        let mut mains = self
            .containers
            .iter()
            .filter(|record| record.kind == ContainerKind::Main);
        let is_done = is_ending
            || mains.clone().all(|record| {
                record
                    .terminated()
                    .is_some_and(|ended| !self.restarts(record, ended))
            });
        if !is_failed_init && !is_done {
            return;
        }

        let is_success = !is_failed_init && mains.all(ContainerRecord::has_succeeded);
        let phase = if is_success {
            Phase::Succeeded
        } else {
            Phase::Failed
        };
        self.finished = Some(Finished {
            phase,
            reason: None,
            message: None,
        });
    }

    /// Stops the containers, then removes the sandbox and the volumes. A finished pod keeps its
    /// logs until it is deleted.
    pub(super) fn shut_down(&mut self, now: Timestamp, next: &mut Next) {
        self.stop_containers(now, next);
        if !self.has_ended() {
            return;
        }

        match self.sandbox {
            Sandbox::Absent => {}
            Sandbox::Ready | Sandbox::Lost => {
                self.sandbox = Sandbox::Removing;
                return next.steps.push(Step::RemoveSandbox);
            }
            // A step in flight cannot be cancelled. Its result leads here again.
            Sandbox::Creating | Sandbox::Removing => return,
        }

        let is_leaving = matches!(self.ending, Some(Ending::Deleted | Ending::Gone));
        match self.volumes {
            Volumes::Preparing | Volumes::Removing | Volumes::TearingDown => return,
            Volumes::Pending | Volumes::Ready if !is_leaving => {
                self.volumes = Volumes::Removing;
                return next.steps.push(Step::RemoveVolumes);
            }
            Volumes::Removed if !is_leaving => return,
            Volumes::Pending | Volumes::Ready | Volumes::Removed => {
                self.volumes = Volumes::TearingDown;
                return next.steps.push(Step::TearDown);
            }
            Volumes::TornDown => {}
        }

        // A pod that is gone from the API has no object left to delete.
        if self.ending == Some(Ending::Gone) {
            self.is_over = true;
        } else if !self.is_delete_requested {
            self.is_delete_requested = true;
            next.steps.push(Step::Delete);
        }
    }
}
