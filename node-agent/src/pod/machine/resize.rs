//! In-place resizes: gives a pod and its running containers the resources in their spec, or
//! restarts containers if their policy says so.
//!
//! The agent passes on a changed spec only once the node has room for it.

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, ResizeRestart};

use super::{Machine, Next, Sandbox, Step};
use crate::pod::backoff::Retry;
use crate::spec::ContainerKind;
use crate::spec::resources::{Amounts, pod_amounts, reported_total};

/// Progress of the pod's resizes.
#[derive(Debug, Default)]
pub struct Resizing {
    /// Why the node has no room for it yet.
    pub deferred: Option<String>,
    /// Why the latest attempt failed.
    pub error: Option<String>,
    /// What the pod as a whole has.
    pod: Total,
    in_flight: Option<Target>,
    retry: Retry,
}

/// The resources of a whole pod.
#[derive(Debug, Default)]
struct Total {
    amounts: Amounts,
    reported: ResourceRequirements,
}

impl Total {
    fn of(spec: &PodSpec) -> Self {
        Self {
            amounts: pod_amounts(spec),
            reported: reported_total(spec),
        }
    }
}

/// What a [`Step::Resize`] asks for.
#[derive(Debug)]
struct Target {
    pod: Total,
    /// The pod's own amounts, which containers inherit.
    own: Amounts,
    containers: Vec<ContainerTarget>,
}

#[derive(Debug)]
struct ContainerTarget {
    index: usize,
    /// The instance that is resized.
    attempt: Option<u32>,
    resources: ResourceRequirements,
}

impl Resizing {
    pub fn of(spec: &PodSpec) -> Self {
        Self {
            pod: Total::of(spec),
            ..Self::default()
        }
    }

    /// Starts over with a new sandbox, which has what the spec says.
    pub(super) fn reset(&mut self, spec: &PodSpec) {
        *self = Self {
            deferred: self.deferred.take(),
            ..Self::of(spec)
        };
    }

    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }
}

impl Machine {
    pub(super) fn resize(&mut self, now: Timestamp, next: &mut Next) {
        if !matches!(self.sandbox, Sandbox::Ready) || self.resizing.is_in_flight() {
            return;
        }

        let different: Vec<usize> = (0..self.containers.len())
            .filter(|container| self.is_resized(*container))
            .collect();
        for container in &different {
            if self.must_restart(*container) {
                self.restart_for_update(*container, "resize requires restart");
            }
        }

        // The pod must not shrink before the containers that restart have stopped.
        if self
            .containers
            .iter()
            .any(|record| record.is_running() && record.restarts_for_update)
        {
            return;
        }
        if different.is_empty() && !self.is_pod_resized() {
            self.resizing.error = None;
            return;
        }
        if let Some(until) = self.resizing.retry.until(now) {
            return next.wake_at(until);
        }

        let target = |&index: &usize| ContainerTarget {
            index,
            attempt: self.containers[index].attempt,
            resources: self
                .container_spec(index)
                .resources
                .clone()
                .unwrap_or_default(),
        };
        let containers = different.iter().map(target).collect();
        self.resizing.in_flight = Some(Target {
            pod: Total::of(self.spec()),
            own: self.own_amounts(),
            containers,
        });
        next.steps.push(Step::Resize {
            containers: different,
        });
    }

    /// Whether a resize has begun and is not complete.
    pub fn is_resizing(&self) -> bool {
        let is_any_resized = (0..self.containers.len()).any(|container| self.is_resized(container));
        self.resizing.is_in_flight() || is_any_resized || self.is_pod_resized()
    }

    /// Whether the pod's cgroup has other resources than its spec says.
    fn is_pod_resized(&self) -> bool {
        matches!(self.sandbox, Sandbox::Ready)
            && pod_amounts(self.spec()) != self.resizing.pod.amounts
    }

    /// What the pod as a whole has, or will start with.
    pub(crate) fn total_resources(&self) -> ResourceRequirements {
        if self.is_pod_resized() {
            self.resizing.pod.reported.clone()
        } else {
            reported_total(self.spec())
        }
    }

    /// `spec.resources`.
    pub(super) fn own_amounts(&self) -> Amounts {
        Amounts::of(self.spec().resources.as_ref())
    }

    /// Whether the container runs with other resources than its spec says.
    pub fn is_resized(&self, container: usize) -> bool {
        let record = &self.containers[container];
        record.is_running()
            && record.kind != ContainerKind::Ephemeral
            && self.present_and_wanted(container).is_some()
    }

    fn present_and_wanted(&self, container: usize) -> Option<(Amounts, Amounts)> {
        let record = &self.containers[container];
        let present = Amounts::of(Some(record.resources.as_ref()?)).within(&record.inherited);
        let wanted = Amounts::of_container(self.spec(), self.container_spec(container));
        (present != wanted).then_some((present, wanted))
    }

    fn must_restart(&self, container: usize) -> bool {
        let Some((present, wanted)) = self.present_and_wanted(container) else {
            return false;
        };

        let cpu = |amounts: &Amounts| (amounts.cpu_request_milli, amounts.cpu_limit_milli);
        let memory = |amounts: &Amounts| (amounts.memory_request_bytes, amounts.memory_limit_bytes);
        self.container_spec(container)
            .resize_policy
            .iter()
            .flatten()
            .any(|policy| {
                let is_changed = match policy.resource_name.as_str() {
                    "cpu" => cpu(&present) != cpu(&wanted),
                    _ => memory(&present) != memory(&wanted),
                };
                is_changed && ResizeRestart::RestartContainer.is(&policy.restart_policy)
            })
    }

    pub(super) fn on_resize_deferred(&mut self, reason: Option<String>) {
        if let Some(reason) = reason
            .as_ref()
            .filter(|reason| self.resizing.deferred.as_ref() != Some(*reason))
        {
            self.note(
                None,
                true,
                "ResizeDeferred",
                format!("Pod resize Deferred: {reason}"),
            );
        }
        self.resizing.deferred = reason;
    }

    pub(super) fn on_resized(&mut self, error: Option<String>, now: Timestamp) {
        // A new sandbox has made the result obsolete.
        let Some(target) = self.resizing.in_flight.take() else {
            return;
        };

        if let Some(error) = error {
            self.resizing.retry.failed(now);
            if self.resizing.error.as_ref() != Some(&error) {
                self.note(
                    None,
                    true,
                    "ResizeError",
                    format!("Pod resize error: {error}"),
                );
            }
            self.resizing.error = Some(error);
            return;
        }

        self.resizing.retry.succeeded();
        self.resizing.pod = target.pod;
        self.resizing.error = None;
        for container in target.containers {
            let record = &mut self.containers[container.index];
            // An instance that has started meanwhile was not part of this resize.
            if record.attempt == container.attempt {
                record.resources = Some(container.resources);
                record.inherited = target.own;
            }
        }

        self.note(
            None,
            false,
            "ResizeCompleted",
            "Pod resize completed".to_owned(),
        );
    }
}
