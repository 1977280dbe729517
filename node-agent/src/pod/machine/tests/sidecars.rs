//! What containers wait for when they start and stop beside sidecars.

use super::restored::running;
use super::*;

/// The sidecar runs but has not passed its startup probe. Both images are ready.
fn with_probed_sidecar() -> Replay {
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "startupProbe": {}});
    let mut replay = Replay::new(pod(
        json!({"initContainers": [sidecar], "containers": [{"name": "c"}]}),
    ));
    replay
        .prepared(0)
        .image(0, 1)
        .started(0, 0, 0)
        .starts_and_stops();
    replay
}

fn probe_passed(attempt: u32) -> Input {
    Input::Probed {
        container: 0,
        attempt,
        verdict: Verdict::Started,
    }
}

#[test]
fn a_sidecar_that_crashes_before_it_is_started_holds_up_later_containers() {
    let mut replay = with_probed_sidecar();
    replay.exited(1, 0, 0, 1).image(1, 0).started(2, 0, 1);
    assert_eq!(
        replay.starts_and_stops(),
        "1: Start { container: 0, attempt: 1 }"
    );
    assert!(
        replay.status(2).contains("Initialized=False"),
        "{}",
        replay.status(2)
    );

    let mut found = running(&[("s", "id2")]);
    found.containers[0].attempt = 1;
    let mut replay = replay.restarted(3, &found);
    replay
        .see(3, Input::VolumesReady)
        .image(3, 1)
        .see(4, probe_passed(1));
    assert_eq!(
        replay.starts_and_stops(),
        "4: Start { container: 1, attempt: 0 }"
    );
}

#[test]
fn a_sidecar_that_crashes_later_holds_up_nothing() {
    let mut before = with_probed_sidecar();
    before
        .see(1, probe_passed(0))
        .started(1, 1, 0)
        .exited(2, 0, 0, 1)
        .starts_and_stops();
    let mut after = before.restarted(3, &running(&[("c", "id2")]));
    after.see(3, Input::VolumesReady);
    for mut replay in [before, after] {
        assert_eq!(
            replay.exited(4, 1, 0, 1).image(4, 1).starts_and_stops(),
            "4: Start { container: 1, attempt: 1 }"
        );
        assert!(
            replay
                .status(4)
                .starts_with("Running PodReadyToStartContainers=True Initialized=True")
        );
    }
}

#[test]
fn containers_wait_for_their_sidecar_again_in_a_new_sandbox() {
    let mut replay = with_probed_sidecar();
    replay
        .see(1, probe_passed(0))
        .started(1, 1, 0)
        .starts_and_stops();
    replay
        .see(5, Input::SandboxLost)
        .see(5, Input::SandboxRemoved)
        .prepared(5)
        .image(5, 1)
        .started(6, 0, 1);

    assert_eq!(
        replay.see(7, probe_passed(1)).starts_and_stops(),
        "5: Start { container: 0, attempt: 1 }; 7: Start { container: 1, attempt: 1 }"
    );
}

/// A sidecar and a main container run, and both have a `preStop` hook.
fn with_hooks() -> Replay {
    let hook = json!({"preStop": {"sleep": {"seconds": 1}}});
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "lifecycle": hook});
    let spec =
        json!({"initContainers": [sidecar], "containers": [{"name": "c", "lifecycle": hook}]});
    let mut replay = Replay::new(pod(spec));
    replay
        .prepared(0)
        .image(0, 1)
        .started(0, 0, 0)
        .started(0, 1, 0)
        .script
        .clear();
    replay
}

fn hook_ended(container: usize) -> Input {
    Input::PreStopEnded {
        container,
        attempt: 0,
    }
}

#[test]
fn all_pre_stop_hooks_run_at_once_and_only_once() {
    let mut replay = with_hooks();
    let unchanged = replay.deleted_by_user(10, 30).machine.pod.clone();
    replay
        .see(11, Input::Pod(unchanged.clone()))
        .see(12, hook_ended(0))
        .see(13, hook_ended(1));
    replay
        .see(14, Input::Pod(unchanged))
        .deleted_by_user(15, 10)
        .exited(16, 1, 0, 0);
    replay.script(expect![[r#"
        10: "Killing: Stopping container c"
        10: "Killing: Stopping container s"
        10: PreStop { container: 1, attempt: 0, grace_s: 30 }
        10: PreStop { container: 0, attempt: 0, grace_s: 30 }
        10: … until 40
        11: … until 40
        12: … until 40
        13: Stop { container: 1, grace_s: 27 }
        13: … until 40
        14: … until 40
        15: Stop { container: 1, grace_s: 10 }
        15: … until 25
        16: Stop { container: 0, grace_s: 9 }
    "#]]);
}

#[test]
fn nothing_waits_for_a_hook_or_its_turn_beyond_the_grace_period() {
    let stops = with_hooks()
        .deleted_by_user(10, 30)
        .deleted_by_user(11, 5)
        .run(15)
        .run(16)
        .starts_and_stops();
    assert_eq!(
        stops,
        "16: Stop { container: 1, grace_s: 2 }; 16: Stop { container: 0, grace_s: 2 }"
    );
}

#[test]
fn a_deletion_does_not_repeat_the_hook_of_a_restart() {
    let mut replay = with_hooks();
    let verdict = Verdict::Failed {
        probe: "liveness",
        grace_s: None,
    };
    replay
        .see(
            5,
            Input::Probed {
                container: 1,
                attempt: 0,
                verdict,
            },
        )
        .deleted_by_user(6, 30)
        .see(7, hook_ended(1));

    assert_eq!(
        replay.script.matches("PreStop { container: 1").count(),
        1,
        "{}",
        replay.script
    );
    assert_eq!(
        replay.starts_and_stops(),
        "7: Stop { container: 1, grace_s: 28 }"
    );
}

#[test]
fn a_sidecar_of_a_finished_pod_can_end_cleanly_without_a_grace_period() {
    let sidecar = json!({"name": "s", "restartPolicy": "Always"});
    let mut replay = Replay::new(pod(json!({
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
        "initContainers": [sidecar], "containers": [{"name": "c"}],
    })));
    replay
        .prepared(0)
        .started(0, 0, 0)
        .image(0, 1)
        .started(0, 1, 0)
        .starts_and_stops();

    assert_eq!(
        replay.exited(5, 1, 0, 0).starts_and_stops(),
        "5: Stop { container: 0, grace_s: 2 }"
    );
}

#[test]
fn all_containers_wait_as_pod_initializing_even_before_the_sandbox_is_ready() {
    let init = json!([{"name": "i"}, {"name": "s", "restartPolicy": "Always"}]);
    let replay = Replay::new(pod(
        json!({"initContainers": init, "containers": [{"name": "c"}]}),
    ));

    let status = replay.status(0);
    assert_eq!(status.matches("PodInitializing").count(), 3, "{status}");
}
