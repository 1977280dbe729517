//! Nodes that renew a Lease of 40 s every 10 s, alone and beside agents.

use super::*;

/// Lets time pass, while these agents and kubelets renew their Leases.
fn run(timeline: &mut Timeline, end: i64, agents: &[&str], kubelets: &[&str]) {
    for second in timeline.second + 1..=end {
        timeline.until(second, agents);
        for name in kubelets.iter().filter(|_| second % 10 == 1) {
            let mut lease = lease(name, second);
            lease["metadata"]["annotations"] = Value::Null;
            lease["spec"]["leaseDurationSeconds"] = 40.into();
            timeline.put(lease);
        }
    }
}

/// The seconds at which `failed` stops being ready and starts to cost pods, if only these kubelets
/// report after 21.
fn verdicts(
    agents: &[&str],
    kubelets: &[&str],
    still_heard: &[&str],
) -> (Option<i64>, Option<i64>) {
    let mut timeline = Timeline::of(&[agents, kubelets].concat());
    run(&mut timeline, 21, agents, kubelets);

    let (mut silent, mut lost) = (None, None);
    for second in 22..100 {
        run(&mut timeline, second, &[], still_heard);
        let (heartbeats, now) = (&timeline.cluster.heartbeats, at(second));
        silent = silent.or((heartbeats.silent_at("failed", now).unwrap() <= now).then_some(second));
        lost = lost.or((heartbeats.lost_at("failed", now).unwrap() <= now).then_some(second));
    }
    (silent, lost)
}

#[test]
fn a_kubelet_is_judged_by_its_lease() {
    assert_eq!(
        verdicts(&[], &["failed", "a", "b"], &["a", "b"]),
        (Some(61), Some(61))
    );
}

#[test]
fn an_agent_among_kubelets_keeps_its_grace_and_loses_pods_once_another_is_heard() {
    assert_eq!(
        verdicts(&["failed"], &["a", "b"], &["a", "b"]),
        (Some(25), Some(31))
    );
}

#[test]
fn an_outage_among_kubelets_costs_no_pods() {
    assert_eq!(verdicts(&["failed"], &["a", "b"], &[]).1, None);
    assert_eq!(verdicts(&[], &["failed", "a", "b"], &[]).1, None);
}
