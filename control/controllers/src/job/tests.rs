mod indexed;

use kontiki_informers::resource::Resource;
use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{at, now, stamp};
use crate::simulation::Simulation;

fn job(spec: Value) -> Value {
    let mut job = json!({
        "kind": "Job",
        "metadata": {"name": "sum", "namespace": "a"},
        "spec": {
            "parallelism": 1,
            "completions": 1,
            "backoffLimit": 6,
            "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}},
        },
        "status": {"startTime": stamp(-100)},
    });
    for (key, value) in spec.as_object().unwrap() {
        job["spec"][key] = value.clone();
    }
    job
}

fn pod(name: &str, phase: &str) -> Value {
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "sum", "uid": "uid-sum", "controller": true});
    let ended = json!({"state": {"terminated": {"exitCode": 1, "finishedAt": stamp(-5)}}, "name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0});
    json!({
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "a", "ownerReferences": [owner], "finalizers": [FINALIZER]},
        "spec": {"nodeName": "n", "containers": []},
        "status": {"phase": phase, "containerStatuses": if matches!(phase, "Failed" | "Succeeded") { json!([ended]) } else { json!([]) }},
    })
}

fn counted(mut pod: Value) -> Value {
    pod["metadata"]["finalizers"] = Value::Null;
    pod
}

fn planned(objects: impl IntoIterator<Item = Value>) -> Plan {
    planned_at(objects, now())
}

fn planned_at(objects: impl IntoIterator<Item = Value>, now: Timestamp) -> Plan {
    let cluster = Cluster::default().with(objects);
    Jobs::new(&ControllersConfig::default()).reconcile(
        &cluster,
        &Key::new("a", "sum"),
        &Attempt::default(),
        now,
    )
}

fn without_checks(plan: &Plan) -> impl Iterator<Item = &Action> {
    plan.actions()
        .filter(|action| !matches!(action, Action::RequireFinalizer { .. }))
}

/// One line for each action.
fn summary(plan: &Plan) -> Vec<String> {
    without_checks(plan).map(describe).collect()
}

fn describe(action: &Action) -> String {
    match action {
        Action::Create { object, .. } => {
            assert_eq!(object["metadata"]["finalizers"], json!([FINALIZER]));
            let index =
                &object["metadata"]["annotations"]["batch.kubernetes.io/job-completion-index"];
            format!("create {}", index.as_str().unwrap_or("a pod"))
        }
        Action::Delete { target, .. } => format!("delete {}", target.key.name),
        Action::Patch {
            target,
            subresource: None,
            ..
        } => format!("free {}", target.key.name),
        Action::Patch { patch, .. } => {
            let status = &patch["status"];
            let number = |field: &str| status[field].as_i64().unwrap_or(0);
            let listed = |field: &str| {
                status["uncountedTerminatedPods"][field]
                    .as_array()
                    .map_or(0, Vec::len)
            };
            let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
            let kinds: Vec<String> = conditions
                .iter()
                .map(|c| {
                    format!(
                        " {}={}",
                        c["type"].as_str().unwrap(),
                        c["reason"].as_str().unwrap_or_default()
                    )
                })
                .collect();
            format!(
                "status active {} succeeded {}+{} failed {}+{}{}",
                number("active"),
                number("succeeded"),
                listed("succeeded"),
                number("failed"),
                listed("failed"),
                kinds.concat()
            )
        }
        Action::Event(event) => format!("event {}", event.reason),
        Action::RequireAbsent { uid, .. } => format!("require no {uid}"),
        other => panic!("unexpected {other:?}"),
    }
}

#[test]
fn a_new_job_creates_its_pods() {
    let mut new = job(json!({"parallelism": 3, "completions": 5}));
    new["status"] = json!({});
    let plan = planned([new]);
    assert_eq!(
        summary(&plan),
        [
            "status active 0 succeeded 0+0 failed 0+0",
            "create a pod",
            "create a pod",
            "create a pod"
        ]
    );

    let Some(Action::Patch { patch, .. }) = without_checks(&plan).next() else {
        panic!("the status comes first")
    };
    assert_eq!(patch["status"]["startTime"], stamp(0));
}

