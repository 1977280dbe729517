//! Decides which pods a Job runs: how many, with which index, and when to retry after a failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::JobStatus;
use k8s_openapi::api::core::v1::{EnvVar, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Resource, Target};
use kontiki_rules::backoff::Backoff;

use super::indexes::{self, ANNOTATION, Indexes};
use super::retries::{self, Failures};
use super::tracking::Tally;
use super::{View, outcome_events, retired};
use crate::cluster::jobs::{FINALIZER, KIND};
use crate::plan::{Plan, Step};
use crate::pods::names::{self, Suffixes};
use crate::pods::{self, Phase};

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// Stops the remaining pods of a failing Job. They count as failed.
pub(super) fn stop(view: &View<'_>) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(
        view.active()
            .map(|pod| pods::delete(pod, outcome_events(view.job))),
    );
    plan
}

/// Deletes the pods that a finished Job still has, once they are released.
///
/// Another leader may have finished the Job because they were orphaned, which a stale cache does
/// not show. So each deletion is conditional on the pod's version.
pub(super) fn remove_stragglers(view: &View<'_>) -> Vec<Step> {
    let released = view.active().filter(|pod| !pod.has_finalizer(FINALIZER));
    released
        .map(|pod| {
            let mut step = pods::delete(pod, outcome_events(view.job));
            if let Action::Delete {
                resource_version, ..
            } = &mut step.action
            {
                resource_version.clone_from(&pod.metadata.resource_version);
            }
            step
        })
        .collect()
}

/// Stops all pods without counting them.
pub(super) fn suspend(view: &View<'_>) -> Plan {
    let running: Vec<Arc<Pod>> = view.active().cloned().collect();
    delete_uncounted(view, &running)
}

/// Deletes surplus pods. The finalizer is removed first, so that they do not count as failed.
fn delete_uncounted(view: &View<'_>, unwanted: &[Arc<Pod>]) -> Plan {
    let mut plan = Plan::nothing();
    let tracked = unwanted.iter().filter(|pod| pod.has_finalizer(FINALIZER));
    plan.then(tracked.map(|pod| pods::remove_finalizer(pod, FINALIZER).into()));
    plan.then(
        unwanted
            .iter()
            .map(|pod| pods::delete(pod, outcome_events(view.job))),
    );
    plan
}

/// Creates or deletes pods to match the desired number.
pub(super) fn run(view: &View<'_>, status: &JobStatus, tally: &Tally, backoff: &Backoff) -> Plan {
    let mut active: Vec<Arc<Pod>> = view.active().cloned().collect();
    if view.is_indexed() {
        let (kept, surplus) = split_duplicates(view, active, tally);
        if !surplus.is_empty() {
            return delete_uncounted(view, &surplus);
        }
        active = kept;
    }

    let running = i64::try_from(active.len()).unwrap_or(i64::MAX);
    let wanted = wanted(view, tally, running);
    if running > wanted {
        // Unlike for replicas, the progress that would be lost counts, and not the node.
        pods::sort_for_deletion(&mut active, &BTreeMap::new());
        active.truncate(pods::per_sync(running - wanted));
        return delete_uncounted(view, &active);
    }

    // Under this policy, a terminating pod keeps its place until it has stopped.
    let waiting = if view.only_replaces_failed() {
        i64::try_from(view.terminating().count()).unwrap_or(0)
    } else {
        0
    };
    let missing = pods::per_sync(wanted - running - waiting);
    if missing == 0 || !pods::can_create(view.cluster, view.job.namespace()) {
        return Plan::nothing();
    }

    let missing = missing.min(pods::copies_per_sync(&view.spec.template));
    let mut plan = Plan::nothing();
    // With a limit per index, each index has a backoff of its own.
    if view.spec.backoff_limit_per_index.is_none()
        && let Some(at) = retry_at(view, tally, backoff).filter(|at| *at > view.now)
    {
        plan.wake(at);
        return plan;
    }

    debug_assert!(
        status.start_time.is_some(),
        "a job has a start time before it creates pods"
    );
    let mut checks = Vec::new();
    let batches = if view.is_indexed() {
        let creates = create_indexed(view, tally, missing, backoff, &mut plan, &mut checks);
        pods::slow_start(creates)
    } else {
        // These go one at a time. A new leader continues after the highest name that it sees, so a
        // create that a later one had overtaken would exceed the parallelism.
        let creates = create(view, missing, &mut checks);
        creates.into_iter().map(|step| vec![step]).collect()
    };

    plan.then(checks);
    plan.batches.extend(batches);
    plan
}

