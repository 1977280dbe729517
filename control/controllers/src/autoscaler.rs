//! The HorizontalPodAutoscaler controller: scales workloads until their metrics meet their targets.
//!
//! Metrics come from other servers, so `io::measure` reads them outside of any plan, for each
//! autoscaler on its own. Each [`measurement`] causes one sync, which computes a replica count
//! ([`metrics`]), and then limits how fast the count may change ([`behavior`]).

mod behavior;
pub(crate) mod measurement;
mod metrics;
mod per_pod;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::measurement::{Measurement, Scale};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::keywords::ConditionStatus;
use parking_lot::Mutex;
use serde_json::json;

use self::behavior::History;
use self::metrics::{MetricStatus, Proposal, Workload};
use self::report::ConditionType::{AbleToScale, ScaledToZero, ScalingActive};
use self::report::Report;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

pub const NAME: &str = "horizontal-pod-autoscaler";
const KIND: Resource = Resource::HORIZONTAL_POD_AUTOSCALER;

#[derive(Debug, Default)]
pub(crate) struct Autoscalers {
    /// A new leader starts without them.
    states: Mutex<BTreeMap<Key, State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Earlier decisions, on which the speed of scaling depends.
    history: History,
    /// The last measurement that was acted on.
    used: Option<Arc<Measurement>>,
}

impl Controller for Autoscalers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::HorizontalPodAutoscaler(change) => keys.push(change.object().key()),
            Changed::Measured(key) => keys.push(key.clone()),
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        let mut states = self.states.lock();
        let Some(autoscaler) = cluster.autoscalers.get(key) else {
            states.remove(key);
            return Plan::nothing();
        };
        let measurement = cluster
            .measurements
            .get(key)
            .filter(|it| is_same(&it.autoscaler, autoscaler));
        let Some(measurement) = measurement else {
            return Plan::nothing();
        };

        let state = states.entry(key.clone()).or_default();
        // An autoscaler that was recreated under the same name inherits no history.
        if state
            .used
            .as_ref()
            .is_some_and(|used| used.autoscaler.uid() != autoscaler.uid())
        {
            *state = State::default();
        }

        let is_used = state
            .used
            .as_ref()
            .is_some_and(|used| Arc::ptr_eq(used, measurement));
        let refusal = match &attempt.last {
            None if is_used => return Plan::nothing(),
            // Only the write of the status is conditional.
            None | Some(Failure::Conflict(_)) => None,
            Some(failure) => is_used.then_some(failure),
        };

        Decision {
            cluster,
            autoscaler,
            measurement,
            report: Report::new(autoscaler, now),
            now,
        }
        .plan(state, refusal)
    }
}

/// Whether a measurement for one of two versions of an object holds for the other.
pub(crate) fn is_same(a: &HorizontalPodAutoscaler, b: &HorizontalPodAutoscaler) -> bool {
    a.uid() == b.uid() && a.spec == b.spec
}

/// The replicas, if they do not depend on metrics, and why.
pub(crate) fn forced(
    autoscaler: &HorizontalPodAutoscaler,
    current: i32,
) -> Option<(i32, &'static str)> {
    let least = autoscaler.spec.min_replicas.unwrap_or(1);
    let most = autoscaler.spec.max_replicas;
    match current {
        0 if !is_scaled_to_zero(autoscaler) => Some((
            0,
            "scaling is disabled since the replica count of the target is zero",
        )),
        _ if current > most => Some((most, "Current number of replicas above Spec.MaxReplicas")),
        _ if current < least => Some((least, "Current number of replicas below Spec.MinReplicas")),
        _ => None,
    }
}

fn is_scaled_to_zero(autoscaler: &HorizontalPodAutoscaler) -> bool {
    ScaledToZero
        .stored(autoscaler, ConditionStatus::True)
        .is_some()
}

/// Why the metrics give no replica count. The texts are those of Kubernetes.
#[derive(Debug, thiserror::Error)]
enum ComputeError {
    #[error("selector is required")]
    NoSelector,
    #[error("couldn't convert selector into a corresponding internal selector object: {0}")]
    InvalidSelector(String),
    #[error("pods by selector {selector} are controlled by more than one HPA (e.g. {rival})")]
    AmbiguousSelector { selector: String, rival: Key },
    #[error("invalid metrics ({invalid} invalid out of {total}), first error is: {first}")]
    InvalidMetrics {
        invalid: usize,
        total: usize,
        first: String,
    },
}

