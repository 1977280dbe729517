//! For each race: its other end is accepted, the same end without the race is not, and neither is
//! a difference that the race does not touch.

use std::sync::Arc;

use kontiki_informers::cache::Change;
use serde_json::{Value, json};

use super::compare;
use crate::stories::trace::{Id, Term, Trace, Write};

/// Returns the kind that the first letter of a name stands for.
fn kind(name: &str) -> &'static str {
    match &name[..1] {
        "d" => "Deployment",
        "r" => "ReplicaSet",
        "a" => "DaemonSet",
        "j" => "Job",
        "p" => "Pod",
        "h" => "ControllerRevision",
        "s" => "StatefulSet",
        "v" => "PersistentVolume",
        "w" => "PersistentVolumeClaim",
        "b" => "PodDisruptionBudget",
        _ => "ConfigMap",
    }
}

fn references(owners: &[&str]) -> Value {
    let reference =
        |name: &&str| json!({"kind": kind(name), "name": name, "blockOwnerDeletion": true});
    owners.iter().map(reference).collect()
}

fn object(name: &str, owners: &[&str]) -> Value {
    let metadata =
        json!({"name": name, "uid": format!("01-{name}"), "ownerReferences": references(owners)});
    json!({"kind": kind(name), "metadata": metadata})
}

fn pod(name: &str, owner: &str, node: &str) -> Value {
    let mut pod = object(name, &[owner]);
    pod["spec"]["nodeName"] = node.into();
    pod
}

impl Trace {
    fn starting_with(objects: impl IntoIterator<Item = Value>) -> Self {
        let before: Vec<_> = objects.into_iter().map(Arc::new).collect();
        Self {
            after: before.clone(),
            before,
            ..Self::default()
        }
    }

    fn write(&self, term: Term, name: &str, edit: impl FnOnce(Value) -> Option<Value>) -> Self {
        let mut trace = self.clone();
        let old = trace
            .after
            .extract_if(.., |it| Id::of(it).name == name)
            .next();
        let new = edit(old.as_deref().cloned().unwrap_or_default()).map(Arc::new);

        trace.after.extend(new.clone());
        trace.writes.push(Write {
            term: Some(term),
            change: Change { old, new },
        });
        trace
    }

    fn create(&self, term: Term, name: &str, owner: &str) -> Self {
        let mut pod = object(name, &[owner]);
        pod["metadata"]["uid"] = format!("02-{name}").into();
        self.write(term, name, |_| Some(pod))
    }

    fn set(&self, name: &str, [part, field]: [&str; 2], value: impl Into<Value>) -> Self {
        self.write(1, name, |mut object| {
            object[part][field] = value.into();
            Some(object)
        })
    }

    fn terminate(&self, name: &str, finalizer: &str) -> Self {
        self.set(name, ["metadata", "finalizers"], json!([finalizer]))
            .set(
                name,
                ["metadata", "deletionTimestamp"],
                "2026-06-01T00:00:00Z",
            )
    }

    fn remove(&self, name: &str) -> Self {
        self.write(1, name, |_| None)
    }
}

/// Checks that the race `name` explains the two ends, and that they differ without its writes.
#[track_caller]
fn assert_race(calm: &Trace, faulty: &Trace, name: &'static str) {
    assert_eq!(compare(calm, faulty), Ok(vec![name]));

    let [calm, faulty] = [calm, faulty].map(|run| Trace {
        writes: Vec::new(),
        ..run.clone()
    });
    assert!(compare(&calm, &faulty).is_err(), "the ends are the same");
}

/// Checks that no race explains a difference, which contains `line`.
#[track_caller]
fn assert_differs(calm: &Trace, faulty: &Trace, line: &str) {
    let difference = compare(calm, faulty).unwrap_err();
    assert!(difference.contains(line), "{difference}");
}

#[test]
fn only_the_surplus_of_two_leaders_or_a_lost_answer_may_cost_an_older_pod() {
    let calm = Trace::starting_with([object("r", &[]), pod("p1", "r", "a")]).create(1, "p2", "r");
    let surplus_by = |term| calm.create(term, "p3", "r").remove("p1");

    assert_race(&calm, &surplus_by(2), "surplus replica");
    assert_differs(&calm, &surplus_by(1), "- Pod * of step 01");
    let unanswered = Trace {
        unanswered: vec![calm.writes[0].object().clone().into()],
        ..surplus_by(1)
    };
    assert_race(&calm, &unanswered, "surplus replica");
    assert_differs(&calm, &surplus_by(2).remove("p2"), "- Pod");
    assert_differs(
        &calm,
        &surplus_by(2).set("r", ["status", "replicas"], 3),
        "+ ReplicaSet",
    );
}

