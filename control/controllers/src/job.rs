//! The Job controller: runs pods until enough of them have succeeded or too many have failed.
//!
//! Each pod must be counted exactly once, although pod and status cannot be updated atomically. All
//! pods therefore have a finalizer. The uid of a finished pod is first added to
//! `status.uncountedTerminatedPods`, then the finalizer is removed, and only then the uid moves to
//! the counters ([`tracking`]). Succeeded indexes of an Indexed Job are a set, which needs no such
//! protocol ([`indexes`]). [`verdict`] decides when a Job is over, [`workers`] which pods it runs.
//! [`failure_policy`] and [`retries`] decide what a failed pod costs.

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Target};
use kontiki_rules::backoff::Backoff;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{CompletionMode, Keyword};

use self::failure_policy::Consequence;
use self::tracking::Tally;
use self::verdict::Verdict;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, OutcomeEvents, Plan, Step};
use super::{ControllersConfig, pods};
use crate::cluster::jobs::{FINALIZER, KIND, NO_JOB, finished, spec};
use crate::pods::Phase;

mod failure_policy;
mod indexes;
pub(super) mod ownership;
mod retired;
mod retries;
mod status;
mod tracking;
mod ttl;
mod verdict;
mod workers;

pub(crate) use self::ttl::FinishedJobs;

const COMPONENT: &str = "job-controller";

#[derive(Debug)]
pub(crate) struct Jobs {
    backoff: Backoff,
}

impl Jobs {
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            backoff: Backoff::new(config.job_backoff, config.job_backoff_max),
        }
    }
}

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Job(change) => keys.push(change.object().key()),
            // The namespace waits for failed pods that a Job holds until they have successors.
            Changed::Namespace(change)
                if change.object().is_terminating() && change.alters(|it| it.is_terminating()) =>
            {
                let jobs = cluster.jobs.in_namespace(change.object().name());
                keys.extend(jobs.map(|job| job.key()));
            }
            Changed::Pod(change) => {
                for pod in change.old.iter().chain(&change.new) {
                    let owner = pod.controller().filter(|owner| owner.kind == KIND.kind);
                    if owner.is_some() || pod.has_finalizer(FINALIZER) {
                        let name = owner.map_or(NO_JOB, |owner| &owner.name);
                        keys.push(Key::new(pod.namespace(), name));
                    }
                    if pod.controller().is_none() {
                        keys.extend(ownership::adopters(cluster, pod));
                    }
                }
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let job = cluster.jobs.get(key);
        let mut plan = match job {
            Some(job) if is_ours(job) => self.sync(cluster, job, now),
            Some(_) | None => Plan::nothing(),
        };

        let orphans = release_orphans(cluster, key, job.map(|job| job.uid()));
        plan.batches.extend(orphans.batches);
        plan
    }
}

/// Whether the Job is not left to another controller.
fn is_ours(job: &Job) -> bool {
    let manager = spec(job).managed_by.as_deref();
    manager.is_none_or(|name| name == "kubernetes.io/job-controller")
}

/// The input of one reconcile.
struct View<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
    spec: &'a JobSpec,
    /// All pods that the Job controls, including finished and terminating ones.
    pods: Vec<Arc<Pod>>,
    now: Timestamp,
}

impl View<'_> {
    fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod))
    }

    fn terminating(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods
            .iter()
            .filter(|pod| pod.is_terminating() && !pods::is_finished(pod))
    }

    /// Returns the pods that are yet to be counted. Surplus pods that the Job has deleted itself
    /// are not among them.
    fn tracked(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pod.has_finalizer(FINALIZER))
    }

    fn is_indexed(&self) -> bool {
        CompletionMode::Indexed.is(&self.spec.completion_mode)
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    fn parallelism(&self) -> i64 {
        i64::from(self.spec.parallelism.unwrap_or(1))
    }

    fn completions(&self) -> i64 {
        self.spec.completions.unwrap_or(0).into()
    }

    /// Returns what the pod's failure means for the Job, or `None` if the pod has not failed.
    ///
    /// A terminating pod counts as failed. The exception is a Job that replaces only pods that have
    /// ended, as long as that Job is not failing itself.
    fn failure(&self, pod: &Pod) -> Option<Consequence> {
        // The Job may have been scaled down since the pod started.
        if self.is_indexed() && indexes::of(pod).is_none_or(|index| index >= self.completions()) {
            return None;
        }

        let has_failed = match pods::phase(pod) {
            Phase::Failed => true,
            Phase::Succeeded => false,
            _ => pod.is_terminating() && (!self.only_replaces_failed() || self.is_failing()),
        };
        has_failed.then(|| failure_policy::consequence(self.spec, pod))
    }

    fn is_failing(&self) -> bool {
        self.job.status.as_ref().and_then(verdict::recorded) == Some(Verdict::Failure)
    }

    fn only_replaces_failed(&self) -> bool {
        self.spec.pod_replacement_policy.as_deref() == Some("Failed")
            || self.spec.pod_failure_policy.is_some()
    }
}

