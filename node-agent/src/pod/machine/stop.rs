//! Stops containers: runs each `preStop` hook once, then sends the signal, all within one grace
//! period.

use k8s_openapi::api::core::v1::LifecycleHandler;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{ContainerRecord, Ending, Machine, Next, Step, Stopping};
use crate::limits::GRACE_AFTER_WAIT_S;
use crate::pod::backoff::after;
use crate::spec::ContainerKind;

impl Machine {
    /// Runs all hooks at once, but signals sidecars last and in reverse order, because later
    /// containers may need them.
    pub(super) fn stop_containers(&mut self, now: Timestamp, next: &mut Next) {
        // The first call sets the deadline. Later ones can only bring it closer.
        let deadline = after(now, SignedDuration::from_secs(self.stop_grace_s))
            .min(self.stop_by.unwrap_or(Timestamp::MAX));
        self.stop_by = Some(deadline);

        let last_active = self.containers.iter().rposition(ContainerRecord::is_active);
        let is_main_active = self
            .containers
            .iter()
            .any(|record| record.kind != ContainerKind::Sidecar && record.is_active());
        let may_serve = self.may_serve();
        // Nobody waits for the sidecars of a pod that has finished by itself, so they can end cleanly.
        let full_grace_s = match self.ending {
            None => self.stop_grace_s.max(GRACE_AFTER_WAIT_S),
            Some(_) => self.stop_grace_s,
        };

        for container in (0..self.containers.len()).rev() {
            let record = &mut self.containers[container];
            if !record.is_running() {
                continue;
            }

            record.is_ready &= may_serve;
            let is_turn = record.kind != ContainerKind::Sidecar
                || (!is_main_active && last_active == Some(container));
            if record.stopping.is_none() && self.ending != Some(Ending::Gone) {
                let message = format!("Stopping container {}", record.name);
                self.note(Some(container), false, "Killing", message);
            }

            self.begin_stop(container, deadline, now, next);
            self.signal(container, is_turn, full_grace_s, now, next);
        }
    }

    pub(super) fn stop_for_restart(&mut self, now: Timestamp, next: &mut Next) {
        for container in 0..self.containers.len() {
            let record = &self.containers[container];
            let grace_s = match record.restart_grace_s {
                Some(grace_s) if record.is_running() => grace_s,
                _ => continue,
            };
            self.begin_stop(
                container,
                after(now, SignedDuration::from_secs(grace_s)),
                now,
                next,
            );
            self.signal(container, true, grace_s, now, next);
        }
    }

    /// Starts the hook, or only shortens the grace period of a container that is already stopping.
    fn begin_stop(
        &mut self,
        container: usize,
        deadline: Timestamp,
        now: Timestamp,
        next: &mut Next,
    ) {
        let runs_hook = self.pre_stop_of(container).is_some() && deadline > now;
        let record = &mut self.containers[container];
        if let Some(stopping) = &mut record.stopping {
            stopping.deadline = stopping.deadline.min(deadline);
            return;
        }

        record.stopping = Some(Stopping {
            deadline,
            is_hook_running: runs_hook,
            issued: None,
        });
        if runs_hook {
            let attempt = record.attempt.unwrap_or(0);
            let grace_s = seconds_until(deadline, now);
            next.steps.push(Step::PreStop {
                container,
                attempt,
                grace_s,
            });
        }
    }

    /// Waits for the hook and the container's turn, but not beyond the deadline.
    fn signal(
        &mut self,
        container: usize,
        is_turn: bool,
        full_grace_s: i64,
        now: Timestamp,
        next: &mut Next,
    ) {
        let Some(stopping) = &mut self.containers[container].stopping else {
            return;
        };
        // A container is stopped again only if its deadline has moved.
        if stopping.issued == Some(stopping.deadline) {
            return;
        }
        if (stopping.is_hook_running || !is_turn) && stopping.deadline > now {
            return next.wake_at(stopping.deadline);
        }

        stopping.issued = Some(stopping.deadline);
        // Even if the wait has used up the grace period, the process gets a moment before SIGKILL.
        let grace_s =
            seconds_until(stopping.deadline, now).max(GRACE_AFTER_WAIT_S.min(full_grace_s));
        next.steps.push(Step::Stop { container, grace_s });
    }

    pub(super) fn on_pre_stop_ended(&mut self, container: usize, attempt: u32) {
        let record = &mut self.containers[container];
        if let Some(stopping) = &mut record.stopping
            && record.attempt == Some(attempt)
        {
            stopping.is_hook_running = false;
        }
    }

    fn pre_stop_of(&self, container: usize) -> Option<&LifecycleHandler> {
        self.container_spec(container)
            .lifecycle
            .as_ref()?
            .pre_stop
            .as_ref()
    }
}

/// Rounded up.
pub(super) fn seconds_until(deadline: Timestamp, now: Timestamp) -> i64 {
    let left = deadline.duration_since(now);
    left.as_secs() + i64::from(left.subsec_nanos() > 0)
}