#[test]
fn only_a_set_that_was_shrunk_may_replace_its_pods() {
    let replicas = ["spec", "replicas"];
    let steady =
        Trace::starting_with([object("r", &["d"]), pod("p1", "r", "a")]).set("r", replicas, 1);
    let regrown = steady.set("r", replicas, 0).set("r", replicas, 1);
    let replace = |run: &Trace| run.remove("p1").create(1, "p2", "r");

    assert_race(&regrown, &replace(&regrown), "reversed scaling");
    assert_differs(&steady, &replace(&steady), "- Pod * of step 01");
    assert_differs(&regrown, &regrown.remove("p1"), "- Pod");
}

#[test]
fn only_a_set_that_has_grown_may_keep_its_new_pod_instead_of_an_old_one() {
    let replicas = ["spec", "replicas"];
    let steady =
        Trace::starting_with([object("r", &["d"]), pod("p1", "r", "a")]).set("r", replicas, 1);
    let grown = steady.set("r", replicas, 2).create(1, "p2", "r");
    let shrunk = grown.set("r", replicas, 1);

    assert_race(
        &shrunk.remove("p2"),
        &shrunk.remove("p1"),
        "reversed scaling",
    );
    assert_differs(
        &grown.remove("p2"),
        &grown.remove("p1"),
        "- Pod * of step 01",
    );
}

#[test]
fn only_a_later_deletion_on_another_node_may_differ_in_a_scale_down() {
    let of = |owners: &[&str]| {
        let pods = [("p1", "a"), ("p2", "a"), ("p3", "b")].map(|(name, node)| pod(name, "r", node));
        Trace::starting_with(pods.into_iter().chain([object("r", owners)]))
    };
    let planned = |run: &Trace| run.remove("p1").remove("p2");
    let reranked = |run: &Trace| run.remove("p1").remove("p3");
    let full = of(&["d"]);
    let calm = planned(&full);

    assert_race(&calm, &reranked(&full), "interrupted scale-down");
    let overlapping = reranked(&full).remove("p2");
    assert_race(
        &calm,
        &overlapping.create(2, "p4", "r"),
        "interrupted scale-down",
    );
    assert_differs(&calm, &overlapping, "- Pod");
    assert_differs(&calm, &full.remove("p3").remove("p1"), "- Pod * of step 01");
    assert_differs(
        &full.remove("p1"),
        &reranked(&full).create(1, "p4", "r"),
        "- Pod",
    );
    assert_differs(
        &planned(&of(&[])),
        &reranked(&of(&[])),
        "- Pod * of step 01",
    );
}

#[test]
fn only_a_job_that_has_seen_its_deleted_pod_terminate_may_succeed() {
    let start = |policy: &str| {
        let mut job = object("job", &[]);
        job["spec"]["podReplacementPolicy"] = policy.into();
        Trace::starting_with([job, pod("p", "job", "a")])
    };
    let delete = |run: &Trace| {
        let mut run = run.remove("p");
        run.writes[0].term = None;
        run
    };
    let running = start("Failed");
    let deleted = delete(&running);
    let counted_at_once = delete(&start("TerminatingOrFailed"));
    let decide = |run: &Trace, verdict, terminating| {
        run.set("job", ["status", "terminating"], terminating)
            .set("job", ["status", "conditions"], json!([{"type": verdict}]))
            .set("job", ["status", "terminating"], 0)
    };
    let seen = |run| decide(run, "SuccessCriteriaMet", 1);
    let unseen = |run| decide(run, "FailureTarget", 0);
    let calm = seen(&deleted);

    assert_race(&calm, &unseen(&deleted), "unseen termination");
    assert_differs(
        &calm,
        &decide(&deleted, "FailureTarget", 1),
        "FailureTarget",
    );
    assert_differs(&seen(&running), &unseen(&running), "FailureTarget");
    assert_differs(
        &seen(&counted_at_once),
        &unseen(&counted_at_once),
        "FailureTarget",
    );
    assert_differs(
        &calm,
        &unseen(&deleted).set("job", ["status", "failed"], 2),
        "failed=2",
    );
}

#[test]
fn only_a_binding_leaves_open_which_node_loses_a_pod() {
    let objects = [
        object("r1", &["d"]),
        object("r2", &["d"]),
        pod("p1", "r1", "a"),
        pod("p2", "r1", "b"),
    ];
    let pending = Trace::starting_with(objects).create(1, "p3", "r2");
    let bound = |node| pending.set("p3", ["spec", "nodeName"], node);
    let calm = bound("b").remove("p1");

    assert_race(&calm, &bound("b").remove("p2"), "fullest node");
    assert_differs(&pending.remove("p1"), &pending.remove("p2"), "owned by r1");
    assert_differs(&calm, &bound("a").remove("p2"), "owned by r2");

    let repeated = |run: &Trace| run.remove("p1").remove("p2").create(1, "p4", "r1");
    assert_race(&calm, &repeated(&bound("b")), "interrupted scale-down");
    assert_differs(&pending.remove("p1"), &repeated(&pending), "owned by r1");
}