fn outcome_events(job: &Job) -> OutcomeEvents {
    OutcomeEvents {
        about: object::reference(&KIND, job),
        component: COMPONENT,
        success: None,
        failure: None,
    }
}

/// Makes an Event of the type `Normal`.
fn event(job: &Job, reason: &'static str, message: &str) -> EventRecord {
    EventRecord {
        about: object::reference(&KIND, job),
        component: COMPONENT,
        warning: false,
        reason,
        message: message.to_owned(),
    }
}

fn count<T>(items: impl Iterator<Item = T>) -> i32 {
    i32::try_from(items.count()).unwrap_or(i32::MAX)
}

impl Jobs {
    fn sync(&self, cluster: &Cluster, job: &Arc<Job>, now: Timestamp) -> Plan {
        let claims = ownership::claim(cluster, job);
        if !claims.is_empty() {
            // Count only once the cache shows which pods the Job has.
            let mut plan = Plan::nothing();
            plan.claim(&KIND, job.as_ref(), claims);
            return plan;
        }

        let pods: Vec<Arc<Pod>> = cluster.pods.owned_by(job.as_ref()).cloned().collect();
        let view = View {
            cluster,
            job,
            spec: spec(job),
            pods,
            now,
        };
        let old = job.status.clone().unwrap_or_default();
        if finished(&old).is_some() {
            return clean_up(&view);
        }

        let mut plan = Plan::nothing();
        let mut status = old.clone();
        let mut events = Vec::new();
        if !view.is_suspended() {
            status::start(&view, &mut status, &mut events);
        }

        let tally = tracking::count(&view, &mut status);
        let verdict = verdict::decide(&view, &mut status, &tally);
        // A Job that is over keeps its start time.
        if view.is_suspended() && verdict.is_none() {
            status::suspend(&view, &mut status, &mut events);
        }

        let work = self.work(&view, &status, &tally, verdict);
        status::set_counts(&view, &mut status);
        verdict::finish(&view, &mut status, &mut events);

        let retired = retired::update(&view, &work);

        // The status comes first: a pod loses its finalizer only once it is recorded there.
        // Before pods are created or deleted, even an unchanged one is written, as a precondition:
        // a stale status lacks the pods that another leader has counted since.
        if status != old || retired.is_some() || !work.batches.is_empty() {
            plan.then(tracking::confirm(&view, &old, &status));
            plan.then([status::write(job, &status, retired)]);
        }
        plan.then(events);
        plan.then(tracking::release(&view, &status, &tally));
        plan.batches.extend(work.batches);

        // An expired deadline would requeue the Job immediately until its last pod has ended.
        let wake_ups = [verdict::deadline(&view, &status), work.wake_at];
        for at in wake_ups.into_iter().flatten().filter(|at| *at > now) {
            plan.wake(at);
        }
        plan
    }

    fn work(
        &self,
        view: &View<'_>,
        status: &JobStatus,
        tally: &Tally,
        verdict: Option<Verdict>,
    ) -> Plan {
        if view.job.is_terminating() {
            Plan::nothing()
        } else if verdict == Some(Verdict::Failure) {
            workers::stop(view)
        } else if verdict.is_some() || view.is_suspended() {
            workers::suspend(view)
        } else {
            workers::run(view, status, tally, &self.backoff)
        }
    }
}

/// Cleans up after a finished Job.
fn clean_up(view: &View<'_>) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(tracking::release_all(view));
    plan.then(workers::remove_stragglers(view));
    plan
}

/// Removes the finalizer from pods without a Job, since nobody would count them.
fn release_orphans(cluster: &Cluster, key: &Key, current_uid: Option<&str>) -> Plan {
    let mut plan = Plan::nothing();
    let mut checks = Vec::new();
    let mut writes = Vec::new();
    for pod in cluster.pods.by(&Index::Tracked(key.clone())) {
        let owner = pod.controller().filter(|owner| owner.kind == KIND.kind);
        if owner.is_some_and(|owner| Some(owner.uid.as_str()) == current_uid) {
            continue;
        }

        // The Job may merely not be cached yet, so the API has to confirm its absence.
        if let Some(owner) = owner.filter(|owner| !cluster.graph.was_deleted(&owner.uid)) {
            let target = Target {
                resource: KIND,
                key: key.clone(),
            };
            checks.push(Action::RequireAbsent {
                target,
                uid: owner.uid.clone(),
            });
        }
        writes.push(pods::remove_finalizer(pod, FINALIZER).into());
    }

    checks.dedup();
    plan.then(checks.into_iter().map(Step::from));
    plan.then(writes);
    plan
}

#[cfg(test)]
mod tests;