/// Returns the number of pods that should be running.
fn wanted(view: &View<'_>, tally: &Tally, running: i64) -> i64 {
    match view.spec.completions {
        Some(completions) => {
            (i64::from(completions) - tally.succeeded).clamp(0, view.parallelism().max(0))
        }
        // After the first success of a work queue, the other pods may finish, but none is added.
        None if tally.succeeded > 0 => running,
        None => view.parallelism(),
    }
}

/// Returns the pods to keep, and the pods whose index is done, out of range or a duplicate.
fn split_duplicates(
    view: &View<'_>,
    mut active: Vec<Arc<Pod>>,
    tally: &Tally,
) -> (Vec<Arc<Pod>>, Vec<Arc<Pod>>) {
    // Of several pods for an index, the one that has come furthest stays.
    pods::sort_for_deletion(&mut active, &BTreeMap::new());

    let mut seen = Indexes::default();
    active
        .into_iter()
        .rev()
        .partition(|pod| match indexes::of(pod) {
            Some(index) if tally.is_open(view, index) && !seen.contains(index) => {
                seen.insert(index);
                true
            }
            Some(_) | None => false,
        })
}

/// Returns when the next pod may start. The backoff doubles with each failure since the last
/// success.
fn retry_at(view: &View<'_>, tally: &Tally, backoff: &Backoff) -> Option<Timestamp> {
    let last_success = view
        .pods
        .iter()
        .filter(|pod| pods::phase(pod) == Phase::Succeeded)
        .map(|pod| finished_at(pod, view.now))
        .max();

    // Pods that the Job has stopped itself look like deleted ones that it has counted. They can be
    // told apart if it has counted none, or has been resumed since.
    let status = view.job.status.as_ref();
    let started = status.and_then(|status| status.start_time.as_ref());
    let is_surplus = |pod: &Pod| {
        let is_earlier = || started.is_none_or(|at| finished_at(pod, view.now) < at.0);
        pod.is_terminating() && !pod.has_finalizer(FINALIZER) && (tally.failed == 0 || is_earlier())
    };

    let failures: Vec<Timestamp> = view
        .pods
        .iter()
        .filter(|pod| view.failure(pod).is_some() && !is_surplus(pod))
        .map(|pod| finished_at(pod, view.now))
        .filter(|at| last_success.is_none_or(|success| *at > success))
        .collect();
    let last = failures.iter().max()?;
    Some(*last + delay_after(backoff, u32::try_from(failures.len()).unwrap_or(u32::MAX)))
}

/// Returns the delay before a failed pod is replaced.
fn delay_after(backoff: &Backoff, failures: u32) -> Duration {
    failures
        .checked_sub(1)
        .map_or(Duration::ZERO, |doublings| backoff.delay(doublings))
}

/// Estimates when a pod has ended, from the best evidence that it has.
fn finished_at(pod: &Pod, now: Timestamp) -> Timestamp {
    let last_exit = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten())
        .filter_map(|container| container.state.as_ref()?.terminated.as_ref())
        .filter_map(|terminated| terminated.finished_at.as_ref())
        .map(|time| time.0)
        .max();

    // The deletion timestamp is the end of the grace period.
    let grace_s = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    let grace = Duration::from_secs(grace_s.try_into().unwrap_or(0));
    let deadline = pod.metadata.deletion_timestamp.as_ref();
    let deleted = deadline.and_then(|time| time.0.checked_sub(grace).ok());

    let unready = pods::condition(pod, "Ready")
        .and_then(|ready| ready.last_transition_time.as_ref())
        .map(|time| time.0);

    // A pod that its node has rejected has none of these. With the current time, its backoff would
    // never end.
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);

    let ended = last_exit.or(deleted).or(unready).or(created);
    ended.map_or(now, |time| time.min(now))
}

fn new_pod(view: &View<'_>, name: &str) -> Pod {
    let job = view.job;
    let owner = object::controller_reference(&KIND, job);
    let mut pod = pods::from_template(&view.spec.template, job.namespace(), name, owner);

    pod.metadata
        .finalizers
        .get_or_insert_default()
        .push(FINALIZER.into());
    pod
}