#[test]
fn a_status_that_may_lack_a_counted_pod_is_confirmed_before_a_create() {
    for mode in ["NonIndexed", "Indexed"] {
        let mut stale = job(json!({"completionMode": mode}));
        let first = planned([stale.clone()]);
        let Some(Action::Patch { patch, .. }) = first.actions().next() else {
            panic!("the status comes first")
        };
        stale["status"] = patch["status"].clone();

        let plan = planned([stale, counted(pod("p", "Succeeded"))]);
        assert!(patch["metadata"]["resourceVersion"].is_string());
        assert_eq!(plan.batches[0], first.batches[0], "{mode}");
    }
}

#[test]
fn a_succeeded_pod_is_counted_once_and_completes_the_job() {
    let plan = planned([job(json!({})), pod("p", "Succeeded")]);
    let met = "SuccessCriteriaMet=CompletionsReached";
    assert_eq!(
        summary(&plan),
        [
            format!("status active 0 succeeded 0+1 failed 0+0 {met}"),
            "free p".into()
        ]
    );

    let Some(Action::Patch { patch, .. }) = without_checks(&plan).next() else {
        panic!("the status comes first")
    };
    let mut listed = job(json!({}));
    listed["status"] = patch["status"].clone();
    // The finalizer is still there, so the pod is not counted yet.
    assert_eq!(
        summary(&planned([listed.clone(), pod("p", "Succeeded")])),
        ["free p"]
    );

    let plan = planned([listed, counted(pod("p", "Succeeded"))]);
    assert_eq!(
        summary(&plan),
        [
            format!("status active 0 succeeded 1+0 failed 0+0 {met} Complete=CompletionsReached"),
            "event Completed".into()
        ]
    );
}

#[test]
fn a_failed_pod_is_replaced_after_an_exponential_backoff() {
    let plan = planned([job(json!({})), pod("p", "Failed")]);
    assert_eq!(
        summary(&plan),
        ["status active 0 succeeded 0+0 failed 0+1", "free p"]
    );
    assert_eq!(plan.wake_at, Some(at(5)), "ten seconds after the pod ended");
    let two = [job(json!({})), pod("p", "Failed"), pod("q", "Failed")];
    assert_eq!(planned(two.clone()).wake_at, Some(at(15)));
    let plan = planned_at(two, at(15));
    assert_eq!(summary(&plan).last().unwrap(), "create a pod");
}

#[test]
fn exceeding_the_backoff_limit_stops_the_pods_and_fails_the_job() {
    let spec = json!({"parallelism": 2, "completions": 2, "backoffLimit": 0});
    let plan = planned([
        job(spec.clone()),
        pod("bad", "Failed"),
        pod("good", "Running"),
    ]);
    let target = "FailureTarget=BackoffLimitExceeded";
    assert_eq!(
        summary(&plan),
        [
            &format!("status active 1 succeeded 0+0 failed 0+1 {target}"),
            "free bad",
            "delete good"
        ]
    );

    let Some(Action::Patch { patch, .. }) = without_checks(&plan).next() else {
        panic!("the status comes first")
    };
    let mut failing = job(spec);
    failing["status"] = patch["status"].clone();
    failing["status"]["failed"] = 2.into();
    failing["status"]["uncountedTerminatedPods"] = json!({});
    let plan = planned([
        failing,
        counted(pod("bad", "Failed")),
        counted(pod("good", "Failed")),
    ]);
    let end =
        format!("status active 0 succeeded 0+0 failed 2+0 {target} Failed=BackoffLimitExceeded");
    assert_eq!(summary(&plan), [end.as_str(), "event BackoffLimitExceeded"]);
}

