//! Upstream's ttl-after-finished controller: deletes finished Jobs after `ttlSecondsAfterFinished`.

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Propagation};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;

use crate::cluster::jobs::{KIND, finished, spec};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan};

#[derive(Debug)]
pub(crate) struct FinishedJobs;

impl Controller for FinishedJobs {
    fn name(&self) -> &'static str {
        "ttl-after-finished-controller"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::Job(change) = changed {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let Some(job) = cluster.jobs.get(key).filter(|job| !job.is_terminating()) else {
            return plan;
        };
        let Some(ttl) = spec(job).ttl_seconds_after_finished else {
            return plan;
        };
        let Some(condition) = job.status.as_ref().and_then(finished) else {
            return plan;
        };

        let finished_at = condition
            .last_transition_time
            .as_ref()
            .map_or(now, |time| time.0);
        let due = object::seconds_after(finished_at, ttl.into());
        if due > now {
            plan.wake(due);
            return plan;
        }

        Plan::one(Action::Delete {
            target: object::target(&KIND, job.as_ref()),
            uid: job.uid().to_owned(),
            // The TTL may have been extended since.
            resource_version: Some(job.resource_version().to_owned()),
            grace_period_s: None,
            propagation: Some(Propagation::Background),
        })
    }
}