fn create(view: &View<'_>, count: usize, checks: &mut Vec<Step>) -> Vec<Step> {
    let names = fresh_names(view, view.job.name(), count, checks);
    names
        .iter()
        .map(|name| pods::create(&new_pod(view, name), outcome_events(view.job)))
        .collect()
}

/// Chooses names for new pods. `checks` gets what the API must confirm before they are used.
fn fresh_names(view: &View<'_>, prefix: &str, count: usize, checks: &mut Vec<Step>) -> Vec<String> {
    let namespace = view.job.namespace();
    let suffixes = Suffixes::new(prefix, view.job.uid());

    // The names of an earlier Job's pods decode to arbitrary counters, which only some leaders see.
    let seen = view
        .cluster
        .pods
        .named(namespace, suffixes.prefix())
        .filter(|pod| {
            pod.controller()
                .is_some_and(|owner| owner.uid == view.job.uid())
        })
        .map(|pod| pod.name());

    let is_taken = |name: &str| {
        let is_cached = pods::is_taken(view.cluster, namespace, name);
        let is_retired = !is_cached && retired::contains(view.job, name);
        // A name is retired before its pod is deleted, so the pod may run, unseen by this cache.
        if is_retired {
            checks.push(Step::from(Action::RequireAbsent {
                target: Target::new(Resource::POD, namespace, name),
                uid: String::new(),
            }));
        }
        is_cached || is_retired
    };
    suffixes.fresh(seen, count, is_taken)
}

/// Creates pods for the lowest open indexes.
///
/// An index that is backing off keeps its place, and sets the plan's wake-up. So the choice does
/// not depend on the time, and two leaders choose the same indexes.
fn create_indexed(
    view: &View<'_>,
    tally: &Tally,
    count: usize,
    backoff: &Backoff,
    plan: &mut Plan,
    checks: &mut Vec<Step>,
) -> Vec<Step> {
    let mut taken = tally.succeeded_indexes.union(&tally.failed_indexes);
    let mut present: Vec<_> = view.active().collect();
    if view.only_replaces_failed() {
        present.extend(view.terminating());
    }
    for index in present.into_iter().filter_map(|pod| indexes::of(pod)) {
        taken.insert(index);
    }

    let latest = retries::latest(view);
    let create = |index: i64| {
        let previous = latest.get(&index);
        let failures = previous
            .map(|pod| Failures::up_to(view, pod))
            .unwrap_or_default();

        let retry_at = previous
            .filter(|pod| !pods::is_active(pod))
            .map(|pod| finished_at(pod, view.now) + delay_after(backoff, failures.total()));
        if let Some(at) = retry_at.filter(|at| *at > view.now) {
            plan.wake(at);
            return None;
        }

        let mut pod = new_indexed_pod(view, index, checks);
        if view.spec.backoff_limit_per_index.is_some() {
            failures.annotate(&mut pod);
        }
        Some(pods::create(&pod, outcome_events(view.job)))
    };

    let open = taken.missing(view.completions());
    open.take(count).filter_map(create).collect()
}

fn new_indexed_pod(view: &View<'_>, index: i64, checks: &mut Vec<Step>) -> Pod {
    let job = view.job;
    let names = fresh_names(view, &names::with_index(job.name(), index), 1, checks);
    let mut pod = new_pod(view, names.first().expect("27⁵ names are never all taken"));

    pod.metadata
        .annotations
        .get_or_insert_default()
        .insert(ANNOTATION.into(), index.to_string());
    pod.metadata
        .labels
        .get_or_insert_default()
        .insert(ANNOTATION.into(), index.to_string());

    if let Some(spec) = &mut pod.spec {
        spec.hostname = Some(format!("{}-{index}", job.name()));
        let containers = spec
            .containers
            .iter_mut()
            .chain(spec.init_containers.iter_mut().flatten());
        for container in containers {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|variable| variable.name == INDEX_VARIABLE) {
                env.push(EnvVar {
                    name: INDEX_VARIABLE.into(),
                    value: Some(index.to_string()),
                    value_from: None,
                });
            }
        }
    }
    pod
}
