//! The CronJob controller: starts a Job at each time of a schedule.
//!
//! A Job's name contains its time, so that no two leaders start the same one twice. The status
//! follows from the Jobs: ours have an annotation with their scheduled time.

mod edits;
mod times;

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;
use kontiki_informers::action::{Action, Propagation};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::batch::schedule;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde_json::{Value, json};

use self::edits::Edits;
use self::times::Missed;
use super::cluster::jobs::ConditionType;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, EventText, OutcomeEvents, Plan, Step};
use super::{limits, pods};

#[derive(Debug, Default)]
pub(crate) struct CronJobs {
    edits: Edits,
}

const COMPONENT: &str = "cronjob-controller";
const KIND: Resource = Resource::CRON_JOB;
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

impl Controller for CronJobs {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::CronJob(change) => keys.push(change.object().key()),
            Changed::Job(change) => keys.extend(change.object().controlled_by(&KIND)),
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let Some(cron_job) = cluster.cron_jobs.get(key) else {
            self.edits.forget(key);
            return Plan::nothing();
        };
        let mut jobs: Vec<Arc<Job>> = cluster.jobs.owned_by(cron_job.as_ref()).cloned().collect();
        jobs.sort_by_key(|job| {
            (
                started_at(job).is_none(),
                // Those of a wrong clock leave the history first.
                started_at(job).filter(|time| !is_from_wrong_clock(*time, now)),
                job.name().to_owned(),
            )
        });
        let edited_at = self.edits.observe(cron_job, now);
        sync(cluster, cron_job, &jobs, edited_at, now)
    }
}

/// Whether a clock that ran ahead has recorded this time.
fn is_from_wrong_clock(time: Timestamp, now: Timestamp) -> bool {
    time > now + limits::CRON_CLOCK_SKEW_MAX
}

fn started_at(job: &Job) -> Option<Timestamp> {
    job.status.as_ref()?.start_time.as_ref().map(|time| time.0)
}

/// `Complete` or `Failed`.
fn outcome(job: &Job) -> Option<ConditionType> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let finals = [ConditionType::Complete, ConditionType::Failed];
    conditions
        .iter()
        .filter(|condition| ConditionStatus::True.is(&condition.status))
        .find_map(|condition| {
            finals
                .into_iter()
                .find(|kind| kind.name() == condition.type_)
        })
}

fn scheduled_at(job: &Job) -> Option<Timestamp> {
    job.annotation(SCHEDULED_AT)?.parse().ok()
}

fn sync(
    cluster: &Cluster,
    cron_job: &CronJob,
    jobs: &[Arc<Job>],
    edited_at: Option<Timestamp>,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::nothing();
    let running: Vec<&Arc<Job>> = jobs
        .iter()
        .filter(|job| outcome(job).is_none() && scheduled_at(job).is_some())
        .collect();

    if let Some(patch) = object::status_patch(
        &json!(cron_job.status),
        status(cron_job, jobs, &running, now),
    ) {
        plan.then(completed(cron_job, jobs));
        plan.then([patch_status(cron_job, patch)]);
        // The next decision needs the new status.
        return plan;
    }

    if cron_job.is_terminating() {
        return plan;
    }
    let pruning = prune_history(cron_job, jobs);
    if cron_job.spec.suspend == Some(true) || !pods::can_create(cluster, cron_job.namespace()) {
        plan.then(pruning);
        return plan;
    }

    match start(cron_job, &running, edited_at, now) {
        Ok((steps, next)) => {
            plan.batches.extend(steps);
            next.into_iter().for_each(|at| plan.wake(at));
        }
        Err(event) => plan.then([*event]),
    }

    // In one batch, so that neither refusal stops the other: a quota may refuse the new Job until
    // an old one is gone.
    let is_creation = |step: &Step| matches!(step.action, Action::Create { .. });
    let mut batches = plan.batches.iter_mut();
    match batches.find(|batch| batch.iter().any(is_creation)) {
        Some(batch) => batch.extend(pruning),
        None => plan.then(pruning),
    }
    plan
}

