//! What a StatefulSet does next: fill gaps, scale down, then replace pods of old revisions.
//!
//! With `OrderedReady`, each step waits until all pods before it are available. With `Parallel`,
//! scaling down comes first, and only the replacement of old pods is limited. With `Recreate`, all
//! old pods go first.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_rules::events::EventRecord;

use super::claims::Standing;
use super::{COMPONENT, KIND, View, claims, identity};
use crate::plan::{EventText, OutcomeEvents, Step};
use crate::pods::{Phase, Rounding};
use crate::{limits, pods};

/// An ordinal, and its pod if there is one.
type Slot<'a> = (i64, Option<&'a Arc<Pod>>);

/// `spec.podManagementPolicy`.
#[derive(Clone, Copy, PartialEq)]
enum Management {
    /// A pod waits until its predecessors are available.
    OrderedReady,
    Parallel,
}

/// The batches that create or replace pods.
struct Filling {
    batches: Vec<Vec<Step>>,
    /// Whether later ordinals, scaling down and updates may follow.
    is_settled: bool,
}

impl Management {
    fn of(view: &View<'_>) -> Self {
        match view.set.spec.pod_management_policy.as_deref() {
            Some("Parallel") => Self::Parallel,
            _ => Self::OrderedReady,
        }
    }
}

impl Filling {
    fn unsettled(batches: Vec<Vec<Step>>) -> Self {
        Self {
            batches,
            is_settled: false,
        }
    }
}

/// Batches of steps.
pub(crate) fn next(view: &View<'_>) -> Vec<Vec<Step>> {
    let set = view.set;
    let management = Management::of(view);
    let start = identity::start(set);
    let end = start + i64::from(set.spec.replicas.unwrap_or(1));

    let mut numbered: Vec<(i64, &Arc<Pod>)> = view
        .pods
        .iter()
        .filter_map(|pod| Some((identity::ordinal(set, pod)?, pod)))
        .collect();
    numbered.sort_by_key(|(ordinal, _)| *ordinal);

    let old = || {
        numbered
            .iter()
            .map(|(_, pod)| *pod)
            .filter(|pod| !view.is_updated(pod))
    };
    if Strategy::of(view) == Strategy::Recreate && old().next().is_some() {
        let deletions = old().filter(|pod| !pod.is_terminating());
        return concurrently(deletions.map(|pod| delete(view, pod)));
    }

    let slots = slots(&numbered, start..end);
    let surplus: Vec<_> = numbered
        .iter()
        .rev()
        .filter(|(number, _)| !(start..end).contains(number))
        .copied()
        .collect();

    // The claims get their new owners before the surplus pods are deleted.
    let release_claims = || {
        let steps = surplus
            .iter()
            .flat_map(|(ordinal, pod)| claims::retain(view, pod, *ordinal, Standing::Surplus));
        steps.collect()
    };

    let mut batches = Vec::new();
    if management == Management::Parallel {
        // Surplus pods may hold the quota that the missing ones need.
        batches.push(release_claims());
        let deletions = surplus.iter().filter(|(_, pod)| !pod.is_terminating());
        batches.extend(concurrently(deletions.map(|(_, pod)| delete(view, pod))));
    }

    let filling = fill_all(view, &slots, management);
    batches.extend(filling.batches);
    if !filling.is_settled {
        return batches;
    }

    if management == Management::OrderedReady
        && let Some((_, last)) = surplus.first()
    {
        batches.push(release_claims());
        let first_unavailable = surplus
            .iter()
            .rev()
            .find(|(_, pod)| !is_up(view, pod))
            .map(|(_, pod)| pod.name());
        // As upstream, an unavailable pod goes only if no surplus pod before it is down too.
        let is_blocked = !view.is_available(last) && first_unavailable != Some(last.name());
        if !last.is_terminating() && !is_blocked {
            batches.extend(delete(view, last));
        }
        return batches;
    }

    batches.extend(
        outdated(view, &slots, management)
            .into_iter()
            .flat_map(|pod| delete(view, pod)),
    );
    batches
}

