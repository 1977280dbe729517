//! What `kontiki bench` makes of the faults of `kontiki dev`.

use super::*;
use crate::support::store::StoreCluster;

#[test]
fn a_delay_of_the_leader_or_of_both_followers_is_not_called_cpu() {
    let desk = Desk::new();
    desk.start("--servers=3 --agents=1");

    for role in ["leader", "follower"] {
        let status = desk.kontiki("status");
        let rows = status
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>());
        let far: Vec<_> = rows.filter(|row| row.get(3) == Some(&role)).collect();
        assert!(!far.is_empty(), "{status}");
        for row in far {
            desk.kontiki(&format!("dev delay {} 25ms", row[0]));
        }

        let printed = desk.kontiki("bench --runs=1 --duration=1s --output=json");
        let results: Value = serde_json::from_str(&printed).unwrap();
        let bottleneck = &results["bottleneck"];
        let cause = bottleneck["latency"].as_str().unwrap();
        assert!(["round-trip", "unknown"].contains(&cause), "{bottleneck:#}");
        assert!(
            bottleneck["round_trip_us"].as_f64() > Some(40_000.0),
            "{bottleneck:#}"
        );
        desk.kontiki("dev heal");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comparison_says_that_only_one_server_has_tls() {
    let desk = Desk::new();
    desk.start("--servers=1 --agents=0");
    let plain = StoreCluster::start(1).await;

    let printed = desk.kontiki(&format!(
        "bench put:1 --pairs=1 --duration=100ms --warm-up=0s --vs={}",
        plain.endpoints()
    ));

    assert!(
        printed.contains("A has 1 member with TLS, and B has 1 member without TLS"),
        "{printed}"
    );
}
