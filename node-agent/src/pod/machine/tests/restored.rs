//! What a restarted agent makes of the status in the API and the containers on the node.

use super::*;

impl Replay {
    /// Continues with an agent that has only the reported status and what it finds on the node.
    pub(super) fn restarted(&self, second: i64, found: &Restored) -> Self {
        let mut reported = (*self.machine.pod).clone();
        reported.status = Some(status::of(&self.machine, None, &[], at(second)));
        let mut machine = Machine::new(Arc::new(reported), at(second));
        machine.restore(found, at(second));
        let mut replay = Self {
            machine,
            script: String::new(),
            starts: self.starts,
        };
        replay.run(second);
        replay
    }
}

/// A sandbox in which these containers run for the first time, by name and id.
pub(super) fn running(containers: &[(&str, &str)]) -> Restored {
    let container = |(name, id): &(&str, &str)| RestoredContainer {
        name: (*name).to_owned(),
        attempt: 0,
        container_id: (*id).to_owned(),
        started_at: Some(at(1)),
        state: RestoredState::Running,
    };
    let containers = containers.iter().map(container).collect();
    Restored {
        sandbox_ips: Some(vec!["10.1.0.2".into()]),
        containers,
        ..Restored::default()
    }
}

/// The init container has succeeded and the main container runs.
fn initialized(policy: &str) -> Replay {
    let spec = json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "c"}]});
    let mut replay = Replay::new(pod(spec));
    replay
        .prepared(0)
        .started(1, 0, 0)
        .exited(2, 0, 0, 0)
        .image(2, 1)
        .started(3, 1, 0);
    replay
}

#[test]
fn init_containers_run_again_after_a_reboot() {
    for is_sandbox_lost in [false, true] {
        let mut replay = initialized("Always").restarted(
            100,
            &Restored {
                is_sandbox_lost,
                ..Restored::default()
            },
        );
        replay
            .prepared(100)
            .image(100, 1)
            .started(101, 0, 1)
            .exited(102, 0, 1, 0);
        assert_eq!(
            replay.starts_and_stops(),
            "100: Start { container: 0, attempt: 1 }; 102: Start { container: 1, attempt: 1 }"
        );
    }
}

#[test]
fn init_containers_do_not_run_again_in_the_same_sandbox_or_a_finished_pod() {
    let mut stopped = initialized("Always");
    stopped
        .see(4, evicted(Cause::Pressure))
        .exited(5, 1, 0, 143);
    for replay in [
        initialized("Always").restarted(100, &running(&[("c", "id2")])),
        initialized("Never").restarted(100, &Restored::default()),
        stopped.restarted(100, &Restored::default()),
    ] {
        assert!(
            replay.machine.containers[0].has_succeeded(),
            "{}",
            replay.status(100)
        );
    }
}

/// What start records leave of these containers after a reboot.
fn recorded(containers: &[(&str, &str)]) -> Restored {
    let mut found = running(containers);
    found.sandbox_ips = None;
    for container in &mut found.containers {
        container.state = RestoredState::Unknown;
        container.started_at = None;
    }
    found
}

#[test]
fn a_pod_whose_start_was_never_reported_fails_after_a_reboot() {
    for (init, records) in [
        (json!([]), &[("c", "id2")][..]),
        (json!([{"name": "i"}]), &[("i", "id1"), ("c", "id2")]),
        (
            json!([{"name": "sidecar", "restartPolicy": "Always"}]),
            &[("c", "id2")],
        ),
    ] {
        let spec = json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "c"}]});
        let replay = Replay::new(pod(spec)).restarted(100, &recorded(records));

        let status = replay.status(100);
        assert!(status.starts_with("Failed"), "{status}");
        assert!(status.contains("ContainerStatusUnknown"), "{status}");
    }
}

#[test]
fn start_records_change_nothing_that_was_reported() {
    let status = |found| initialized("Never").restarted(100, &found).status(100);

    assert_eq!(
        status(recorded(&[("i", "id1"), ("c", "id2")])),
        status(Restored::default())
    );
}