/// Creates or replaces pods.
fn fill_all(view: &View<'_>, slots: &[Slot<'_>], management: Management) -> Filling {
    let mut sequences = Vec::new();
    let mut size = 0;
    let mut may_go_on = true;
    for slot in slots {
        let Filling {
            mut batches,
            is_settled,
        } = fill(view, *slot, management);
        size += batches.iter().flatten().map(created_size).sum::<usize>();

        // A pod that has its claims must not wait for those of others, which may be refused.
        batches.retain(|batch| !batch.is_empty());
        // As upstream, pods that need nothing count towards the slow start.
        sequences.push(batches);

        let must_wait = management == Management::OrderedReady && !is_settled;
        if must_wait || size > limits::TEMPLATES_PER_SYNC_SIZE_MAX {
            may_go_on = false;
            break;
        }
    }

    Filling {
        batches: concurrently(sequences),
        is_settled: may_go_on,
    }
}

/// Merges the batches of several pods, for 1, 2, 4, … pods at a time.
fn concurrently(sequences: impl IntoIterator<Item = Vec<Vec<Step>>>) -> Vec<Vec<Step>> {
    let mut batches = Vec::new();
    for group in pods::slow_start(sequences.into_iter().collect()) {
        let mut merged = vec![Vec::new(); group.iter().map(Vec::len).max().unwrap_or(0)];
        for sequence in group {
            for (batch, steps) in merged.iter_mut().zip(sequence) {
                batch.extend(steps);
            }
        }
        batches.extend(merged);
    }
    batches
}

/// All wanted pods that exist, and the first missing ones. The spec may ask for billions.
fn slots<'a>(numbered: &[(i64, &'a Arc<Pod>)], wanted: Range<i64>) -> Vec<Slot<'a>> {
    let existing = numbered
        .iter()
        .rev()
        .filter(|(ordinal, _)| wanted.contains(ordinal));
    let mut slots: BTreeMap<i64, _> = existing
        .map(|(ordinal, pod)| (*ordinal, Some(*pod)))
        .collect();

    let missing: Vec<_> = wanted
        .filter(|ordinal| !slots.contains_key(ordinal))
        .take(limits::PODS_PER_SYNC_MAX)
        .collect();
    slots.extend(missing.into_iter().map(|ordinal| (ordinal, None)));
    slots.into_iter().collect()
}

fn created_size(step: &Step) -> usize {
    if let Action::Create { object, .. } = &step.action {
        object.to_string().len()
    } else {
        0
    }
}

fn is_up(view: &View<'_>, pod: &Pod) -> bool {
    view.is_available(pod) && !pod.is_terminating()
}

/// Creates or replaces the pod of one ordinal.
fn fill(view: &View<'_>, (ordinal, pod): Slot<'_>, management: Management) -> Filling {
    let Some(pod) = pod else {
        if claims::are_stale(view, ordinal) {
            return Filling::unsettled(Vec::new());
        }
        let mut batches = vec![claims::missing(view, ordinal)];
        if let Some(pod) = identity::pod(view, ordinal) {
            batches.extend(create(view, &pod));

            // As upstream, the claims get their owners now: nobody may see the pod while it is
            // pending, and it may never be ready. They are left to a namesake that is not ours.
            if !pods::is_taken(view.cluster, pod.namespace(), pod.name()) {
                // The owners go first, so that a crash cannot lose them. After a refusal they go
                // beside the pod, which they must not hold up.
                let was_refused = matches!(view.attempt.last, Some(Failure::Rejected { .. }));
                batches[usize::from(was_refused)].extend(claims::retain(
                    view,
                    &pod,
                    ordinal,
                    Standing::Wanted,
                ));
            }
        }
        return Filling::unsettled(batches);
    };

    if pods::is_finished(pod) {
        // A StatefulSet restarts its pods whatever their exit code.
        return Filling::unsettled(if pod.is_terminating() {
            Vec::new()
        } else {
            delete(view, pod)
        });
    }

    // A pending pod may be waiting for a claim that has been deleted.
    let is_pending = pods::phase(pod) == Phase::Pending;
    let mut steps = if is_pending {
        claims::missing(view, ordinal)
    } else {
        Vec::new()
    };

    let is_settled = is_up(view, pod);
    if is_settled || is_pending || management == Management::Parallel {
        steps.extend(claims::retain(view, pod, ordinal, Standing::Wanted));
        steps.extend(identity::relabel(pod, ordinal));
    }
    Filling {
        batches: vec![steps],
        is_settled,
    }
}