fn status(cron_job: &CronJob, jobs: &[Arc<Job>], running: &[&Arc<Job>], now: Timestamp) -> Value {
    let old = cron_job.status.clone().unwrap_or_default();
    let reference = |job: &&Arc<Job>| {
        let mut reference = object::reference(&Resource::JOB, job.as_ref());
        // It would change with each change of the Job.
        reference.resource_version = None;
        reference
    };

    let succeeded = jobs
        .iter()
        .filter(|job| outcome(job) == Some(ConditionType::Complete));
    let completed = succeeded.filter_map(|job| {
        job.status
            .as_ref()?
            .completion_time
            .as_ref()
            .map(|time| time.0)
    });
    let last_success = old
        .last_successful_time
        .map(|time| time.0)
        .into_iter()
        .chain(completed)
        .filter(|time| !is_from_wrong_clock(*time, now))
        .max();

    json!({
        "active": running.iter().map(reference).collect::<Vec<_>>(),
        "lastScheduleTime": last_schedule(cron_job, jobs, now).map(object::time),
        "lastSuccessfulTime": last_success.map(object::time),
    })
}

/// The time from which the schedule goes on.
fn last_schedule(cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Option<Timestamp> {
    let status = cron_job.status.as_ref();
    let recorded = status.and_then(|status| Some(status.last_schedule_time.as_ref()?.0));

    // Or nothing would start until the clock has reached that time again.
    let since = recorded.or(cron_job.created_at());
    if since.is_some_and(|time| is_from_wrong_clock(time, now)) {
        return Some(now);
    }

    let scheduled = jobs.iter().filter_map(|job| scheduled_at(job));
    scheduled.filter(|time| *time <= now).chain(recorded).max()
}

fn patch_status(cron_job: &CronJob, status: Value) -> Step {
    let patch = json!({"status": status});
    object::patch(&KIND, cron_job, Some("status"), patch).into()
}

fn event(cron_job: &CronJob, warning: bool, reason: &'static str, message: String) -> Step {
    let about = object::reference(&KIND, cron_job);
    EventRecord {
        about,
        component: COMPONENT,
        warning,
        reason,
        message,
    }
    .into()
}

/// Reports the end of Jobs that were active.
fn completed(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<Step> {
    let active = cron_job
        .status
        .iter()
        .flat_map(|status| status.active.iter().flatten());
    let report = |reference: &k8s_openapi::api::core::v1::ObjectReference| {
        let name = reference.name.as_deref().unwrap_or_default();
        match jobs
            .iter()
            .find(|job| Some(job.uid()) == reference.uid.as_deref())
        {
            None => Some(event(
                cron_job,
                false,
                "MissingJob",
                format!("Active job went missing: {name}"),
            )),
            Some(job) => {
                let message = format!(
                    "Saw completed job: {name}, condition: {}",
                    outcome(job)?.name()
                );
                Some(event(cron_job, false, "SawCompletedJob", message))
            }
        }
    };
    active.filter_map(report).collect()
}

/// Deletes the oldest finished Jobs beyond the history limits.
fn prune_history(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<Step> {
    let spec = &cron_job.spec;
    let limits = [
        (
            ConditionType::Complete,
            spec.successful_jobs_history_limit.unwrap_or(3),
        ),
        (
            ConditionType::Failed,
            spec.failed_jobs_history_limit.unwrap_or(1),
        ),
    ];

    let surplus = |(kind, limit): (ConditionType, i32)| {
        let finished: Vec<_> = jobs
            .iter()
            .filter(|job| outcome(job) == Some(kind) && !job.is_terminating())
            .collect();
        let count = finished
            .len()
            .saturating_sub(usize::try_from(limit).unwrap_or(0));
        finished
            .into_iter()
            .take(count)
            .map(|job| delete(cron_job, job))
            .collect::<Vec<_>>()
    };
    limits.into_iter().flat_map(surplus).collect()
}

fn delete(cron_job: &CronJob, job: &Job) -> Step {
    let action = Action::Delete {
        target: object::target(&Resource::JOB, job),
        uid: job.uid().to_owned(),
        resource_version: None,
        grace_period_s: None,
        propagation: Some(Propagation::Background),
    };
    let outcome_events = OutcomeEvents {
        about: object::reference(&KIND, cron_job),
        component: COMPONENT,
        success: Some(EventText::new("SuccessfulDelete", "Deleted job ")),
        failure: Some(EventText::new("FailedDelete", "Deleted job: ")),
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}

type Start = (Vec<Vec<Step>>, Option<Timestamp>);

/// Starts a Job if one is due, and tells when the next one is. Fails with an event that explains
/// why the schedule cannot be followed.
fn start(
    cron_job: &CronJob,
    running: &[&Arc<Job>],
    edited_at: Option<Timestamp>,
    now: Timestamp,
) -> Result<Start, Box<Step>> {
    let spec = &cron_job.spec;
    let (schedule, zone) = parse_schedule(cron_job)?;

    let last = cron_job
        .status
        .as_ref()
        .and_then(|status| status.last_schedule_time.as_ref())
        .map(|time| time.0);
    let mut since = last.or(cron_job.created_at()).unwrap_or(now);
    let deadline = spec
        .starting_deadline_seconds
        .map(|seconds| std::time::Duration::from_secs(seconds.unsigned_abs()));
    if let Some(deadline) = deadline {
        // Times that were missed by more than the deadline are skipped.
        since = since.max(now.checked_sub(deadline).unwrap_or(since));
    }

    let Missed { latest, count } = times::missed(&schedule, &zone, since, now);
    // Not from now on: `@every` counts from the last time.
    let next = times::next(&schedule, &zone, latest.unwrap_or(since));
    if latest < edited_at {
        // The schedule did not have that time yet.
        return Ok((Vec::new(), next));
    }

    let mut steps = Vec::new();
    if count > times::MISSED_MAX {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew".to_owned();
        steps.push(vec![event(cron_job, true, "TooManyMissedTimes", message)]);
    }

    let Some(due) = latest.filter(|due| last.is_none_or(|last| *due > last)) else {
        return Ok((steps, next));
    };
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !running.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            steps.push(vec![event(
                cron_job,
                false,
                "JobAlreadyActive",
                message.to_owned(),
            )]);
            return Ok((steps, next));
        }
        Some("Replace") => steps.push(running.iter().map(|job| delete(cron_job, job)).collect()),
        _ => {}
    }

    steps.push(vec![create(cron_job, due, &zone)]);
    // After the Job exists: a crash between the two steps must not skip this run.
    steps.push(vec![patch_status(
        cron_job,
        json!({"lastScheduleTime": object::time(due)}),
    )]);
    steps.retain(|batch| !batch.is_empty());
    Ok((steps, next))
}

/// The parsed schedule and its time zone.
fn parse_schedule(cron_job: &CronJob) -> Result<(schedule::Schedule, TimeZone), Box<Step>> {
    let text = cron_job.spec.schedule.as_str();
    // Objects of old clusters may have the zone in the schedule.
    let (named, text) = match text
        .strip_prefix("CRON_TZ=")
        .or_else(|| text.strip_prefix("TZ="))
    {
        Some(rest) => rest
            .split_once(' ')
            .map_or((None, rest), |(zone, rest)| (Some(zone), rest.trim())),
        None => (cron_job.spec.time_zone.as_deref(), text),
    };

    let zone = named.map_or(Ok(TimeZone::UTC), TimeZone::get);
    let zone = zone.map_err(|error| {
        let message = format!("invalid timeZone: {:?}: {error}", named.unwrap_or_default());
        Box::new(event(cron_job, true, "UnknownTimeZone", message))
    })?;
    let schedule = schedule::parse(text).map_err(|why| {
        let message = format!("unparseable schedule: {:?} : {why}", cron_job.spec.schedule);
        Box::new(event(cron_job, true, "UnparseableSchedule", message))
    })?;
    Ok((schedule, zone))
}

fn create(cron_job: &CronJob, due: Timestamp, zone: &TimeZone) -> Step {
    let template = &cron_job.spec.job_template;
    let metadata = template.metadata.clone().unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    let local = due.to_zoned(zone.clone());
    let offset = if local.offset().is_zero() {
        "Z".to_owned()
    } else {
        local.strftime("%:z").to_string()
    };
    annotations.insert(
        SCHEDULED_AT.into(),
        format!("{}{offset}", local.strftime("%Y-%m-%dT%H:%M:%S")),
    );

    let object = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": format!("{}-{}", cron_job.name(), due.as_second() / 60),
            "namespace": cron_job.namespace(),
            "labels": metadata.labels,
            "annotations": annotations,
            "ownerReferences": [object::controller_reference(&KIND, cron_job)],
        },
        "spec": template.spec,
    });

    let outcome_events = OutcomeEvents {
        about: object::reference(&KIND, cron_job),
        component: COMPONENT,
        success: Some(EventText::new("SuccessfulCreate", "Created job ")),
        failure: Some(EventText::new("FailedCreate", "Error creating job: ")),
    };
    let action = Action::Create {
        resource: Resource::JOB,
        namespace: cron_job.namespace().to_owned(),
        object,
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}

#[cfg(test)]
mod tests;
