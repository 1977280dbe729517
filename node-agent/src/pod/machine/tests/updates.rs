//! Changes to running pods: ephemeral containers, resizes, new images and restarts of all
//! containers.

use super::*;

fn with_ephemeral(pod: &Pod, name: &str) -> Arc<Pod> {
    let mut pod = pod.clone();
    let ephemeral = json!({"name": name, "image": "busybox", "targetContainerName": "c"});
    pod.spec
        .as_mut()
        .unwrap()
        .ephemeral_containers
        .get_or_insert_default()
        .push(serde_json::from_value(ephemeral).unwrap());
    Arc::new(pod)
}

#[test]
fn ephemeral_containers_start_at_once_and_never_again() {
    let spec = json!({"initContainers": [{"name": "i", "image": "debian"}], "containers": [{"name": "c", "image": "debian"}]});
    let mut replay = Replay::new(pod(spec));
    replay.prepared(0).started(1, 0, 0);
    replay.script.clear();
    let changed = with_ephemeral(&replay.machine.pod, "debug");
    replay
        .see(2, Input::Pod(changed))
        .image(2, 2)
        .started(3, 2, 0)
        .exited(4, 2, 0, 1);
    replay.script(expect![[r#"
        2: EnsureImage { container: 2 }
        2: Start { container: 2, attempt: 0 }
        3: "Created: Created container: debug"
        3: "Started: Started container debug"
    "#]]);
    assert_eq!(replay.machine.target_of(2), Some("c"));

    let status = status::of(&replay.machine, None, &[], at(4));
    let ephemeral = &status.ephemeral_container_statuses.unwrap()[0];
    assert_eq!(
        ephemeral
            .state
            .as_ref()
            .unwrap()
            .terminated
            .as_ref()
            .unwrap()
            .exit_code,
        1
    );
    assert_eq!(status.phase.as_deref(), Some("Pending"));
}

#[test]
fn a_finished_pod_stops_its_ephemeral_containers_and_then_succeeds() {
    let mut replay = Replay::new(one("Never"));
    replay.prepared(0).started(1, 0, 0);
    let changed = with_ephemeral(&replay.machine.pod, "debug");
    replay
        .see(2, Input::Pod(changed))
        .image(2, 1)
        .started(3, 1, 0);
    replay.script.clear();
    replay.exited(4, 0, 0, 0).script(expect![[r#"
        4: "Killing: Stopping container debug"
        4: Stop { container: 1, grace_s: 30 }
    "#]]);

    assert!(replay.status(4).starts_with("Running "));
    replay.exited(5, 1, 0, 143);
    assert!(replay.status(5).starts_with("Succeeded "));
}

/// A pod whose container may use this much CPU, and restarts if its memory changes.
fn limited(policy: &str, cpu: &str, memory: &str) -> Arc<Pod> {
    let resources = json!({"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu, "memory": memory}});
    let resize = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let container =
        json!({"name": "c", "image": "debian", "resources": resources, "resizePolicy": resize});
    pod(
        json!({"restartPolicy": policy, "terminationGracePeriodSeconds": 5, "containers": [container]}),
    )
}

impl Replay {
    /// The CPU that the container has, and the conditions about its resize.
    fn resize_status(&self, second: i64) -> String {
        let status = status::of(&self.machine, None, &[], at(second));
        let container = &status.container_statuses.as_ref().unwrap()[0];
        let cpu = |list: &Option<
            std::collections::BTreeMap<_, k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
        >| { list.as_ref().unwrap()["cpu"].0.clone() };
        let mut out = format!(
            "{} of {}",
            cpu(&container.resources.as_ref().unwrap().requests),
            cpu(&container.allocated_resources)
        );
        for condition in status
            .conditions
            .iter()
            .flatten()
            .filter(|condition| condition.type_.starts_with("PodResize"))
        {
            out += &format!(
                ", {} {:?} {:?}",
                condition.type_, condition.reason, condition.message
            );
        }
        out
    }
}

#[test]
fn cpu_changes_while_the_container_runs() {
    let mut replay = Replay::new(limited("Always", "1", "1Gi"));
    replay.prepared(0).started(1, 0, 0);
    replay.script.clear();
    replay.see(2, Input::Pod(limited("Always", "2", "1Gi")));
    expect!["1 of 2, PodResizeInProgress None None"].assert_eq(&replay.resize_status(2));

    replay.see(
        3,
        Input::Resized {
            error: Some("busy".into()),
        },
    );
    expect![[r#"1 of 2, PodResizeInProgress Some("Error") Some("busy")"#]]
        .assert_eq(&replay.resize_status(3));

    replay.run(10).see(11, Input::Resized { error: None });
    expect!["2 of 2"].assert_eq(&replay.resize_status(11));
    replay.see(12, Input::ResizeDeferred(Some("full".into())));
    expect![[r#"2 of 2, PodResizePending Some("Deferred") Some("full")"#]]
        .assert_eq(&replay.resize_status(12));

    replay.script(expect![[r#"
        2: Resize { containers: [0] }
        3: "ResizeError: Pod resize error: busy"
        3: … until 3
        10: Resize { containers: [0] }
        11: "ResizeCompleted: Pod resize completed"
        12: "ResizeDeferred: Pod resize Deferred: full"
    "#]]);
}

#[test]
fn a_deleted_pod_has_no_pending_resize() {
    let mut replay = Replay::new(limited("Always", "1", "1Gi"));
    replay.prepared(0).started(1, 0, 0);
    replay.see(2, Input::ResizeDeferred(Some("full".into())));

    replay.deleted_by_user(3, 30);

    assert_eq!(replay.resize_status(3), "1 of 1");
}

#[test]
fn a_resize_of_the_whole_pod_reaches_the_containers_that_inherit_its_limits() {
    let whole = |cpu: &str, memory: &str| {
        let restart = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let limited = json!({"limits": {"cpu": "1", "memory": "1Mi"}});
        let containers = json!([
            {"name": "inherits", "image": "debian", "resizePolicy": restart},
            {"name": "limited", "image": "debian", "resizePolicy": restart, "resources": limited},
        ]);
        let amounts = json!({"cpu": cpu, "memory": memory});
        pod(
            json!({"containers": containers, "resources": {"requests": amounts, "limits": amounts}}),
        )
    };
    let cpu = |replay: &Replay| {
        let status = json!(status::of(&replay.machine, None, &[], at(9)));
        format!(
            "{} of {}",
            status["resources"]["limits"]["cpu"], status["allocatedResources"]["cpu"]
        )
    };
    let mut replay = Replay::new(whole("2", "1Gi"));
    replay.prepared(0).started(1, 0, 0).started(1, 1, 0);
    replay.script.clear();
    replay.see(2, Input::Pod(whole("3", "1Gi")));
    assert_eq!(
        (cpu(&replay).as_str(), replay.machine.is_resizing()),
        (r#""2" of "3""#, true)
    );

    replay.see(3, Input::Resized { error: None });
    assert_eq!(
        (cpu(&replay).as_str(), replay.machine.is_resizing()),
        (r#""3" of "3""#, false)
    );

    replay
        .see(4, Input::Pod(whole("3", "2Gi")))
        .script(expect![[r#"
        2: Resize { containers: [0] }
        3: "ResizeCompleted: Pod resize completed"
        4: "Killing: Container inherits resize requires restart"
        4: Stop { container: 0, grace_s: 30 }
    "#]]);
}

#[test]
fn a_container_restarts_for_a_resize_if_its_policy_says_so() {
    let mut replay = Replay::new(limited("OnFailure", "1", "1Gi"));
    replay.prepared(0).started(1, 0, 0);
    replay.script.clear();
    replay
        .see(2, Input::Pod(limited("OnFailure", "1", "2Gi")))
        .exited(3, 0, 0, 0);
    replay
        .see(4, Input::Resized { error: None })
        .image(4, 0)
        .started(5, 0, 1)
        .script(expect![[r#"
        2: "Killing: Container c resize requires restart"
        2: Stop { container: 0, grace_s: 5 }
        3: Resize { containers: [] }
        3: EnsureImage { container: 0 }
        4: "ResizeCompleted: Pod resize completed"
        4: Start { container: 0, attempt: 1 }
        5: "Created: Created container: c"
        5: "Started: Started container c"
    "#]]);
}

impl Replay {
    /// The starts and stops since the last call.
    pub(super) fn starts_and_stops(&mut self) -> String {
        let script = std::mem::take(&mut self.script);
        Vec::from_iter(
            script
                .lines()
                .filter(|line| line.contains(": Start {") || line.contains(": Stop {")),
        )
        .join("; ")
    }
}

#[test]
fn a_new_image_replaces_the_container_once_after_a_second() {
    let mut replay = Replay::new(one("Never"));
    replay.prepared(0).started(0, 0, 0).starts_and_stops();
    replay.see(
        5,
        Input::Pod(pod(
            json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "alpine"}]}),
        )),
    );
    replay
        .run(6)
        .exited(6, 0, 0, 143)
        .image(6, 0)
        .started(6, 0, 1)
        .exited(7, 0, 1, 0);

    assert_eq!(
        replay.starts_and_stops(),
        "6: Stop { container: 0, grace_s: 30 }; 6: Start { container: 0, attempt: 1 }"
    );
    assert!(replay.status(7).starts_with("Succeeded"));
}

/// Two running sidecars, and a main container whose exit code 88 restarts them all.
fn with_sidecars() -> Replay {
    let sidecars = ["a", "b"].map(|name| json!({"name": name, "restartPolicy": "Always"}));
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [88]}}]);
    let main = json!({"name": "c", "restartPolicyRules": rules});
    let spec = json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 20, "initContainers": sidecars, "containers": [main]});
    let mut replay = Replay::new(pod(spec));
    replay
        .prepared(0)
        .started(0, 0, 0)
        .image(0, 1)
        .started(0, 1, 0)
        .image(0, 2)
        .started(0, 2, 0)
        .starts_and_stops();
    replay
}

#[test]
fn sidecars_stop_in_reverse_order_within_one_grace_period() {
    let stops = with_sidecars()
        .exited(10, 2, 0, 0)
        .exited(15, 1, 0, 0)
        .starts_and_stops();
    assert_eq!(
        stops,
        "10: Stop { container: 1, grace_s: 20 }; 15: Stop { container: 0, grace_s: 15 }"
    );
}

#[test]
fn a_rule_restarts_all_containers_in_their_order() {
    let mut replay = with_sidecars();
    let stops = replay
        .exited(10, 2, 0, 88)
        .exited(11, 0, 0, 137)
        .starts_and_stops();
    assert_eq!(
        stops,
        "10: Stop { container: 0, grace_s: 0 }; 10: Stop { container: 1, grace_s: 0 }"
    );
    assert!(replay.status(11).contains("AllContainersRestarting=True"));

    replay
        .exited(12, 1, 0, 137)
        .image(12, 0)
        .image(12, 1)
        .image(12, 2)
        .started(13, 0, 1)
        .started(14, 1, 1);
    let starts = [0, 1, 2].map(|container| {
        format!(
            "{}: Start {{ container: {container}, attempt: 1 }}",
            12 + container
        )
    });
    assert_eq!(replay.starts_and_stops(), starts.join("; "));
}