/// How pods of old revisions are replaced.
#[derive(PartialEq)]
enum Strategy {
    RollingUpdate,
    Recreate,
    OnDelete,
}

impl Strategy {
    fn of(view: &View<'_>) -> Self {
        let strategy = view.set.spec.update_strategy.as_ref();
        match strategy.and_then(|strategy| strategy.type_.as_deref()) {
            Some("Recreate") => Self::Recreate,
            Some("OnDelete") => Self::OnDelete,
            _ => Self::RollingUpdate,
        }
    }
}

/// Pods of old revisions to delete now.
fn outdated<'a>(view: &View<'_>, slots: &[Slot<'a>], management: Management) -> Vec<&'a Arc<Pod>> {
    if Strategy::of(view) == Strategy::OnDelete {
        return Vec::new();
    }

    let strategy = view.set.spec.update_strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    let partition = i64::from(rolling.and_then(|rolling| rolling.partition).unwrap_or(0));
    let first = identity::start(view.set) + partition;

    // Pods below the partition are not updated, so they neither use the budget nor add to it.
    let total = (i64::from(view.set.spec.replicas.unwrap_or(1)) - partition).max(0);
    let limit = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
    let limit = pods::part_of(limit, total, Rounding::Down).max(1);
    let up = slots
        .iter()
        .filter(|(ordinal, pod)| *ordinal >= first && pod.is_some_and(|pod| is_up(view, pod)))
        .count();
    let unavailable = usize::try_from(total).unwrap_or(0).saturating_sub(up);
    let budget = usize::try_from(limit)
        .unwrap_or(usize::MAX)
        .saturating_sub(unavailable);

    let old = || {
        let pods = slots
            .iter()
            .rev()
            .take_while(|(ordinal, _)| *ordinal >= first)
            .filter_map(|(_, pod)| *pod);
        pods.filter(|pod| !pod.is_terminating() && !view.is_updated(pod))
    };
    if management == Management::OrderedReady {
        return old().take(budget).collect();
    }
    // Replacing pods that are down anyway costs nothing.
    let down = old().filter(|pod| !view.is_available(pod));
    down.chain(old().filter(|pod| view.is_available(pod)).take(budget))
        .collect()
}

fn create(view: &View<'_>, pod: &Pod) -> Vec<Vec<Step>> {
    let step = pods::create(pod, failure_events(view));
    reported(view, step, "Create", pod.name())
}

fn delete(view: &View<'_>, pod: &Pod) -> Vec<Vec<Step>> {
    let step = Step {
        action: pods::delete_action(pod, None),
        outcome_events: None,
    };
    reported(view, step, "Delete", pod.name())
}

fn failure_events(view: &View<'_>) -> OutcomeEvents {
    OutcomeEvents {
        about: object::reference(&KIND, view.set),
        component: COMPONENT,
        success: None,
        failure: None,
    }
}

/// The step, and then the event that reports its success.
fn reported(view: &View<'_>, mut step: Step, verb: &str, pod: &str) -> Vec<Vec<Step>> {
    let is_creation = matches!(step.action, Action::Create { .. });
    let set = view.set.name();
    let reason = if is_creation {
        "FailedCreate"
    } else {
        "FailedDelete"
    };
    let failure = format!("{verb} Pod {pod} in StatefulSet {set} failed error: ");
    step.outcome_events = Some(OutcomeEvents {
        failure: Some(EventText::new(reason, failure)),
        ..failure_events(view)
    });

    let success = EventRecord {
        about: object::reference(&KIND, view.set),
        component: COMPONENT,
        warning: false,
        reason: if is_creation {
            "SuccessfulCreate"
        } else {
            "SuccessfulDelete"
        },
        message: format!("{verb} Pod {pod} in StatefulSet {set} successful"),
    };
    vec![vec![step], vec![success.into()]]
}