/// One sync.
struct Decision<'a> {
    cluster: &'a Cluster,
    autoscaler: &'a HorizontalPodAutoscaler,
    measurement: &'a Arc<Measurement>,
    report: Report<'a>,
    now: Timestamp,
}

impl<'a> Decision<'a> {
    /// `refusal` is how the last plan for the same measurement failed.
    fn plan(mut self, state: &mut State, refusal: Option<&Failure>) -> Plan {
        let measurement = self.measurement;
        state.used = Some(measurement.clone());
        let scale = match &measurement.scale {
            Ok(scale) => scale,
            Err(why) => {
                let message = format!(
                    "the HPA controller was unable to get the target's current scale: {why}"
                );
                self.report
                    .set(AbleToScale, false, "FailedGetScale", message);
                self.report.event(true, "FailedGetScale", why);
                return self.report.after(Plan::nothing());
            }
        };

        let Some((desired, reason)) = self.desired(scale, &mut state.history) else {
            return self.report.after(Plan::nothing());
        };

        let current = scale.wanted;
        if desired != current {
            state.history.record_attempt(current, desired, self.now);
            if let Some(error) = refusal {
                let message =
                    format!("the HPA controller was unable to update the target scale: {error}");
                self.report
                    .set(AbleToScale, false, "FailedUpdateScale", message);
                let message = format!("New size: {desired}; reason: {reason}; error: {error}");
                self.report.event(true, "FailedRescale", message);
                return self.report.after(Plan::nothing());
            }
        }

        if desired > 0 && (desired != current || is_scaled_to_zero(self.autoscaler)) {
            let message = "the HPA controller did not scale the workload to zero";
            self.report
                .set(ScaledToZero, false, "NotScaledToZero", message);
        }
        self.report.status.desired_replicas = Some(desired);
        if desired == current {
            return self.report.after(Plan::nothing());
        }

        if desired == 0 && !is_scaled_to_zero(self.autoscaler) {
            // The condition comes first, and its write causes the next sync. If a leader died
            // between scaling and writing it, the workload would never wake up.
            state.used = None;
            self.report.set(
                ScaledToZero,
                true,
                "ScaledToZero",
                "the HPA controller scaled the workload to zero",
            );
            return self.report.after(Plan::nothing());
        }

        self.report.event(
            false,
            "SuccessfulRescale",
            format!("New size: {desired}; reason: {reason}"),
        );
        let message =
            format!("the HPA controller was able to update the target scale to {desired}");
        self.report
            .set(AbleToScale, true, "SucceededRescale", message);
        self.report.status.last_scale_time = Some(object::time(self.now));

        let patch = json!({"spec": {"replicas": desired}});
        self.report.after(Plan::one(Action::Patch {
            target: scale.target.clone(),
            subresource: Some("scale"),
            patch,
        }))
    }

    /// The replicas that the workload should have now, and why. `None` if the metrics do not tell.
    fn desired(&mut self, scale: &'a Scale, history: &mut History) -> Option<(i32, String)> {
        let message = "the HPA controller was able to get the target's current scale";
        self.report
            .set(AbleToScale, true, "SucceededGetScale", message);

        let current = scale.wanted;
        history.observe(current, self.now);
        self.report.status.current_replicas = Some(current);
        self.report.status.current_metrics = Some(Vec::new());

        if let Some((replicas, why)) = forced(self.autoscaler, current) {
            if replicas == 0 {
                self.report
                    .set(ScalingActive, false, "ScalingDisabled", why);
            }
            return Some((replicas, why.to_owned()));
        }

        let proposal = self
            .pods(scale)
            .and_then(|pods| self.largest_proposal(scale, pods));
        let Proposal { replicas, name, .. } = proposal
            .map_err(|why| {
                self.report
                    .event(true, "FailedComputeMetricsReplicas", why.to_string())
            })
            .ok()?;

        let message =
            format!("the HPA was able to successfully calculate a replica count from {name}");
        self.report
            .set(ScalingActive, true, "ValidMetricFound", message);

        let limited = history.limited(
            &self.autoscaler.spec,
            current,
            replicas,
            &mut self.report,
            self.now,
        );
        Some((
            limited,
            if limited > current {
                format!("{name} above target")
            } else {
                "All metrics below target".into()
            },
        ))
    }