#[test]
fn the_exits_that_a_dead_shim_has_recorded_count() {
    let mut found = Restored {
        sandbox_ips: None,
        is_sandbox_lost: true,
        ..running(&[("c", "id2")])
    };
    found.containers[0].state = RestoredState::Exited {
        exit_code: 0,
        is_oom: false,
        finished_at: Some(at(50)),
    };
    let status = initialized("Never").restarted(100, &found).status(100);
    assert!(status.starts_with("Succeeded"), "{status}");

    found.containers[0].state = RestoredState::Unknown;
    let status = initialized("Never").restarted(100, &found).status(100);
    assert!(
        status.starts_with("Failed") && status.ends_with("ready=false\n"),
        "{status}"
    );
}

#[test]
fn probe_results_are_kept_only_for_the_same_instance() {
    let mut replay = Replay::new(pod(
        json!({"containers": [{"name": "c", "startupProbe": {}, "readinessProbe": {}}]}),
    ));
    replay.prepared(0).started(1, 0, 0);
    for verdict in [Verdict::Started, Verdict::Ready] {
        replay.see(
            2,
            Input::Probed {
                container: 0,
                attempt: 0,
                verdict,
            },
        );
    }
    for (id, is_kept) in [("id1", true), ("unreported", false)] {
        let restarted = replay.restarted(100, &running(&[("c", id)]));
        let record = &restarted.machine.containers[0];
        assert_eq!(
            (record.is_started, record.is_ready),
            (is_kept, is_kept),
            "{id}"
        );
    }
}

/// The container has restarted while the API was down, so its first exit is not acknowledged.
#[test]
fn a_repeated_exit_of_an_earlier_instance_does_not_end_the_running_one() {
    let mut before = Replay::new(one("Always"));
    before.prepared(0).started(1, 0, 0);

    let mut found = running(&[("c", "id1"), ("c", "id2")]);
    found.containers[0].state = RestoredState::Exited {
        exit_code: 1,
        is_oom: false,
        finished_at: Some(at(2)),
    };
    found.containers[1].attempt = 1;
    let termination = termination::unknown(0, "id1".into(), Some(at(1)), at(2));

    let mut replay = before.restarted(100, &found);
    replay.see(
        100,
        Input::Exited {
            container: 0,
            termination: termination.clone(),
        },
    );

    let record = &replay.machine.containers[0];
    assert!(record.is_running(), "{}", replay.status(100));
    assert_eq!(record.last, Some(termination));
}

#[test]
fn an_old_instance_that_was_never_removed_does_not_run_again() {
    let mut replay = Replay::new(one("Always"));
    replay.prepared(0).started(1, 0, 0).exited(2, 0, 0, 1);
    replay.image(2, 0).started(3, 0, 1).exited(4, 0, 1, 1);

    let mut found = running(&[("c", "id1")]);
    found.containers[0].state = RestoredState::Exited {
        exit_code: 1,
        is_oom: false,
        finished_at: None,
    };
    assert!(!replay.restarted(5, &found).machine.containers[0].is_running());
}

#[test]
fn the_name_of_a_log_cannot_overflow_the_attempt() {
    let mut found = Restored::default();
    found.log_attempts.insert("c".to_owned(), u32::MAX);
    let mut replay = Replay::new(one("Always")).restarted(1, &found);
    assert!(replay.prepared(1).script.contains("attempt: 4294967295"));
}

/// An agent of an earlier release reports the phase when it begins to stop the pod.
#[test]
fn a_terminal_phase_is_not_taken_back_while_containers_stop() {
    let mut failed = (*one("Always")).clone();
    failed.status = serde_json::from_value(json!({"phase": "Failed"})).unwrap();
    let mut machine = Machine::new(Arc::new(failed), at(2));
    machine.restore(&running(&[("c", "id1")]), at(2));

    assert!(!machine.has_ended());
    assert_eq!(status::phase(&machine), Phase::Failed);
}