#[test]
fn only_a_refusal_may_stop_a_rollout_of_daemons() {
    let objects = [
        object("agent", &[]),
        pod("p1", "agent", "a"),
        pod("p2", "agent", "b"),
    ];
    let begun = Trace::starting_with(objects).remove("p1");
    let mut refused = begun.clone();
    refused.refused.push(object("p3", &["agent"]));

    assert_race(&refused.remove("p2"), &refused, "refused successor");
    assert_differs(&begun.remove("p2"), &begun, "+ Pod * of step 01");
    assert_differs(
        &refused.remove("p2"),
        &refused.create(1, "p4", "agent"),
        "+ Pod * of step 02",
    );
}

#[test]
fn a_refusal_leaves_open_only_the_stateful_pods_that_one_run_has_deleted() {
    let pods = ["p1", "p2", "p3"].map(|name| pod(name, "s", "a"));
    let mut refused = Trace::starting_with(pods.into_iter().chain([object("s", &[])])).remove("p1");
    refused.refused.push(object("p1", &["s"]));

    assert_race(&refused.remove("p2"), &refused, "refused successor");
    assert_differs(
        &refused.remove("p2"),
        &refused.set("p3", ["spec", "nodeName"], "b"),
        "+ Pod",
    );
}

#[test]
fn a_race_leaves_open_nothing_of_another_workload() {
    let mut set = object("s", &[]);
    set["spec"]["template"]["metadata"]["labels"] = json!({"app": "db"});
    let budget = |name, app| {
        let mut budget = object(name, &[]);
        budget["spec"]["selector"] = json!({"matchLabels": {"app": app}});
        budget
    };
    let revision = |name, owner, number: i64| {
        let mut revision = object(name, &[owner]);
        revision["revision"] = number.into();
        revision
    };
    let objects = [
        set,
        pod("p1", "s", "a"),
        pod("p2", "s", "a"),
        budget("b-own", "db"),
        budget("b-other", "web"),
        revision("h-own", "s", 1),
        revision("h-latest", "s", 2),
        revision("h-other", "s-other", 1),
    ];
    let mut refused = Trace::starting_with(objects).remove("p1");
    refused.refused.push(object("p1", &["s"]));
    let calm = refused.remove("p2");
    let recount = |budget| refused.set(budget, ["status", "currentHealthy"], 1);

    assert_race(
        &calm,
        &recount("b-own").remove("h-own"),
        "refused successor",
    );
    assert_differs(&calm, &recount("b-other"), "+ PodDisruptionBudget b-other");
    assert_differs(
        &calm,
        &refused.remove("h-other"),
        "- ControllerRevision h-other",
    );
}

#[test]
fn a_deployment_may_miss_only_the_progress_that_it_has_not_counted() {
    let updated = ["status", "updatedReplicas"];
    let progressing = |reason| json!([{"type": "Progressing", "reason": reason}]);
    let mut deployment = object("d", &[]);
    deployment["status"] =
        json!({"updatedReplicas": 1, "conditions": progressing("ProgressDeadlineExceeded")});

    let unseen = Trace::starting_with([deployment, object("r", &["d"])]).create(1, "p", "r");
    let counted = unseen.set("d", updated, 0).set("d", updated, 1);
    let calm = counted.set(
        "d",
        ["status", "conditions"],
        progressing("ReplicaSetUpdated"),
    );

    assert_race(&calm, &unseen, "unseen progress");
    assert_differs(&calm, &counted, "ProgressDeadlineExceeded");
    assert_differs(&calm, &unseen.set("d", updated, 0), "updatedReplicas=0");
}

#[test]
fn only_two_deleted_owners_leave_open_which_was_the_last() {
    let objects = [
        object("one", &[]),
        object("two", &[]),
        object("shared", &["one", "two"]),
        object("other", &[]),
    ];
    let one_gone = Trace::starting_with(objects).remove("one");
    let both_gone = one_gone.remove("two");
    let last = |run: &Trace, owner| {
        run.set(
            "shared",
            ["metadata", "ownerReferences"],
            references(&[owner]),
        )
        .terminate("shared", "hold")
    };
    let calm = last(&both_gone, "one");

    assert_race(&calm, &last(&both_gone, "two"), "two owners");
    assert_differs(&last(&one_gone, "one"), &last(&one_gone, "two"), "shared");
    assert_differs(&calm, &both_gone, "shared");
    assert_differs(&calm, &last(&both_gone, "two").remove("other"), "other");
}