    /// The pods of the workload, unless another autoscaler has one of them too.
    fn pods(&mut self, scale: &Scale) -> Result<Vec<&'a Pod>, ComputeError> {
        let cluster = self.cluster;
        let key = self.autoscaler.key();
        let (reason, why) = match &scale.selector {
            Ok(selector) if selector.is_empty() => {
                let message = "the HPA target's scale is missing a selector";
                self.report
                    .set(ScalingActive, false, "InvalidSelector", message);
                let why = ComputeError::NoSelector;
                self.report.event(true, "SelectorRequired", why.to_string());
                return Err(why);
            }
            Ok(selector) => {
                let all = cluster.pods.selected(self.autoscaler.namespace(), selector);
                let pods: Vec<&Pod> = all.into_iter().map(Arc::as_ref).collect();
                let Some(rival) = rival(cluster, &key, &pods) else {
                    return Ok(pods);
                };
                let why = ComputeError::AmbiguousSelector {
                    selector: scale.selector_text.clone(),
                    rival: rival.clone(),
                };
                ("AmbiguousSelector", why)
            }
            Err(why) => (
                "InvalidSelector",
                ComputeError::InvalidSelector(why.clone()),
            ),
        };

        self.report
            .set(ScalingActive, false, reason, why.to_string());
        self.report.event(true, reason, why.to_string());
        Err(why)
    }

    /// The largest count that any metric asks for. Without all metrics, the workload only grows.
    fn largest_proposal(
        &mut self,
        scale: &'a Scale,
        pods: Vec<&'a Pod>,
    ) -> Result<Proposal, ComputeError> {
        let workload = Workload {
            spec: &self.autoscaler.spec,
            scale,
            pods,
            now: self.now,
        };

        let mut statuses = Vec::new();
        let mut failures = Vec::new();
        let mut largest: Option<Proposal> = None;
        for (index, metric) in workload.spec.metrics.iter().flatten().enumerate() {
            let samples = self.measurement.metrics.get(index);
            let samples = samples.map_or(Err("not measured yet"), |it| {
                it.as_deref().map_err(String::as_str)
            });
            match workload.proposal(metric, samples) {
                Ok(mut proposal) => {
                    statuses.push(std::mem::take(&mut proposal.status));
                    largest = largest
                        .filter(|it| it.replicas >= proposal.replicas)
                        .or(Some(proposal));
                }
                Err(why) => {
                    // Clients match statuses to metrics by position.
                    statuses.push(MetricStatus::default());
                    let why = why.to_string();
                    self.report
                        .event(true, metrics::failure_reason(metric), &why);
                    failures.push((metrics::failure_reason(metric), why));
                }
            }
        }

        let total = statuses.len();
        self.report.status.current_metrics = Some(statuses);
        if let Some(largest) =
            largest.filter(|it| failures.is_empty() || it.replicas >= scale.wanted)
        {
            return Ok(largest);
        }

        let (reason, why) = failures
            .first()
            .map_or(("InvalidMetrics", "no metrics are specified"), |(a, b)| {
                (*a, b)
            });
        self.report.set(
            ScalingActive,
            false,
            reason,
            format!("the HPA was unable to compute the replica count: {why}"),
        );
        Err(ComputeError::InvalidMetrics {
            invalid: failures.len(),
            total,
            first: why.to_owned(),
        })
    }
}

/// Another autoscaler whose workload has one of these pods.
fn rival<'a>(cluster: &'a Cluster, own: &Key, pods: &[&Pod]) -> Option<&'a Key> {
    let following = cluster.measurements.range(Key::new(&own.namespace, "")..);
    let mut others = following
        .take_while(|(key, _)| key.namespace == own.namespace)
        .filter(|(key, _)| *key != own);
    let has_one = |measurement: &Measurement| {
        let selector = measurement.scale.as_ref().ok().and_then(Scale::pods);
        selector.is_some_and(|selector| {
            pods.iter()
                .any(|pod| selector.matches(|label| pod.label(label)))
        })
    };
    others
        .find(|(_, measurement)| has_one(measurement))
        .map(|(key, _)| key)
}

#[cfg(test)]
pub(super) mod tests;
