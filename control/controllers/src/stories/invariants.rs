//! What must hold at every write. Most of it is in the table of ARCHITECTURE.md.

use std::collections::BTreeMap;

use http::Method;
use kontiki_informers::cache::Change;
use kontiki_rules::keywords::{ClaimPhase, Keyword, VolumePhase};
use kontiki_schema::typed::core_v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_schema::typed::{apps_v1, batch_v1, meta_v1, metadata, policy_v1};
use serde_json::Value;

use super::api::{Api, Request};
use super::node::{self, has_ended, is_on_node, is_ready};
use super::state;
use super::trace::is_terminating;
use crate::pods::Phase;

type Verdict = Result<(), &'static str>;

#[derive(Clone, Default)]
pub(super) struct Invariants {
    /// The user does not wait for the controllers, which may therefore act on an earlier step.
    pub is_hurried: bool,
    pub has_settled: bool,
    /// The parallelism of each Job, by its uid. In a hurry, this is the highest that the Job has
    /// had.
    parallelism: BTreeMap<String, i64>,
}

/// Checks a request of a leader.
pub(super) fn check_request(request: &Request) -> Verdict {
    let is_blind = match request.method {
        Method::PATCH => metadata(&request.body).resource_version().is_empty(),
        Method::DELETE => {
            let options = meta_v1::DeleteOptions::of(&request.body);
            options.preconditions().uid().is_none()
        }
        _ => false,
    };
    never(is_blind, "may overwrite a change that it has not seen")
}

impl Invariants {
    /// `api` already has the change.
    pub(super) fn check(
        &mut self,
        api: &Api,
        request: &Request,
        plural: &str,
        change: &Change<Value>,
    ) -> Verdict {
        let object = change.object();
        never(
            self.has_settled && !may_be_late(request, change),
            "writes after the story has settled",
        )?;

        if request.sender == "generic-garbage-collector" && request.method == Method::DELETE {
            let is_needed = api.all().any(|it| owns(it, object) && !is_terminating(it));
            never(is_needed, "collects an object that has an owner")?;
        }

        match (plural, &change.old, &change.new) {
            ("jobs", _, Some(job)) => {
                self.record_parallelism(job);
                Ok(())
            }
            ("pods", None, Some(pod)) => self.check_parallelism(api, pod),
            ("pods", Some(old), Some(new)) if is_on_node(old) => {
                let has_moved = change.alters(|pod| Pod::of(pod).spec().node_name());
                never(has_moved, "binds a pod twice")?;

                // In a hurry, the status of a budget may be outdated, as in Kubernetes.
                let counts = request.subresource == "eviction" && is_ready(new) && !self.is_hurried;
                never(counts && is_below_budget(api), "violates a budget")
            }
            // A StatefulSet would run it twice.
            ("pods", Some(pod), None) => never(is_running(pod), "removes a pod that runs"),
            ("persistentvolumeclaims", Some(claim), None) => {
                never(is_mounted(api, claim), "removes a claim that is in use")
            }
            ("persistentvolumeclaims" | "persistentvolumes", ..) => check_volumes(api),
            ("namespaces", _, None) => {
                let has_content = api.all().any(|it| !metadata(it).namespace().is_empty());
                never(has_content, "removes a namespace that is not empty")
            }
            _ => Ok(()),
        }
    }

    fn record_parallelism(&mut self, job: &Value) {
        let current = batch_v1::Job::of(job).spec().parallelism().unwrap_or(1);
        let known = self
            .parallelism
            .entry(metadata(job).uid().into())
            .or_default();
        *known = if self.is_hurried {
            current.max(*known)
        } else {
            current
        };
    }

    fn check_parallelism(&self, api: &Api, new: &Value) -> Verdict {
        let Some(job) = api.all_of("jobs").find(|job| owns(job, new)) else {
            return Ok(());
        };
        let pods = api.all_of("pods").filter(|pod| owns(job, pod));
        let active = pods.filter(|pod| !has_ended(pod) && !is_terminating(pod));
        let allowed = self.parallelism[metadata(job).uid()];
        never(
            active.count() as i64 > allowed,
            "exceeds the parallelism of a Job",
        )
    }
}

/// Otherwise the data of a claim could be deleted, or be shown to another.
fn check_volumes(api: &Api) -> Verdict {
    for claim in api.all_of("persistentvolumeclaims") {
        let claim = PersistentVolumeClaim::of(claim);
        let has_volume = api.all_of("persistentvolumes").any(|volume| {
            let volume = PersistentVolume::of(volume);
            volume.metadata().name() == claim.spec().volume_name()
                && volume.spec().claim_ref().uid() == claim.metadata().uid()
                && !VolumePhase::Released.is(volume.status().phase())
        });
        never(
            ClaimPhase::Bound.is(claim.status().phase()) && !has_volume,
            "leaves a bound claim without its volume",
        )?;
    }
    Ok(())
}

/// A story's budget covers the pods with the label `app: web`.
fn is_below_budget(api: &Api) -> bool {
    let pods = api.all_of("pods");
    let covered = pods.filter(|pod| metadata(pod).labels().get("app") == Some("web"));
    let healthy = covered
        .filter(|pod| is_ready(pod) && !is_terminating(pod))
        .count();

    api.all_of("poddisruptionbudgets").any(|budget| {
        let status = policy_v1::PodDisruptionBudget::of(budget).status();
        status.desired_healthy() > healthy as i64
    })
}

fn is_mounted(api: &Api, claim: &Value) -> bool {
    let pods = api.all_of("pods").filter(|pod| is_running(pod));
    let mut volumes = pods.flat_map(|pod| Pod::of(pod).spec().volumes().iter());
    volumes.any(|it| it.persistent_volume_claim().claim_name() == metadata(claim).name())
}

/// Two timers outlast a step: a Deployment's progress deadline, and the retry of an unschedulable
/// pod, which may bring its message up to date.
fn may_be_late(request: &Request, change: &Change<Value>) -> bool {
    match request.sender {
        "deployment-controller" => {
            is_past_deadline(change.object()) && change.alters(is_past_deadline)
        }
        kontiki_scheduler::NAME => !change.alters(state::line),
        _ => false,
    }
}

fn is_past_deadline(object: &Value) -> bool {
    let mut conditions = apps_v1::Deployment::of(object).status().conditions().iter();
    conditions.any(|it| it.reason() == "ProgressDeadlineExceeded")
}

fn is_running(pod: &Value) -> bool {
    node::phase(pod) == Phase::Running
}

fn owns(owner: &Value, object: &Value) -> bool {
    let mut references = metadata(object).owner_references().iter();
    references.any(|it| it.uid() == metadata(owner).uid())
}

fn never(has_happened: bool, what: &'static str) -> Verdict {
    if has_happened { Err(what) } else { Ok(()) }
}
