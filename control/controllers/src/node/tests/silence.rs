//! When a node is not ready, and when its silence counts.

use super::*;

const TAINTED: [&str; 1] = ["taints [unreachable:NoSchedule unreachable:NoExecute]"];

impl Timeline {
    /// The seconds at which the node becomes Unknown and at which its pods may be evicted, until
    /// second 200.
    fn verdicts(&self, name: &str, reporting: &[&str]) -> (Option<i64>, Option<i64>) {
        let first = |mut timeline: Self, holds: &dyn Fn(Vec<String>) -> bool| {
            (self.second..200).find(|second| holds(timeline.until(*second, reporting).health(name)))
        };
        let mut unknown = self.clone();
        unknown.put(node(name, "Unknown", Value::Null));
        (
            first(self.clone(), &|lines| !lines.is_empty()),
            first(unknown, &|lines| lines == TAINTED),
        )
    }
}

#[test]
fn a_node_without_heartbeats_becomes_unknown_after_the_grace_period() {
    let mut timeline = Timeline::of(&["a", "b"]);
    timeline.until(10, &["a", "b"]).until(13, &["b"]);
    assert_eq!(
        timeline.plan(&NodeHealth, &Key::cluster("a")).wake_at,
        Some(at(14))
    );
    assert_eq!(timeline.verdicts("a", &["b"]), (Some(14), Some(14)));

    let unknown = "Ready=Unknown(NodeStatusUnknown) MemoryPressure=Unknown(NodeStatusNeverUpdated) \
        DiskPressure=Unknown(NodeStatusNeverUpdated) PIDPressure=Unknown(NodeStatusNeverUpdated)";
    assert_eq!(
        timeline.until(14, &["b"]).health("a"),
        [unknown, "event NodeNotReady"]
    );
}

#[test]
fn heartbeats_are_timed_by_our_clock() {
    let mut timeline = Timeline::of(&["a", "b"]);
    timeline
        .until(3, &["a", "b"])
        .until(5, &["b"])
        .put(lease("a", -9000));
    // The same renewal again is not a heartbeat.
    timeline.until(7, &["b"]).put(lease("a", -9000));
    assert_eq!(timeline.verdicts("a", &["b"]), (Some(9), Some(9)));
}

#[test]
fn a_node_keeps_its_pods_longer_while_the_heartbeats_of_most_others_lag() {
    let verdicts = |lagging: &[&str], sent| {
        let mut timeline = Timeline::of(&["a", "b", "c"]);
        timeline.until(9, &["a", "b", "c"]).until(10, &[]);
        for name in ["a", "b", "c"] {
            timeline.put(lease(name, if lagging.contains(&name) { sent } else { 10 }));
        }
        timeline.verdicts("a", &["b", "c"])
    };

    assert_eq!(verdicts(&["b", "c"], 8), (Some(14), Some(30)));
    assert_eq!(verdicts(&["b"], 8), (Some(14), Some(14)), "one slow node");
    assert_eq!(
        verdicts(&["b", "c"], -9000),
        (Some(14), Some(14)),
        "clocks that are set back"
    );
}

#[test]
fn after_a_start_a_node_has_40_seconds_to_return() {
    let mut timeline = Timeline::of(&["a", "b"]);
    assert_eq!(timeline.verdicts("a", &["b"]), (Some(40), Some(40)));
    let wake_at = timeline.plan(&NodeHealth, &Key::cluster("a")).wake_at;
    assert_eq!(wake_at, Some(at(4)), "it may return and fail before");
    assert_eq!(
        timeline.until(1, &["a", "b"]).verdicts("a", &["b"]),
        (Some(5), Some(5))
    );
}

/// The leases of `a`, `b` and `c` were last renewed at revision 10.
fn elected(steady_revision: u64) -> Timeline {
    let objects = ["a", "b", "c"].into_iter().flat_map(|name| {
        let mut lease = lease(name, 0);
        lease["metadata"]["resourceVersion"] = "10".into();
        [node(name, "True", Value::Null), lease]
    });
    let config = ControllersConfig {
        steady_revision: Some(steady_revision),
        ..config()
    };
    Timeline {
        cluster: Cluster::new(&config).with(objects),
        second: 0,
        version: 10,
    }
}

#[test]
fn a_quick_election_is_no_outage() {
    assert_eq!(elected(9).verdicts("a", &["b", "c"]), (Some(3), Some(4)));
    assert_eq!(
        elected(9).until(2, &[]).verdicts("a", &["b", "c"]),
        (Some(3), Some(4)),
        "agents that change servers"
    );
}

#[test]
fn pods_that_died_with_the_leader_stop_being_ready_with_their_node() {
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let mut timeline = elected(9);
    timeline
        .put(pod(json!({"spec": {"nodeName": "a"}, "status": ready})))
        .until(3, &["b", "c"])
        .put(node("a", "Unknown", Value::Null));

    assert_eq!(
        timeline.eviction(),
        ["Ready=False(NodeNotReady)", "event NodeNotReady"]
    );
}

