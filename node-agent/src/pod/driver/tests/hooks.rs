//! Lifecycle hooks and probes.

use super::*;

fn with(container: Value) -> Value {
    let mut spec = debian("Always");
    for (key, value) in container.as_object().unwrap() {
        spec["containers"][0][key] = value.clone();
    }
    spec
}

fn exec(command: &str) -> Value {
    json!({"exec": {"command": [command]}})
}

#[tokio::test]
async fn a_container_is_probed_and_shown_as_running_after_its_post_start_hook() {
    let fixture = fixture(with(
        json!({"lifecycle": {"postStart": exec("hook")}, "readinessProbe": exec("probe")}),
    ));
    fixture.fakes.wait_for("status Running running").await;
    fixture.fakes.wait_for("run c probe").await;
    let order = ["start c 0", "run c hook", "status Running running"]
        .map(|text| fixture.fakes.index_of(text));

    assert!(order.is_sorted(), "{}", fixture.fakes.log());
    assert!(
        fixture.fakes.index_of("run c hook") < fixture.fakes.index_of("run c probe"),
        "{}",
        fixture.fakes.log()
    );
}

#[tokio::test]
async fn failed_hooks_are_reported_and_only_post_start_kills_the_container() {
    let fixture = fixture(with(
        json!({"lifecycle": {"postStart": exec("false"), "preStop": exec("false")}}),
    ));
    fixture.fakes.wait_for("stop c").await;
    let events = [
        "event FailedPostStartHook: PostStartHook failed",
        "event Killing: FailedPostStartHook",
        "event FailedPreStopHook: PreStopHook failed",
        "stop c",
    ];
    let order = events.map(|text| fixture.fakes.index_of(text));
    assert!(order.is_sorted(), "{}", fixture.fakes.log());
}

#[tokio::test]
async fn failed_exec_probes_are_reported_with_their_output() {
    let probe = |command: &str| {
        let mut probe = exec(command);
        (
            probe["failureThreshold"],
            probe["terminationGracePeriodSeconds"],
        ) = (json!(1), json!(3));
        probe
    };
    let failing = fixture(with(json!({"livenessProbe": probe("false")})));
    failing.fakes.wait_for("stop c 3").await;
    failing
        .fakes
        .wait_for("event Unhealthy: Liveness probe failed: output")
        .await;
    let hanging = fixture(with(json!({"startupProbe": probe("forever")})));
    let expected =
        "event Unhealthy: Startup probe failed: command timed out: \"forever\" timed out after 1s";
    hanging.fakes.wait_for(expected).await;
    hanging.fakes.wait_for("stop c 3").await;
}
