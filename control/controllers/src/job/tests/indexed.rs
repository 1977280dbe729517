use super::*;

#[test]
fn an_indexed_job_runs_one_pod_for_each_index() {
    let indexed = |name: &str, index: &str, phase: &str| {
        let mut pod = pod(name, phase);
        pod["metadata"]["annotations"] = json!({"batch.kubernetes.io/job-completion-index": index});
        pod
    };
    let spec = json!({"completionMode": "Indexed", "parallelism": 3, "completions": 4});
    let plan = planned([
        job(spec.clone()),
        indexed("p", "0", "Succeeded"),
        indexed("q", "2", "Running"),
    ]);
    assert_eq!(
        summary(&plan),
        [
            "status active 1 succeeded 1+0 failed 0+0",
            "free p",
            "create 1",
            "create 3"
        ]
    );
    let created: Vec<&Value> = plan
        .actions()
        .filter_map(|a| match a {
            Action::Create { object, .. } => Some(object),
            _ => None,
        })
        .collect();
    assert_eq!(created[0]["spec"]["hostname"], "sum-1");
    let env = &created[0]["spec"]["containers"][0]["env"][0];
    assert_eq!(
        (&env["name"], &env["value"]),
        (&json!("JOB_COMPLETION_INDEX"), &json!("1"))
    );
    assert!(
        created[0]["metadata"]["name"]
            .as_str()
            .unwrap()
            .starts_with("sum-1-")
    );

    let plan = planned([
        job(spec),
        indexed("p", "1", "Running"),
        indexed("q", "1", "Running"),
        indexed("r", "9", "Running"),
    ]);
    let deleted: Vec<String> = summary(&plan)
        .into_iter()
        .filter(|t| t.starts_with("delete"))
        .collect();
    assert_eq!(deleted, ["delete r", "delete p"]);
}

/// Ends the running pods, each with its index as the exit code. Index 3 keeps running.
fn end_pods(simulation: &mut Simulation) {
    for running in Vec::from_iter(
        simulation
            .cluster
            .pods
            .iter()
            .filter(|pod| pods::is_active(pod))
            .cloned(),
    ) {
        let Some(index) = indexes::of(&running).filter(|index| *index != 3) else {
            continue;
        };
        let mut status = pod("", if index == 0 { "Succeeded" } else { "Failed" })["status"].take();
        status["containerStatuses"][0]["state"]["terminated"] =
            json!({"exitCode": index, "finishedAt": stamp(-999)});
        simulation.edit(&Resource::POD, &running.key(), &json!({"status": status}));
    }
}

