//! The sweep finds a limit that is planted, and says when it has found none.
//!
//! xtask: alone

use rustix::process::Signal;

use super::relay::{delayed, throttled};
use super::run::{Running, await_keys, command, keys, run, run_on};
use crate::support::store::StoreCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_highest_rate_is_the_last_one_below_a_bottleneck() {
    let cluster = StoreCluster::start(1).await;
    // About 40 puts a second fit through.
    let narrow = throttled(&cluster.client_url(0), 45_000);

    let run = run(&format!(
        "sweep --rate=100,10,20 --max-p99=1s --value-size=1000 --duration=2s --endpoints={narrow} --vs={} \
         --threshold=sweep/highest-rate>=100 --threshold=sweep-watch:10/p99<1s",
        cluster.endpoints()
    ))
    .exited_with(3);

    run.assert_shown("Highest rate of A with a p99 of at most 1.00 s: 20/s; it misses 100/s.");
    run.assert_shown("of B with a p99 of at most 1.00 s: 100/s, the highest that was tried, so the limit was not found.");
    run.assert_printed("MISSED  sweep/highest-rate>=100: sweep/highest-rate is 20.0/s");
    run.assert_printed("kept    sweep-watch:10/p99");
    assert_eq!(run.page.matches("<circle").count(), 2 * 2 * 3);
    assert_eq!(keys(&cluster, 0), 0);

    let first = &run.json["sweep"]["steps"][0]["runs"][0];
    assert_eq!(first["writes"]["operations"], 20);
    assert_eq!(first["events"]["operations"], 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sweep_ends_by_itself_when_no_rate_is_kept() {
    let cluster = StoreCluster::start(1).await;
    let far = delayed(&cluster.client_url(0), &[500]);

    let run = run(&format!("sweep --duration=1s --endpoints={far}")).exited_with(0);

    run.assert_shown("at most 50.0 ms: none; it misses even 250/s.");
    assert!(run.json["sweep"]["steps"].as_array().unwrap().len() <= 2);
    assert_eq!(
        run.entry("/figures", "name", "sweep/highest-rate")["value"],
        0.0
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stall_of_the_benchmark_counts_as_latency_but_not_against_the_server() {
    let cluster = StoreCluster::start(1).await;
    let line = format!(
        "sweep --rate=50 --max-p99=500ms --duration=5s --endpoints={}",
        cluster.endpoints()
    );
    let running = Running::start(&mut command(&line));

    await_keys(&cluster, 0);
    running.process.signal(Signal::STOP);
    // This is the length of the stall, not a wait for something.
    tokio::time::sleep(std::time::Duration::from_millis(1500)).await;
    running.process.signal(Signal::CONT);
    let run = running.finish().exited_with(0);

    run.assert_shown("inconclusive: the benchmark's client could not keep the rate: it ran ");
    run.assert_shown("unknown; at 50/s, the benchmark itself was too slow.");
    let p99 = &run.entry("/figures", "name", "sweep-write:50/p99")["value"];
    assert!(p99.as_f64() > Some(1e6), "{p99}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_loop_that_falls_behind_reports_the_rate_that_it_has_reached() {
    let cluster = StoreCluster::start(1).await;
    let far = delayed(&cluster.client_url(0), &[100]);

    for load in ["put:1", "watch-latency:1"] {
        let run = run(&format!(
            "{load} --rate=1000 --duration=1s --endpoints={far}"
        ));

        run.assert_shown("fell behind 1,000/s");
        assert!(
            run.json["runs"][0]["per_second"].as_f64() < Some(12.0),
            "{}",
            run.text
        );
    }

    let run = run(&format!(
        "sweep --rate=100 --clients=1 --max-p99=1s --duration=1s --endpoints={far}"
    ));
    run.assert_shown("clients could not keep the rate: that may take --clients 100");
}

#[test]
fn flags_that_do_not_fit_the_loads_are_refused() {
    let cluster = StoreCluster::new(1);

    for (line, expected) in [
        (
            "put --rate=1,500",
            "only the load `sweep` takes several rates",
        ),
        ("put --max-p99=1s", "--max-p99 is for the load `sweep`"),
        ("sweep:4", "the sweep chooses its own clients"),
        (
            "sweep --rate=5 --threshold=sweep-write:6/p99<1s",
            "no such figure",
        ),
        ("write", "try `kontiki bench put`"),
        ("put --vs=/usr/bin/etcd", "pass its path to --etcd-bin"),
    ] {
        run_on(&cluster, line).assert_printed(expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_dies_fails_the_sweep() {
    let mut cluster = StoreCluster::start(1).await;
    let words = format!(
        "sweep --rate=20 --duration=5s --endpoints={}",
        cluster.endpoints()
    );
    let running = Running::start(&mut command(&words));

    await_keys(&cluster, 0);
    cluster.kill(0);
    cluster.start_member(0);

    running
        .finish()
        .exited_with(1)
        .assert_printed("the sweep had errors");
}