#[test]
fn only_a_dependent_that_does_not_block_may_outlast_its_owner() {
    const FOREGROUND: &str = "foregroundDeletion";
    let deleted = |blocks: bool| {
        let mut child = object("child", &["owner"]);
        child["metadata"]["ownerReferences"][0]["blockOwnerDeletion"] = blocks.into();
        Trace::starting_with([object("owner", &[]), child]).terminate("owner", FOREGROUND)
    };
    let before = |blocks| {
        deleted(blocks)
            .terminate("child", FOREGROUND)
            .remove("owner")
    };
    let after = |blocks| deleted(blocks).remove("owner").remove("child");

    assert_race(&before(false), &after(false), "non-blocking dependent");
    assert_differs(&before(true), &after(true), "- ConfigMap child");
    assert_differs(
        &before(false),
        &deleted(false).remove("owner"),
        "+ ConfigMap child",
    );
}

#[test]
fn only_a_leader_that_lacks_the_nomination_may_bind_a_preemptor_elsewhere() {
    let mut victim = object("p1", &[]);
    victim["spec"]["nodeName"] = "a".into();
    let start = Trace::starting_with([victim, object("p2", &[]), object("c", &[])]);
    let bind = |run: &Trace, term, node: &str| {
        run.write(term, "p2", |mut pod| {
            pod["spec"]["nodeName"] = node.into();
            pod["status"] = Value::Null;
            Some(pod)
        })
    };
    let nominated = start.set("p2", ["status", "nominatedNodeName"], "a");
    let calm = bind(&nominated.remove("p1"), 1, "a");
    let elsewhere = |term| bind(&nominated.remove("p1"), term, "b");
    let never_nominated = bind(&start.remove("p1"), 1, "b");

    assert_race(&calm, &elsewhere(2), "unseen nomination");
    assert_race(&calm, &never_nominated, "unseen nomination");
    assert_differs(&calm, &elsewhere(1), "+ Pod");
    assert_differs(&calm, &elsewhere(2).remove("c"), "- ConfigMap");
}

#[test]
fn only_its_pods_or_a_refusal_may_keep_the_oldest_revision() {
    let with_hash = |mut object: Value, hash: i64| {
        object["metadata"]["labels"] = json!({"controller-revision-hash": hash.to_string()});
        object
    };
    let start = |used| {
        let revisions = [1, 2].map(|number| {
            let mut revision = with_hash(object(&format!("h{number}"), &["a"]), number);
            revision["revision"] = number.into();
            revision
        });
        let others = [object("a", &[]), with_hash(pod("p1", "a", "n"), used)];
        Trace::starting_with(revisions.into_iter().chain(others)).remove("p1")
    };
    let used = start(1);
    let unused = start(2);

    assert_race(&used.remove("h1"), &used.remove("h2"), "freed revision");
    assert_differs(
        &unused.remove("h1"),
        &unused.remove("h2"),
        "+ ControllerRevision",
    );
    assert_differs(&used.remove("h1"), &used, "+ ControllerRevision");

    let later = used.remove("h2");
    assert_race(&later, &later.remove("h1"), "freed revision");
    assert_differs(&used, &used.remove("h1"), "- ControllerRevision");

    let mut refused = unused;
    refused.refused.push(object("p2", &["a"]));
    assert_race(&refused.remove("h1"), &refused, "refused successor");
}

#[test]
fn either_claim_may_get_the_last_volume_but_none_may_miss_a_free_one() {
    let phase = ["status", "phase"];
    let start = |names: &[&str]| {
        let all = ["s", "w1", "w2"].iter().chain(names);
        Trace::starting_with(all.map(|name| object(name, &[])))
            .set("w1", phase, "Pending")
            .set("w2", phase, "Pending")
    };
    let bind = |run: &Trace, claim| {
        run.set("v1", ["spec", "claimRef"], json!({"name": claim}))
            .set(claim, phase, "Bound")
    };
    let scarce = start(&["v1"]);
    let ample = start(&["v1", "v2"]);

    assert_race(&bind(&scarce, "w1"), &bind(&scarce, "w2"), "last volume");
    assert_differs(
        &bind(&ample, "w1"),
        &bind(&ample, "w2"),
        "+ PersistentVolumeClaim",
    );
    assert_differs(&bind(&scarce, "w1"), &scarce, "+ PersistentVolumeClaim");
}
