//! Races between a workload's controller and its pods.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_informers::resource::Resource;
use kontiki_schema::typed::{apps_v1, metadata};
use serde_json::Value;

use super::{Open, Runs, id_if};
use crate::revisions::HASH_LABEL;
use crate::stories::trace::{Id, Trace, Write, is_a, owners, revision_number};
use crate::stories::{api, node};

/// A replica is created twice under different names, by two leaders or after a lost answer. The
/// surplus costs an older pod.
pub(super) fn surplus_replica(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(
        set,
        &[Resource::REPLICA_SET, Resource::REPLICATION_CONTROLLER],
    )?;
    let creators = |run: &Trace| -> Vec<_> {
        let creations = run.pod_writes(&id).filter(|write| write.creates());
        creations.map(|write| write.term).collect()
    };

    let [needed, created] = runs.map(creators);
    let has_two_creators = created.iter().any(|term| *term != created[0]);
    let has_lost_answer = runs.faulty.pod_writes(&id).any(|write| {
        let is_answer = |it: &Arc<Value>| **it == *write.object();
        write.creates() && runs.faulty.unanswered.iter().any(is_answer)
    });
    let has_surplus = (has_two_creators || has_lost_answer) && created.len() > needed.len();
    (has_surplus && runs.differ_in(|run| run.victims(&id).len())).then(|| replaced_pods(set, runs))
}

/// A Deployment shrinks a ReplicaSet and grows it, in either order. The second change comes before
/// or after the pods have followed the first.
pub(super) fn reversed_scaling(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(set, &[Resource::REPLICA_SET])?;
    let reverses = |run: &Trace| {
        let changes = || run.writes_to(&id).map(|it| it.increase("/spec/replicas"));
        changes().any(|by| by < 0) && changes().any(|by| by > 0)
    };

    let is_race = runs.both(reverses) && runs.differ_in(|run| run.victims(&id).len());
    is_race.then(|| replaced_pods(set, runs))
}

/// A ReplicaSet ranks its pods again after only some of its deletions, when another node is the
/// fullest. If the other deletions still arrive, the set has lost a pod too many, and replaces it.
pub(super) fn interrupted_scale_down(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(set, &[Resource::REPLICA_SET])?;
    // Nodes do not matter to a set without a Deployment.
    owners(set).first()?;

    // The names of pods differ between runs.
    let describe = |pod: &Value| (api::birth(pod).to_owned(), node::name(pod).to_owned());
    let [mut planned, deleted] =
        runs.map(|run| -> Vec<_> { run.victims(&id).into_iter().map(describe).collect() });
    let planned_nodes = nodes_of_victims(&id, runs.calm);
    let is_unplanned = |victim| match planned.iter().position(|it| it == victim) {
        Some(at) => {
            planned.remove(at);
            false
        }
        None => true,
    };

    let first_unplanned = deleted.iter().position(is_unplanned)?;
    let (_, node) = &deleted[first_unplanned];
    let is_halfway = planned_nodes.len() > 1 && first_unplanned > 0;
    // The answer to a deletion was lost, and new pods have filled another node meanwhile.
    let is_repeated =
        deleted.len() > planned_nodes.len() && runs.both(|run| binds_new_pod(set, run));

    let is_race = (is_halfway || is_repeated) && planned_nodes.iter().any(|other| other != node);
    is_race.then(|| replaced_pods(set, runs))
}

/// A rollout deletes old pods from the fullest node, before or after the new ones are bound.
pub(super) fn fullest_node(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(set, &[Resource::REPLICA_SET])?;
    let [one, other] = runs.map(|run| nodes_of_victims(&id, run));
    let is_race =
        one.len() == other.len() && one != other && runs.both(|run| binds_new_pod(set, run));
    is_race.then(|| vec![Open::Survivors(id)])
}

/// A refused pod stops the rollout of a DaemonSet or StatefulSet, after more or fewer of its
/// deletions.
pub(super) fn refused_successor(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(set, &[Resource::DAEMON_SET, Resource::STATEFUL_SET])?;
    let is_daemon_set = is_a(set, &Resource::DAEMON_SET);
    // The names of a DaemonSet's pods differ between runs.
    let slot = |pod: &Value| {
        if is_daemon_set {
            node::name(pod).to_owned()
        } else {
            Id::of(pod).name
        }
    };
    let [one, other]: [BTreeSet<_>; 2] =
        runs.map(|run| run.victims(&id).into_iter().map(slot).collect());
    let has_begun = !one.is_empty() && !other.is_empty();
    if !has_begun || !runs.both(|run| run.has_refusal(&id)) {
        return None;
    }

    // An old revision stays for as long as one of its pods does, and is deleted after the pods.
    let revisions = |run: &Trace| -> BTreeSet<i64> {
        let owned = run.after.iter().filter(|it| id.owns(it));
        owned.filter_map(|it| revision_number(it)).collect()
    };
    let latest = revisions(runs.calm).pop_last().unwrap_or(0);
    let old_revisions = Open::RevisionsBelow(id.clone(), latest);
    if one == other {
        return runs.differ_in(revisions).then(|| vec![old_revisions]);
    }

    let pods = if is_daemon_set {
        Open::Pods(id.clone(), &one ^ &other)
    } else {
        Open::NamedPods(&one ^ &other)
    };
    Some(vec![pods, Open::Counts(id), old_revisions])
}