#[test]
fn after_an_election_the_short_grace_needs_most_nodes_and_a_recent_lease() {
    assert_eq!(elected(9).verdicts("a", &["b"]), (Some(40), None));
    assert_eq!(
        elected(10).verdicts("a", &["b", "c"]),
        (Some(40), Some(40)),
        "it has not returned from an outage"
    );
}

#[test]
fn the_first_node_of_an_outage_is_not_blamed() {
    let mut timeline = Timeline::of(&["a", "b"]);
    timeline.until(10, &["a", "b"]).until(11, &["b"]);
    assert_eq!(timeline.verdicts("a", &[]), (Some(50), None));
    assert_eq!(
        timeline.clone().until(13, &[]).verdicts("a", &["b"]),
        (Some(50), Some(50)),
        "a hiccup"
    );
    assert_eq!(
        timeline.until(100, &[]).verdicts("a", &["b"]).1,
        Some(141),
        "an outage"
    );

    timeline.until(101, &["a", "b"]);
    assert_eq!(
        timeline.verdicts("a", &["b"]).1,
        Some(141),
        "one heartbeat may be a retransmission"
    );
    assert_eq!(
        timeline.until(105, &["a", "b"]).verdicts("a", &["b"]),
        (Some(109), Some(109))
    );
}

#[test]
fn repeated_hiccups_do_not_keep_a_dead_node_alive() {
    let mut timeline = Timeline::of(&["a", "b"]);
    timeline.until(10, &["a", "b"]);
    for second in [10, 20, 30, 45] {
        timeline.until(second, &["b"]).until(second + 3, &[]);
    }
    assert_eq!(timeline.verdicts("a", &["b"]), (Some(50), Some(53)));
}

#[test]
fn silence_does_not_count_while_most_nodes_are_silent() {
    let mut timeline = Timeline::of(&["a", "b", "c"]);
    timeline.until(10, &["a", "b", "c"]);
    assert_eq!(timeline.verdicts("a", &["c"]), (Some(50), None));
    let out_of_service = json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]);
    for taints in [unreachable(0), out_of_service] {
        timeline.put(node("b", "Unknown", taints));
        assert_eq!(
            timeline.verdicts("a", &["c"]),
            (Some(14), Some(14)),
            "a node that has failed before has no vote"
        );
    }
}

#[test]
fn nodes_that_renew_slowly_are_no_outage() {
    let mut timeline = Timeline::of(&["a", "b"]);
    for second in 1..=6 {
        timeline
            .until(second * 3 - 1, &[])
            .until(second * 3, &["a", "b"]);
    }
    timeline.until(20, &[]).until(21, &["b"]).until(22, &[]);
    assert!(!timeline.health("a").is_empty());
}

#[test]
fn a_stall_is_not_blamed_on_any_node() {
    for nodes in [&["a"][..], &["a", "b"]] {
        let mut timeline = Timeline::of(nodes);
        timeline.until(10, nodes).second = 100;
        assert!(
            timeline.health("a").is_empty(),
            "the heartbeats of {nodes:?} may be waiting to be read"
        );
        timeline.cluster.expire_unconfirmed(at(100));
        assert_eq!(timeline.verdicts("a", &nodes[1..]).0, Some(140));
    }
}

#[test]
fn the_only_node_becomes_unknown_but_keeps_its_pods() {
    assert_eq!(
        Timeline::of(&["a"]).until(10, &["a"]).verdicts("a", &[]),
        (Some(14), None)
    );
}

#[test]
fn taints_follow_the_conditions() {
    let other = json!({"key": "gpu", "effect": "NoSchedule"});
    let table = [
        (
            "Unknown",
            json!([other]),
            vec!["taints [gpu:NoSchedule unreachable:NoSchedule unreachable:NoExecute]"],
        ),
        ("Unknown", unreachable(0), vec![]),
        (
            "False",
            Value::Null,
            vec!["taints [not-ready:NoSchedule not-ready:NoExecute]"],
        ),
        ("True", unreachable(0), vec!["taints []"]),
    ];
    for (ready, taints, expected) in table {
        let mut timeline = Timeline::with_failed_node([node("failed", ready, taints.clone())]);
        if ready != "Unknown" {
            timeline.until(6, &["alive", "failed"]);
        }
        assert_eq!(timeline.health("failed"), expected, "{ready} {taints}");
    }
}

#[test]
fn a_cordoned_node_is_tainted() {
    let mut cordoned = node("n", "True", Value::Null);
    cordoned["spec"]["unschedulable"] = true.into();
    assert_eq!(
        Timeline::new([cordoned]).health("n"),
        ["taints [unschedulable:NoSchedule]"]
    );
}
