//! Races between the Job controller and the end of a pod.

use kontiki_informers::resource::Resource;
use kontiki_schema::typed::batch_v1::Job;
use serde_json::Value;

use super::{Open, Runs, id_if};
use crate::stories::trace::{Id, Trace};

/// The user deletes the last active pod of a Job that has otherwise succeeded. The controller sees
/// the pod while it terminates, and the Job succeeds; or only once it has failed, and the Job fails.
pub(super) fn unseen_termination(job: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(job, &[Resource::JOB])?;
    // Under the other policy, a pod counts as failed as soon as it terminates.
    if Job::of(job).spec().pod_replacement_policy() != Some("Failed") {
        return None;
    }

    let loses_pod = |run: &Trace| {
        let mut by_user = run.writes.iter().filter(|write| write.term.is_none());
        by_user.any(|write| write.deletes() && id.owns_pod(write.object()))
    };

    let verdicts = runs.map(|run| verdict(&id, run));
    let is_race = runs.both(loses_pod)
        && verdicts.contains(&Some(Verdict::SucceedsWhileTerminating))
        && verdicts.contains(&Some(Verdict::FailsAfterTermination));
    is_race.then(|| vec![Open::Verdict(id)])
}

#[derive(PartialEq)]
enum Verdict {
    SucceedsWhileTerminating,
    FailsAfterTermination,
}

/// Reads a Job's verdict by the write that records it.
fn verdict(id: &Id, run: &Trace) -> Option<Verdict> {
    let has = |job: &Value, type_: &str| {
        let mut conditions = Job::of(job).status().conditions().iter();
        conditions.any(|it| it.type_() == type_)
    };
    let is_open = |job: &Value| !has(job, "SuccessCriteriaMet") && !has(job, "FailureTarget");
    let job = run.writes_to(id).find(|it| it.ends(is_open))?.object();

    let is_terminating = Job::of(job).status().terminating().unwrap_or(0) > 0;
    if is_terminating && has(job, "SuccessCriteriaMet") {
        Some(Verdict::SucceedsWhileTerminating)
    } else if !is_terminating && has(job, "FailureTarget") {
        Some(Verdict::FailsAfterTermination)
    } else {
        None
    }
}