#[test]
fn container_restarts_count_as_failures() {
    let template = json!({"spec": {"restartPolicy": "OnFailure", "containers": []}});
    let mut running = pod("p", "Running");
    running["status"]["containerStatuses"] =
        json!([{"name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 2}]);
    let plan = planned([
        job(json!({"backoffLimit": 2, "template": template})),
        running,
    ]);

    assert!(
        summary(&plan)[0].contains("FailureTarget=BackoffLimitExceeded"),
        "{:?}",
        summary(&plan)
    );
}

#[test]
fn a_job_is_stopped_at_its_deadline() {
    let objects = [
        job(json!({"activeDeadlineSeconds": 120})),
        pod("p", "Running"),
    ];
    let plan = planned(objects.clone());
    assert_eq!(
        (summary(&plan), plan.wake_at),
        (
            vec!["status active 1 succeeded 0+0 failed 0+0".into()],
            Some(at(20))
        )
    );

    let plan = planned_at(objects, at(20));
    assert_eq!(
        summary(&plan),
        [
            "status active 1 succeeded 0+0 failed 0+0 FailureTarget=DeadlineExceeded",
            "delete p"
        ]
    );
}

#[test]
fn an_expired_deadline_does_not_wake_a_job_that_waits_for_its_pods() {
    let mut expired = job(json!({"activeDeadlineSeconds": 120}));
    let mut terminating = counted(pod("p", "Running"));
    terminating["metadata"]["deletionTimestamp"] = stamp(50).into();
    for _ in 0..2 {
        let plan = planned_at([expired.clone(), terminating.clone()], at(21));
        assert_eq!(plan.wake_at, None, "{:?}", summary(&plan));
        let Some(Action::Patch { patch, .. }) = without_checks(&plan).next() else {
            continue;
        };
        expired["status"] = patch["status"].clone();
    }
}

#[test]
fn pods_of_a_suspended_job_are_deleted_without_being_counted() {
    let plan = planned([job(json!({"suspend": true})), pod("p", "Running")]);
    let status = "status active 1 succeeded 0+0 failed 0+0 Suspended=JobSuspended";
    assert_eq!(
        summary(&plan),
        [status, "event Suspended", "free p", "delete p"]
    );

    let mut resumed = job(json!({"suspend": false}));
    resumed["status"] = json!({"conditions": [{"type": "Suspended", "status": "True"}]});
    let plan = planned([resumed]);
    assert!(
        summary(&plan).contains(&"event Resumed".to_owned())
            && summary(&plan).contains(&"create a pod".to_owned())
    );
}

#[test]
fn no_more_pods_run_than_completions_are_missing() {
    let mut almost = job(json!({"parallelism": 3, "completions": 5}));
    almost["status"]["succeeded"] = 4.into();
    let plan = planned([almost.clone(), pod("p", "Running")]);
    assert!(!summary(&plan).iter().any(|t| t.starts_with("create")));
    let plan = planned([almost, pod("p", "Running"), pod("q", "Running")]);
    assert_eq!(
        summary(&plan)
            .iter()
            .filter(|t| t.starts_with("delete"))
            .count(),
        1
    );
}

#[test]
fn a_work_queue_completes_after_a_success_when_no_pod_is_left() {
    let spec = json!({"parallelism": 2, "completions": null});
    let plan = planned([
        job(spec.clone()),
        pod("p", "Succeeded"),
        pod("q", "Running"),
    ]);
    assert_eq!(
        summary(&plan),
        ["status active 1 succeeded 0+1 failed 0+0", "free p"]
    );
    let plan = planned([job(spec), pod("p", "Succeeded"), pod("q", "Succeeded")]);
    assert!(summary(&plan)[0].ends_with("SuccessCriteriaMet=CompletionsReached"));
}

#[test]
fn a_finished_job_is_deleted_after_its_ttl() {
    let mut done = job(json!({"ttlSecondsAfterFinished": 60}));
    done["status"] = json!({"conditions": [{"type": "Complete", "status": "True", "lastTransitionTime": stamp(-20)}]});
    assert_eq!(
        summary(&planned([done.clone(), counted(pod("p", "Succeeded"))])),
        [""; 0]
    );

    let reconciled = |job: &Value, now| {
        let cluster = Cluster::default().with([job.clone()]);
        let plan =
            FinishedJobs.reconcile(&cluster, &Key::new("a", "sum"), &Attempt::default(), now);
        (summary(&plan), plan.wake_at)
    };
    assert_eq!(reconciled(&done, now()), (Vec::new(), Some(at(40))));
    assert_eq!(
        reconciled(&done, at(40)),
        (vec!["delete sum".to_owned()], None)
    );

    done["status"] = json!({});
    assert_eq!(reconciled(&done, at(40)), (Vec::new(), None));
}

#[test]
fn pods_of_a_deleted_job_are_released_once_the_api_confirms_it() {
    assert_eq!(
        summary(&planned([pod("p", "Running"), pod("q", "Failed")])),
        ["require no uid-sum", "free p", "free q"]
    );
}

#[test]
fn a_recreated_job_does_not_take_over_the_pods_of_its_predecessor() {
    let mut recreated = job(json!({}));
    recreated["metadata"]["uid"] = "uid-recreated".into();
    let plan = planned([recreated, pod("p", "Succeeded")]);
    let summary = summary(&plan);
    assert!(
        summary.contains(&"create a pod".to_owned())
            && summary.contains(&"require no uid-sum".to_owned()),
        "{summary:?}"
    );
    assert!(!summary[0].contains("SuccessCriteriaMet"));
}

#[test]
fn the_longest_deadline_never_expires() {
    let plan = planned([job(json!({"activeDeadlineSeconds": i64::MAX}))]);
    assert_eq!(summary(&plan).last().unwrap(), "create a pod");
}

#[test]
fn an_orphaned_pod_loses_its_finalizer() {
    let mut orphan = pod("p", "Running");
    orphan["metadata"]["ownerReferences"].take();
    let (cluster, jobs) = (
        Cluster::default().with([orphan]),
        Jobs::new(&ControllersConfig::default()),
    );
    let mut keys = Vec::new();
    cluster
        .all_objects()
        .iter()
        .for_each(|changed| jobs.affected(&cluster, changed, &mut keys));

    assert_eq!(
        summary(&jobs.reconcile(&cluster, &keys[0], &Attempt::default(), now())),
        ["free p"]
    );
}

#[test]
fn an_ignored_failure_is_replaced_without_being_counted() {
    let rule = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
    let job = job(json!({"backoffLimit": 0, "podFailurePolicy": {"rules": [rule]}}));
    let mut evicted = pod("p", "Failed");
    evicted["status"]["conditions"] = json!([{"type": "DisruptionTarget", "status": "True"}]);
    let plan = planned_at([job, evicted], at(10));

    assert_eq!(
        summary(&plan),
        [
            "status active 0 succeeded 0+0 failed 0+0",
            "free p",
            "create a pod"
        ]
    );
}

#[test]
fn orphans_are_adopted_and_relabelled_pods_released() {
    let selecting = job(json!({"selector": {"matchLabels": {"job": "sum"}}}));
    let mut orphan = counted(pod("orphan", "Running"));
    orphan["metadata"]["ownerReferences"] = Value::Null;
    orphan["metadata"]["labels"] = json!({"job": "sum"});
    let plan = planned([selecting, orphan, pod("relabelled", "Running")]);
    let metadata = |action: &Action| match action {
        Action::Patch { patch, .. } => patch["metadata"].clone(),
        other => panic!("unexpected {other:?}"),
    };
    let mut actions = plan.actions();
    assert!(matches!(actions.next(), Some(Action::RequireLive { .. })));

    let [adopted, released] = Vec::from_iter(actions.map(metadata)).try_into().unwrap();
    assert_eq!(
        (
            &adopted["ownerReferences"][0]["uid"],
            &adopted["finalizers"]
        ),
        (&json!("uid-sum"), &json!([FINALIZER]))
    );
    assert_eq!(released["ownerReferences"], json!([]));
}

/// The Job as it is after the plan's write of the status.
fn written(mut job: Value, plan: &Plan) -> Value {
    let Some(Action::Patch {
        patch,
        subresource: Some("status"),
        ..
    }) = without_checks(plan).next()
    else {
        panic!("the status comes first: {plan:?}")
    };
    job["status"] = patch["status"].clone();
    job["metadata"]["annotations"] = patch["metadata"]["annotations"].clone();
    job
}

#[test]
fn a_replacement_does_not_get_the_name_of_the_lost_pod() {
    let created = |plan: Plan| {
        let Some(Action::Create { object, .. }) = plan.actions().last() else {
            panic!("no pod: {plan:?}")
        };
        object["metadata"]["name"].as_str().unwrap().to_owned()
    };
    for mode in ["NonIndexed", "Indexed"] {
        for cause in ["evicted", "failed", "suspended"] {
            let mut job = job(json!({"completionMode": mode}));
            let first = created(planned([job.clone()]));
            let mut lost = pod(
                &first,
                if cause == "failed" {
                    "Failed"
                } else {
                    "Running"
                },
            );
            lost["metadata"]["annotations"] = json!({indexes::ANNOTATION: "0"});
            lost["metadata"]["deletionTimestamp"] = json!((cause == "evicted").then(|| stamp(-1)));
            job["spec"]["suspend"] = json!(cause == "suspended");
            job = written(job.clone(), &planned([job, lost.clone()]));
            job["spec"]["suspend"] = json!(false);
            let replacement = created(planned([job.clone()]));
            assert_ne!(replacement, first, "{mode}, {cause}");
            let is_check = |it: &Action| matches!(it, Action::RequireAbsent { target, .. } if target.key.name == first);
            assert!(planned([job.clone()]).actions().any(is_check));

            // A leader that still sees the pod chooses the same name.
            lost["status"] = pod(&first, "Failed")["status"].take();
            assert_eq!(
                created(planned_at([job, counted(lost)], at(600))),
                replacement,
                "{mode}, {cause}"
            );
        }
    }
}

#[test]
fn more_lost_pods_than_a_job_remembers_are_written_once() {
    let lost = (0..300).map(|number| pod(&format!("sum-{number:05}"), "Failed"));
    let job = job(json!({"parallelism": 300, "completions": 300, "backoffLimit": 1000}));
    let job = written(job.clone(), &planned(lost.clone().chain([job])));
    let names = job["metadata"]["annotations"][retired::ANNOTATION]
        .as_str()
        .unwrap();

    assert_eq!(
        names.split(',').count(),
        crate::limits::RETIRED_POD_NAMES_MAX
    );
    assert!(
        summary(&planned(lost.chain([job])))
            .iter()
            .all(|action| !action.starts_with("status"))
    );
}

#[test]
fn a_pod_of_another_namespace_is_not_counted() {
    let mut foreign = pod("p", "Succeeded");
    foreign["metadata"]["namespace"] = "b".into();

    assert_eq!(
        summary(&planned([job(json!({})), foreign])),
        summary(&planned([job(json!({}))]))
    );
}

#[test]
fn the_backoff_of_a_terminating_pod_starts_with_its_deletion() {
    let mut deleted = pod("p", "Running");
    deleted["metadata"]["deletionTimestamp"] = stamp(297).into();
    deleted["metadata"]["deletionGracePeriodSeconds"] = 300.into();

    assert_eq!(planned([job(json!({})), deleted]).wake_at, Some(at(7)));
}

#[test]
fn a_job_that_is_suspended_as_it_succeeds_completes() {
    let plan = planned([job(json!({"suspend": true})), pod("p", "Succeeded")]);
    let status = "status active 0 succeeded 0+1 failed 0+0 SuccessCriteriaMet=CompletionsReached";
    assert_eq!(summary(&plan), [status, "free p"]);
}

#[test]
fn pods_that_the_job_has_stopped_itself_cause_no_backoff() {
    let mut stopped = counted(pod("p", "Running"));
    stopped["metadata"]["deletionTimestamp"] = stamp(-2).into();

    for (failed, started_s, creates) in [(0, -100, true), (1, -1, true), (1, -100, false)] {
        let mut job = job(json!({}));
        job["status"] = json!({"failed": failed, "startTime": stamp(started_s)});
        let lines = summary(&planned([job, stopped.clone()]));
        assert_eq!(lines.contains(&"create a pod".into()), creates, "{lines:?}");
    }
}

#[test]
fn a_work_queue_lets_all_pods_finish_after_a_success() {
    let queue = job(json!({"completions": null}));
    let plan = planned([
        queue,
        pod("p", "Succeeded"),
        pod("q", "Running"),
        pod("r", "Running"),
    ]);
    assert_eq!(summary(&plan)[1..], ["free p"]);
}

#[test]
fn a_smaller_job_loses_its_youngest_pod_even_if_that_has_a_node_to_itself() {
    let [p, q, mut r] = [("p", -90), ("q", -90), ("r", -1)].map(|(name, created_s)| {
        let mut pod = pod(name, "Running");
        pod["metadata"]["creationTimestamp"] = stamp(created_s).into();
        pod
    });
    r["spec"]["nodeName"] = "other".into();

    let plan = planned([job(json!({"parallelism": 2, "completions": 9})), p, q, r]);
    assert_eq!(summary(&plan)[1..], ["free r", "delete r"]);
}

fn first_pod(job: Value) -> Arc<Pod> {
    let key = Key::new("a", job["metadata"]["name"].as_str().unwrap());
    let mut simulation = Simulation::new([job]);
    simulation.settle(&Jobs::new(&ControllersConfig::default()), &key);
    Arc::clone(simulation.cluster.pods.iter().next().unwrap())
}

#[test]
fn a_manual_selector_adds_no_labels() {
    let pod = first_pod(job(json!({"manualSelector": true})));
    assert_eq!(pod.metadata.labels, None);
}

#[test]
fn a_work_queue_that_is_suspended_after_a_success_is_complete() {
    let queue = job(json!({"completions": null, "suspend": true}));
    let plan = planned([queue, pod("p", "Succeeded"), pod("q", "Running")]);

    let status = "status active 1 succeeded 0+1 failed 0+0 SuccessCriteriaMet=CompletionsReached";
    assert_eq!(summary(&plan), [status, "free p", "free q", "delete q"]);
}

#[test]
fn a_finished_pod_is_confirmed_before_it_is_listed() {
    for phase in ["Succeeded", "Failed"] {
        let plan = planned([job(json!({})), pod("p", phase)]);
        let [first] = &plan.batches[0][..] else {
            panic!("{plan:?}")
        };
        assert!(
            matches!(&first.action, Action::RequireFinalizer { target, .. } if target.key.name == "p")
        );
    }
}

#[test]
fn a_suspended_job_without_completions_is_complete() {
    let mut empty = job(json!({"completions": 0, "suspend": true}));
    empty["status"] = json!({});

    let summary = summary(&planned([empty]));
    assert!(
        summary[0].ends_with("Complete=CompletionsReached"),
        "{summary:?}"
    );
}

#[test]
fn a_finished_job_deletes_a_pod_only_in_the_version_that_it_owns() {
    let mut done = job(json!({}));
    done["status"]["conditions"] = json!([{"type": "Complete", "status": "True"}]);
    let mut late = pod("late", "Running");
    late["metadata"]["resourceVersion"] = "7".into();

    assert_eq!(
        summary(&planned([done.clone(), late.clone()])),
        ["free late"]
    );

    let plan = planned([done, counted(late)]);
    let actions: Vec<_> = plan.actions().collect();
    assert!(
        matches!(actions[..], [Action::Delete { resource_version: Some(version), .. }] if version == "7"),
        "{actions:?}"
    );
}

#[test]
fn a_deleted_job_releases_the_pods_that_keep_running() {
    let mut deleted = job(json!({}));
    deleted["metadata"]["deletionTimestamp"] = stamp(0).into();
    deleted["metadata"]["finalizers"] = json!(["example.com/hold"]);

    let summary = summary(&planned([deleted, pod("p", "Running")]));
    assert_eq!(summary.last().unwrap(), "free p");
}

#[test]
fn a_failing_job_counts_the_pods_that_it_stops_before_they_have_ended() {
    let mut failing = job(json!({"podReplacementPolicy": "Failed"}));
    failing["status"]["conditions"] =
        json!([{"type": "FailureTarget", "status": "True", "reason": "DeadlineExceeded"}]);
    let mut stopped = pod("p", "Running");
    stopped["metadata"]["deletionTimestamp"] = stamp(30).into();

    assert_eq!(
        summary(&planned([failing, stopped])),
        [
            "status active 0 succeeded 0+0 failed 0+1 FailureTarget=DeadlineExceeded",
            "free p"
        ]
    );
}
