//! Nodes that renew less often, as those of a large cluster do.

use kontiki_informers::cache::Change;
use kontiki_rules::annotations::{ENDS_PODS, RENEW_SECONDS};
use kontiki_rules::fencing;

use super::*;
use crate::cluster::Changed;

fn paced(name: &str, renewed: i64, interval_s: u32, duration_s: u32) -> Value {
    let mut lease = lease(name, renewed);
    lease["metadata"]["annotations"] =
        json!({RENEW_SECONDS: interval_s.to_string(), ENDS_PODS: fencing::ON_REQUEST});
    lease["spec"]["leaseDurationSeconds"] = duration_s.into();
    lease
}

/// `failed` sends these renewals at second 2, and no more.
fn after(renewals: &[(u32, u32)]) -> Timeline {
    let mut timeline = Timeline::of(&["alive", "failed"]);
    timeline.until(1, &["alive", "failed"]).until(2, &["alive"]);
    for (sent, (interval_s, duration_s)) in (2..).zip(renewals) {
        timeline.put(paced("failed", sent, *interval_s, *duration_s));
    }
    timeline
}

#[test]
fn a_node_is_judged_by_the_pace_that_it_has_stated() {
    let unknown_at = |renewals: &[(u32, u32)]| {
        let mut timeline = after(renewals);
        (2..100).find(|second| {
            !timeline
                .until(*second, &["alive"])
                .health("failed")
                .is_empty()
        })
    };

    assert_eq!(unknown_at(&[(1, 4)]), Some(6));
    assert_eq!(unknown_at(&[(2, 8)]), Some(10));
    assert_eq!(unknown_at(&[(10, 40)]), Some(42));
    assert_eq!(
        unknown_at(&[(250, 1000)]),
        Some(42),
        "more than any server asks for"
    );
    assert_eq!(
        unknown_at(&[(10, 4)]),
        Some(6),
        "an older agent has left the annotation in place"
    );
    assert_eq!(
        unknown_at(&[(10, 40), (1, 4)]),
        Some(42),
        "an earlier renewal was delayed"
    );
}

#[test]
fn a_pod_of_a_stateful_set_is_not_removed_while_an_earlier_renewal_lets_it_run() {
    let metadata = json!({"deletionTimestamp": stamp(2), "ownerReferences": owner("StatefulSet")});
    let db = pod(json!({"metadata": metadata, "spec": {"tolerations": tolerating(Some(60))}}));
    let failed = node("failed", "Unknown", unreachable(2));
    let removed_at = |renewals: &[(u32, u32)]| {
        after(renewals)
            .put(failed.clone())
            .put(db.clone())
            .clone()
            .deleted_at()
    };
    assert_eq!(removed_at(&[(1, 4)]), Some(67));
    assert_eq!(removed_at(&[(10, 40), (1, 4)]), Some(103));

    let elected = Timeline::new([
        node("alive", "True", Value::Null),
        failed.clone(),
        paced("failed", 0, 1, 4),
        db.clone(),
    ]);
    assert_eq!(
        elected.deleted_at(),
        Some(101),
        "a new leader has not seen the earlier renewal"
    );
}

#[test]
fn slow_nodes_are_no_outage_and_still_show_one_at_once() {
    let slow = Vec::from_iter((0..10).map(|number| format!("slow-{number}")));
    let names = Vec::from_iter(slow.iter().map(String::as_str).chain(["fast"]));
    let run = |timeline: &mut Timeline, end: i64, reporting: &[&str]| {
        for second in timeline.second + 1..=end {
            timeline.until(second, reporting).put(paced(
                &slow[second as usize % 10],
                second,
                10,
                40,
            ));
        }
    };
    let mut timeline = Timeline::of(&names);
    run(&mut timeline, 30, &["fast"]);
    let mut outage = timeline.clone();
    run(outage.until(36, &[]), 37, &[]);
    assert!(
        outage.health("fast").is_empty(),
        "nobody was heard for six seconds"
    );

    run(&mut timeline, 34, &[]);
    assert!(!timeline.health("fast").is_empty(), "the others were heard");
}

#[test]
fn a_new_node_causes_no_work_for_the_others() {
    let timeline = Timeline::of(&["a", "b", "c"]);
    let new = timeline.cluster.nodes.get(&Key::cluster("c")).cloned();
    let mut keys = Vec::new();
    NodeHealth.affected(
        &timeline.cluster,
        &Changed::Node(Change { old: None, new }),
        &mut keys,
    );
    assert_eq!(keys, [Key::cluster("c")]);
}

#[test]
fn a_failed_node_is_tainted_once_another_is_ready() {
    let mut timeline = Timeline::of(&["a", "b"]);
    let not_ready = json!([{"key": NOT_READY, "effect": "NoSchedule"}]);
    timeline
        .until(1, &["a", "b"])
        .put(node("a", "False", not_ready.clone()))
        .put(node("b", "False", not_ready));
    let plan = timeline.plan(&NodeHealth, &Key::cluster("a"));
    assert_eq!((summary(&plan).len(), plan.wake_at), (0, Some(at(3))));

    timeline.put(node("b", "True", Value::Null));
    assert_eq!(
        timeline.health("a"),
        ["taints [not-ready:NoSchedule not-ready:NoExecute]"]
    );
}
