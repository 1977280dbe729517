//! What a pod reports while its node stops it, and afterwards.

use super::*;

#[test]
fn a_pod_is_running_until_its_last_container_has_ended_whatever_stops_it() {
    type Stop = fn(&mut Machine);
    let stops: [(Option<&str>, Stop); 6] = [
        (Some("Evicted"), |it| {
            it.handle(evicted(Cause::Pressure), at(5))
        }),
        (Some("Evicted"), |it| {
            it.handle(evicted(Cause::Limit), at(5))
        }),
        (Some("Terminated"), |it| {
            it.handle(evicted(Cause::Shutdown { grace_s: 9 }), at(5))
        }),
        (Some("Preempting"), Machine::on_preempted),
        (Some("DeadlineExceeded"), |it| drop(it.next(at(60)))),
        // The main container fails by itself.
        (None, |_| {}),
    ];

    for (reason, stop) in stops {
        let mut replay = Replay::new(pod(json!({
            "restartPolicy": "Never", "activeDeadlineSeconds": 60,
            "initContainers": [{"name": "s", "restartPolicy": "Always"}], "containers": [{"name": "c"}],
        })));
        replay.prepared(0).started(1, 0, 0);
        replay.image(1, 1).started(1, 1, 0);

        stop(&mut replay.machine);
        let stopping = replay.run(5).exited(6, 1, 0, 1).status(6);
        assert!(stopping.starts_with("Running"), "{reason:?}: {stopping}");
        assert!(stopping.contains(" Ready=False"), "{reason:?}: {stopping}");
        assert!(!stopping.contains("Disruption"), "{reason:?}: {stopping}");

        let ended = status::of(&replay.exited(7, 0, 0, 0).machine, None, &[], at(7));
        assert_eq!(ended.phase.as_deref(), Some("Failed"));
        assert_eq!(ended.reason.as_deref(), reason);
    }
}

#[test]
fn an_evicted_pod_fails_and_frees_what_it_used() {
    let mut replay = Replay::new(one("Always"));
    replay.prepared(0).started(1, 0, 0);
    replay.script.clear();
    replay
        .see(5, evicted(Cause::Pressure))
        .see(5, evicted(Cause::Pressure))
        .exited(6, 0, 0, 143)
        .see(6, Input::SandboxRemoved);
    replay.script(expect![[r#"
        5: "Evicted: The node was low on resource: memory. "
        5: "Killing: Stopping container c"
        5: Stop { container: 0, grace_s: 1 }
        6: RemoveSandbox
        6: RemoveVolumes
    "#]]);
    let status = status::of(&replay.machine, None, &[], at(6));
    assert_eq!(
        (status.phase.as_deref(), status.reason.as_deref()),
        (Some("Failed"), Some("Evicted"))
    );
    assert!(
        replay
            .status(6)
            .contains("DisruptionTarget=True(TerminationByKubelet)"),
        "{}",
        replay.status(6)
    );

    // Deleting the pod has to wait for the step in progress.
    replay
        .deleted_by_user(7, 30)
        .see(8, Input::VolumesRemoved)
        .script(expect![[r#"
        8: TearDown
    "#]]);
}

#[test]
fn a_restarted_agent_completes_an_eviction() {
    let mut replay = Replay::new(one("Always"));
    replay.prepared(0).started(1, 0, 0);
    replay.see(5, evicted(Cause::Pressure));
    let RunState::Running { container_id, .. } = &replay.machine.containers[0].run else {
        panic!("the container is still stopping");
    };
    let found = Restored {
        expulsion: replay.machine.expulsion(),
        ..super::restored::running(&[("c", container_id)])
    };

    let mut replay = replay.restarted(6, &found);
    replay.script(expect![[r#"
        6: "Killing: Stopping container c"
        6: Stop { container: 0, grace_s: 1 }
    "#]]);
    let ended = status::of(&replay.exited(7, 0, 0, 0).machine, None, &[], at(7));
    assert_eq!(ended.phase.as_deref(), Some("Failed"));
    assert_eq!(ended.reason.as_deref(), Some("Evicted"));
    assert!(replay.status(7).contains("DisruptionTarget=True"));
}
