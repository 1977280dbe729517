//! Gathers the troubles of pods under their workloads, and explains pods that were never created.

use std::collections::BTreeMap;

use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::typed::{self, apps_v1, batch_v1, core_v1};
use serde_json::Value;

use super::culprit::Suspect;
use super::kind::Kind;
use super::pods::Phase;
use super::snapshot::{Snapshot, Warning, condition, is_deleted, name_of, quoted_after, time};
use super::{Cause, Finding, Name, Trouble, network, pods};

/// The kinds that create pods.
const CREATORS: [Kind; 5] = [
    Kind::ReplicaSet,
    Kind::ReplicationController,
    Kind::StatefulSet,
    Kind::DaemonSet,
    Kind::Job,
];

pub(super) fn findings(snapshot: &Snapshot) -> Vec<Finding> {
    let mut found: BTreeMap<(Name, Cause), Finding> = BTreeMap::new();
    let mut add = |finding: Finding| {
        let key = (finding.object.clone(), finding.cause);
        match found.get_mut(&key) {
            Some(first) => {
                first.pods.extend(finding.pods);
                first.affected.extend(finding.affected);
            }
            None => drop(found.insert(key, finding)),
        }
    };

    let mut troubled: Vec<_> = snapshot
        .all(Kind::Pod)
        .filter_map(|pod| of_pod(snapshot, pod))
        .collect();
    // Oldest first: a merged finding keeps the sentence and time of its first pod.
    troubled.sort_by_key(|finding| finding.since);
    troubled.into_iter().for_each(&mut add);

    for creator in CREATORS
        .into_iter()
        .flat_map(|kind| snapshot.all(kind))
        .filter(|creator| !is_deleted(creator))
    {
        if let Some(trouble) = refusal(snapshot, creator) {
            add(placed(snapshot, creator, trouble));
        }
    }

    let mut findings: Vec<_> = found.into_values().collect();
    for workload in [Kind::Deployment, Kind::StatefulSet, Kind::Job]
        .into_iter()
        .flat_map(|kind| snapshot.all(kind))
    {
        let name = name_of(workload);
        if let Some(trouble) = own_trouble(workload)
            && findings.iter().all(|other| other.object != name)
        {
            let is_intended = trouble.cause == Cause::NoReplicas;
            let mut finding = placed(snapshot, workload, trouble);
            finding.is_quiet |= is_intended;
            findings.push(finding);
        }
    }
    findings
}

fn of_pod(snapshot: &Snapshot, pod: &Value) -> Option<Finding> {
    let mut trouble = pods::trouble(snapshot, pod)?;
    if matches!(
        trouble.cause,
        Cause::Exit | Cause::Probe | Cause::OutOfMemory
    ) {
        trouble.suspects.extend(
            pods::configuration(pod)
                .into_iter()
                .map(|name| Suspect::Touched(name, "/data")),
        );
    }

    let is_replaced = Phase::of(core_v1::Pod::of(pod)) == Phase::Failed
        && snapshot
            .lineage(pod)
            .get(1)
            .is_some_and(|owner| Kind::of(owner) != Some(Kind::Job));
    // Its workload has made another, so the failure concerns only this pod.
    let mut finding = if is_replaced {
        Finding {
            is_quiet: true,
            ..trouble.at(name_of(pod))
        }
    } else {
        placed(snapshot, pod, trouble)
    };
    finding.pods.push(typed::metadata(pod).name().to_owned());
    finding.since = time(pods::since(pod));
    Some(finding)
}

/// Reports a trouble at the workload that a user has written.
fn placed(snapshot: &Snapshot, object: &Value, trouble: Trouble) -> Finding {
    let lineage = snapshot.lineage(object);
    let job = lineage.iter().find(|one| Kind::of(one) == Some(Kind::Job));
    let top = lineage.last().unwrap_or(&object);

    let fields = match (Kind::of(top), trouble.cause) {
        (Some(Kind::Pod | Kind::CronJob), _)
        | (_, Cause::NoRoom | Cause::Quota | Cause::NoReplicas) => "/spec",
        _ => "/spec/template",
    };
    // No change of a workload takes a node away.
    let is_suspect = trouble.cause != Cause::LostVolume;
    let mut finding = trouble
        .suspecting(is_suspect.then(|| Suspect::Touched(name_of(top), fields)))
        .at(name_of(job.unwrap_or(top)));
    finding
        .affected
        .extend(lineage.iter().map(|one| name_of(one)));
    finding.is_quiet = job.is_some_and(|job| has_succeeded_since(snapshot, job));
    finding
}