/// A DaemonSet has too many revisions, and pods use the oldest. It deletes the oldest revision or a
/// later revision, whichever it first sees unused, or both if it has not seen its first deletion.
pub(super) fn freed_revision(set: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(set, &[Resource::DAEMON_SET])?;
    let before = || runs.calm.before.iter().filter(|it| id.owns(it));
    let is_deleted =
        |revision: &Value, run: &Trace| run.writes_to(&Id::of(revision)).any(|it| it.deletes());

    let revisions = before().filter(|it| is_a(it, &Resource::CONTROLLER_REVISION));
    let raced: Vec<_> = revisions
        .filter(|it| runs.differ_in(|run| is_deleted(it, run)))
        .collect();
    let oldest = raced.iter().min_by_key(|it| revision_number(it))?;

    let oldest_hash = metadata(oldest).labels().get(HASH_LABEL);
    let uses_oldest = |pod: &Value| metadata(pod).labels().get(HASH_LABEL) == oldest_hash;
    let was_used = before().any(|it| is_a(it, &Resource::POD) && uses_oldest(it));
    let deletions = |run| raced.iter().filter(|it| is_deleted(it, run)).count();

    let is_repeated = deletions(runs.calm) == 0
        && raced.len() == 1
        && before().any(|it| is_a(it, &Resource::CONTROLLER_REVISION) && is_deleted(it, runs.calm));

    let is_race = was_used && (!runs.differ_in(deletions) || is_repeated);
    is_race.then(|| raced.iter().map(|it| Open::Revision(Id::of(it))).collect())
}

/// A pod is replaced between two writes of a status, so that a stalled Deployment sees no progress.
pub(super) fn unseen_progress(deployment: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let id = id_if(deployment, &[Resource::DEPLOYMENT])?;
    let is_stalled = |run: &Trace| {
        run.after
            .iter()
            .any(|it| Id::of(it) == id && !is_rolled_out(it))
    };
    let replaces_pod = |run: &Trace| {
        sets_of(&id, run).any(|set| run.pod_writes(&set).any(|it| it.creates() || it.deletes()))
    };

    let is_race = runs.differ_in(|run| run.writes_to(&id).any(counts_progress))
        && runs.both(is_stalled)
        && runs.either(replaces_pod);
    is_race.then(|| vec![Open::Progress(id)])
}

/// What is open if a set has replaced more of its pods in one run than in the other.
fn replaced_pods(set: &Value, runs: Runs<'_>) -> Vec<Open> {
    let id = Id::of(set);
    let victims = runs.map(|run| run.victims(&id)).concat();
    let template = apps_v1::ReplicaSet::of(set).spec().template().json();
    let has_own_fate = |pod: &Value| node::fate(pod) != node::fate(template);

    let mut open = vec![Open::Survivors(id.clone())];
    if victims.iter().any(|pod| node::hangs(pod)) || runs.either(|run| run.has_refusal(&id)) {
        // A victim stays, or gets no successor.
        let successors = runs.iter().flat_map(|run| run.pod_writes(&id));
        let nodes = successors.map(|write| node::name(write.object()).to_owned());
        open.push(Open::Pods(id.clone(), nodes.collect()));
    } else if victims.iter().any(|pod| has_own_fate(pod)) {
        open.push(Open::Readiness(id.clone()));
    } else {
        return open;
    }

    open.extend(owners(set).into_iter().chain([id]).map(Open::Counts));
    open
}

/// Whether a pod of another ReplicaSet of the same Deployment is bound.
fn binds_new_pod(set: &Value, run: &Trace) -> bool {
    let Some(deployment) = owners(set).pop_first() else {
        return false;
    };

    let mut siblings = sets_of(&deployment, run).filter(|other| *other != Id::of(set));
    siblings.any(|other| {
        run.pod_writes(&other)
            .any(|it| it.ends(|pod| !node::is_on_node(pod)))
    })
}

fn sets_of(deployment: &Id, run: &Trace) -> impl Iterator<Item = Id> {
    let sets = run.after.iter().filter(|it| deployment.owns(it));
    sets.map(|set| Id::of(set))
}

fn nodes_of_victims(owner: &Id, run: &Trace) -> Vec<String> {
    let victims = run.victims(owner).into_iter();
    let mut nodes: Vec<_> = victims.map(|pod| node::name(pod).to_owned()).collect();
    nodes.sort();
    nodes
}

fn is_rolled_out(deployment: &Value) -> bool {
    let mut conditions = apps_v1::Deployment::of(deployment)
        .status()
        .conditions()
        .iter();
    conditions.any(|it| it.reason() == "NewReplicaSetAvailable")
}

/// Whether a write of a Deployment's status shows more new pods, more ready pods, or fewer old pods.
fn counts_progress(write: &Write) -> bool {
    let updated = write.increase("/status/updatedReplicas");
    updated > 0
        || write.increase("/status/readyReplicas") > 0
        || write.increase("/status/replicas") < updated
}
