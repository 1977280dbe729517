//! What containers wait for when they start and stop beside sidecars.

use super::restored::running;
use super::*;

/// The sidecar runs but has not passed its startup probe. Both images are ready.
fn with_probed_sidecar() -> Replay {
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "startupProbe": {}});
    let mut replay = Replay::new(pod(json!({"initContainers": [sidecar], "containers": [{"name": "c"}]})));
    replay.prepared(0).image(0, 1).started(0, 0, 0).starts_and_stops();
    replay
}

fn probe_passed(attempt: u32) -> Input {
    Input::Probed { container: 0, attempt, verdict: Verdict::Started }
}

#[test]
fn a_sidecar_that_crashes_before_it_is_started_holds_up_later_containers() {
    let mut replay = with_probed_sidecar();
    replay.exited(1, 0, 0, 1).image(1, 0).started(2, 0, 1);
    assert_eq!(replay.starts_and_stops(), "1: Start { container: 0, attempt: 1 }");
    assert!(replay.status(2).contains("Initialized=False"), "{}", replay.status(2));
    let mut found = running(&[("s", "id2")]);
    found.containers[0].attempt = 1;
    let mut replay = replay.restarted(3, &found);
    replay.see(3, Input::VolumesReady).image(3, 1).see(4, probe_passed(1));
    assert_eq!(replay.starts_and_stops(), "4: Start { container: 1, attempt: 0 }");
}

#[test]
fn a_sidecar_that_crashes_later_holds_up_nothing() {
    let mut before = with_probed_sidecar();
    before.see(1, probe_passed(0)).started(1, 1, 0).exited(2, 0, 0, 1).starts_and_stops();
    let mut after = before.restarted(3, &running(&[("c", "id2")]));
    after.see(3, Input::VolumesReady);
    for mut replay in [before, after] {
        assert_eq!(replay.exited(4, 1, 0, 1).image(4, 1).starts_and_stops(), "4: Start { container: 1, attempt: 1 }");
        assert!(replay.status(4).starts_with("Running PodReadyToStartContainers=True Initialized=True"));
    }
}

#[test]
fn containers_wait_for_their_sidecar_again_in_a_new_sandbox() {
    let mut replay = with_probed_sidecar();
    replay.see(1, probe_passed(0)).started(1, 1, 0).starts_and_stops();
    replay.see(5, Input::SandboxLost).see(5, Input::SandboxRemoved).prepared(5).image(5, 1).started(6, 0, 1);
    assert_eq!(
        replay.see(7, probe_passed(1)).starts_and_stops(),
        "5: Start { container: 0, attempt: 1 }; 7: Start { container: 1, attempt: 1 }"
    );
}