#[test]
fn policies_decide_how_an_indexed_job_ends() {
    let on_two = |action: &str| json!({"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [2]}}]});
    let success = |rule: Value| json!({"completions": 4, "backoffLimitPerIndex": 0, "successPolicy": {"rules": [rule]}});
    for (spec, expected) in [
        (
            json!({"backoffLimitPerIndex": 2}),
            json!(["FailedIndexes", "1,2", 6]),
        ),
        (
            json!({"backoffLimitPerIndex": 2, "podFailurePolicy": on_two("FailIndex")}),
            json!(["FailedIndexes", "1,2", 4]),
        ),
        (
            json!({"backoffLimitPerIndex": 2, "backoffLimit": 1}),
            json!(["BackoffLimitExceeded", "", 2]),
        ),
        (
            json!({"backoffLimitPerIndex": 0, "maxFailedIndexes": 1}),
            json!(["MaxFailedIndexesExceeded", "1,2", 2]),
        ),
        (
            json!({"podFailurePolicy": on_two("FailJob")}),
            json!(["PodFailurePolicy", null, 2]),
        ),
        (
            success(json!({"succeededIndexes": "0"})),
            json!(["SuccessPolicy", "1,2", 2]),
        ),
        (
            success(json!({"succeededIndexes": "0,3", "succeededCount": 1})),
            json!(["SuccessPolicy", "1,2", 2]),
        ),
        (
            success(json!({"succeededIndexes": "0,3"})),
            json!([null, "1,2", 2]),
        ),
        (
            success(json!({"succeededCount": 2})),
            json!([null, "1,2", 2]),
        ),
    ] {
        let key = Key::new("a", "sum");
        let indexed = job(
            json!({"completionMode": "Indexed", "completions": 3, "parallelism": 4, "backoffLimit": 99}),
        );
        let mut simulation = Simulation::new([indexed]);
        simulation.edit(&KIND, &key, &json!({"spec": spec}));
        for _ in 0..5 {
            end_pods(&mut simulation);
            simulation.settle(&Jobs::new(&ControllersConfig::default()), &key);
        }
        let status = &simulation.get(&KIND, &key).unwrap()["status"];
        assert_eq!(
            json!([
                status["conditions"][1]["reason"],
                status["failedIndexes"],
                status["failed"]
            ]),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn an_index_that_backs_off_keeps_its_place_while_the_others_start() {
    let job = job(json!({
        "completionMode": "Indexed", "completions": 3, "parallelism": 2, "backoffLimitPerIndex": 1,
    }));
    let mut failed = pod("p", "Failed");
    failed["metadata"]["annotations"] = json!({indexes::ANNOTATION: "0"});
    let plan = planned([job, failed]);
    assert_eq!(
        summary(&plan),
        ["status active 0 succeeded 0+0 failed 0+0", "create 1"]
    );
    assert_eq!(plan.wake_at, Some(at(5)));
}

#[test]
fn no_pod_waits_for_its_successor_in_a_terminating_namespace() {
    let indexed = job(json!({"completionMode": "Indexed", "backoffLimitPerIndex": 2}));
    let mut failed = pod("p", "Failed");
    failed["metadata"]["annotations"] = json!({indexes::ANNOTATION: "0"});
    let namespace =
        json!({"kind": "Namespace", "metadata": {"name": "a", "deletionTimestamp": stamp(0)}});

    assert_eq!(
        summary(&planned([indexed, failed, namespace]))[1..],
        ["free p"]
    );
}

fn with_index(mut pod: Value, index: &str) -> Value {
    pod["metadata"]["annotations"] = json!({indexes::ANNOTATION: index});
    pod
}

#[test]
fn of_two_pods_for_an_index_the_running_one_stays() {
    let plan = planned([
        job(json!({"completionMode": "Indexed"})),
        with_index(pod("p", "Pending"), "0"),
        with_index(pod("q", "Running"), "0"),
    ]);
    assert_eq!(summary(&plan)[1..], ["free p", "delete p"]);
}

#[test]
fn the_failure_of_an_index_beyond_the_completions_does_not_count() {
    let indexed = job(json!({"completionMode": "Indexed", "backoffLimit": 0}));
    let plan = planned([indexed, with_index(pod("p", "Failed"), "1")]);
    assert_eq!(
        summary(&plan),
        [
            "status active 0 succeeded 0+0 failed 0+0",
            "free p",
            "create 0"
        ]
    );
}

#[test]
fn the_name_of_a_pod_has_its_index_however_long_that_of_the_job() {
    let mut long = job(json!({"completionMode": "Indexed"}));
    long["metadata"]["name"] = "x".repeat(60).into();
    assert_eq!(&first_pod(long).name()[54..58], "x-0-");
}

#[test]
fn pods_that_a_failed_job_stops_fail_no_index() {
    let mut failed = job(json!({"completionMode": "Indexed", "backoffLimitPerIndex": 0}));
    failed["status"]["conditions"] = json!([{"type": "FailureTarget", "status": "True"}]);
    let mut stopped = with_index(pod("p", "Running"), "0");
    stopped["metadata"]["deletionTimestamp"] = stamp(0).into();

    let plan = planned([failed.clone(), stopped]);
    assert_eq!(written(failed, &plan)["status"]["failedIndexes"], "");
}