/// Whether the Job, or a later one of its CronJob, has succeeded.
fn has_succeeded_since(snapshot: &Snapshot, job: &Value) -> bool {
    let metadata = typed::metadata(job);
    let owner = |job| {
        typed::metadata(job)
            .owner_references()
            .first()
            .map(|owner| owner.uid())
    };
    let is_successor = |other: &Value| {
        owner(job).is_some()
            && typed::metadata(other)
                .owner_references()
                .first()
                .map(|owner| owner.uid())
                == owner(job)
            && typed::metadata(other).creation_timestamp() > metadata.creation_timestamp()
    };

    let successors = snapshot
        .within(Kind::Job, metadata.namespace())
        .filter(|other| is_successor(other));
    [job]
        .into_iter()
        .chain(successors)
        .any(|one| condition(one, "Complete", "True").is_some())
}

/// Why the API server refuses a controller's pods.
fn refusal(snapshot: &Snapshot, creator: &Value) -> Option<Trouble> {
    let event = || {
        let event = snapshot.warning(creator, |event| Warning::FailedCreate.is(event.reason()))?;
        lacks_pods(creator).then_some(event)
    };
    let message = condition(creator, "ReplicaFailure", "True")
        .map(|failure| failure.message())
        .or_else(event)?;
    let namespace = typed::metadata(creator).namespace();

    if let Some(webhook) = quoted_after(message, "failed calling webhook") {
        return Some(network::dead_webhook(snapshot, webhook, message));
    }
    if let Some(account) = quoted_after(message, "serviceaccount") {
        return Some(pods::missing("ServiceAccount", namespace, account));
    }

    let quota = ["exceeded quota: ", "failed quota: "]
        .into_iter()
        .find_map(|lead| message.split_once(lead));
    if let Some((name, details)) = quota.and_then(|(_, rest)| rest.split_once([',', ':'])) {
        let suspect = Suspect::Touched(Name::new("ResourceQuota", namespace, name), "/spec");
        return Some(
            Trouble::new(
                Cause::Quota,
                format!("The quota {name} allows no further pod:{details}"),
            )
            .suspecting([suspect]),
        );
    }

    let why = message
        .split_once("is forbidden: ")
        .map_or(message, |(_, why)| why);
    let labels = Suspect::Touched(Name::new("Namespace", "", namespace), "/metadata/labels");
    let suspects = why.contains("PodSecurity").then_some(labels);
    Some(Trouble::new(Cause::Refused, format!("Its pods are refused: {why}")).suspecting(suspects))
}

/// An Event outlives its cause.
fn lacks_pods(creator: &Value) -> bool {
    match Kind::of(creator) {
        Some(Kind::StatefulSet) => {
            let set = apps_v1::StatefulSet::of(creator);
            set.status().replicas() < set.spec().replicas().unwrap_or(1)
                && set.status().ready_replicas() == set.status().replicas()
        }
        Some(Kind::DaemonSet) => {
            let status = apps_v1::DaemonSet::of(creator).status();
            status.current_number_scheduled() < status.desired_number_scheduled()
        }
        Some(Kind::Job) => {
            let status = batch_v1::Job::of(creator).status();
            status.active() == 0
                && status
                    .conditions()
                    .iter()
                    .all(|condition| !ConditionStatus::True.is(condition.status()))
        }
        _ => false,
    }
}

/// What a workload says about itself, for when no pod explains it.
fn own_trouble(workload: &Value) -> Option<Trouble> {
    if let Some(failed) = condition(workload, "Failed", "True") {
        return Some(Trouble::new(
            Cause::Exit,
            format!("It has failed: {}", failed.message()),
        ));
    }
    if let Some(stalled) = condition(workload, "Progressing", "False") {
        return Some(Trouble::new(
            Cause::NotReady,
            format!("Its rollout has stalled: {}", stalled.message()),
        ));
    }
    let replicas = apps_v1::Deployment::of(workload).spec().replicas();
    (replicas == Some(0)).then(|| Trouble::new(Cause::NoReplicas, "It is scaled to 0 replicas"))
}
