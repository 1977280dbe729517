//! What a run says about the cluster.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use rustix::process::Signal;
use serde_json::Value;

use super::{Run, failover, keys, proxy, signal_leader};
use crate::program::bench_report::read_report;
use crate::support::dev::TIMEOUT;
use crate::support::store::StoreCluster;
use crate::support::{client, refusal, wait_for};

async fn run_on(members: usize, words: &[&str]) -> (StoreCluster, Run) {
    let mut cluster = StoreCluster::start(members).await;
    let endpoints = cluster.endpoints();
    let run = Run::of(failover(&mut cluster, &endpoints).args(words));
    (cluster, run)
}

/// The proxy stands in front of the first member.
async fn run_through_proxy(members: usize, words: &[&str]) -> Run {
    let mut cluster = StoreCluster::start(members).await;
    let url = proxy::start(&cluster, 0).await;
    Run::of(failover(&mut cluster, &url).args(words))
}

fn open_gaps(run: &Run) -> Vec<&str> {
    let gaps = run.list("gaps").iter();
    let open = gaps.filter(|gap| gap["is_open"] == true && gap["member"].is_null());
    let mut series: Vec<_> = open.map(|gap| gap["of"].as_str().unwrap()).collect();
    series.sort_unstable();
    series
}

/// The right edge of the last rectangle of a colour.
fn drawn_until(page: &str, colour: &str) -> f64 {
    let number = |rectangle: &str, name: &str| -> f64 {
        let (_, rest) = rectangle.split_once(&format!(" {name}=\"")).unwrap();
        rest.split('"').next().unwrap().parse().unwrap()
    };
    page.split('<')
        .filter(|tag| tag.starts_with("rect") && tag.contains(&format!("fill=\"{colour}\"")))
        .map(|rectangle| number(rectangle, "x") + number(rectangle, "width"))
        .reduce(f64::max)
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_is_measured_through_all_members_beside_other_writers() {
    let mut cluster = StoreCluster::start(3).await;
    let first = cluster.client_url(0);
    let etcdctl = client("etcdctl");
    let fault = format!(
        "{} put other value && {}",
        etcdctl.display(),
        signal_leader("STOP")
    );

    let run = Run::of(
        failover(&mut cluster, &first)
            .args(["--duration=15s", "--max-gap=1ms", "-ojson"])
            .args(["--fault", &fault, "--heal", &signal_leader("CONT")])
            .args(["--url", &format!("{first}/version")]),
    );

    run.assert_failed("in writes exceeds --max-gap");
    let is_of_limit = |why: &Value| why.to_string().contains("--max-gap");
    assert!(
        run.list("failures").iter().all(is_of_limit),
        "{}",
        run.said()
    );
    assert_eq!(
        serde_json::from_slice::<Value>(&run.output.stdout).unwrap(),
        run.results
    );
    assert_eq!(run.results["verdict"], "linearizable");
    assert_eq!(run.list("members").len(), 3);
    assert!(run.results["application_requests"].as_u64() > Some(0));
    assert!(run.figure("leader/changes")["value"].as_f64() >= Some(1.0));
    assert!(!run.has("caveats", "no fault was seen"));

    let leader = &run.results["faults"][0]["leader"];
    let is_stopped = |gap: &Value| gap["member"] == *leader && gap["length_s"].as_f64() > Some(4.0);
    assert!(run.list("gaps").iter().any(is_stopped), "{}", run.said());

    read_report(run.report.path(), "failover", "application/longest-gap");
    assert!(run.said().contains(" s  writes "));
    for drawn in [">gap of ", ">--fault<", ">--heal<", "</span> gap "] {
        assert!(run.page.contains(drawn), "{drawn}");
    }
    assert!(run.page.find("FAILED").unwrap() < run.page.find("<svg").unwrap());
    assert!(run.page.find("<svg").unwrap() < run.page.find("<dl>").unwrap());
    assert_eq!(keys(&cluster), "other");
}

// xtask: guard
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_never_recovers_fails_and_has_no_leader() {
    let kill_two = "if [ $KONTIKI_LEADER = m2 ]; then kill -9 $m2 $m0; else kill -9 $m0 $m1; fi";
    let (_cluster, run) = run_on(3, &["--duration=6s", "--fault", kill_two]).await;

    run.assert_failed("writes did not recover");
    assert_eq!(open_gaps(&run), ["events", "reads", "writes"]);
    run.assert_noted("the keys stay in the store");

    let leader_until = drawn_until(&run.page, "#17713a");
    assert!(leader_until < drawn_until(&run.page, "#f0b35b") - 100.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_named_and_its_errors_are_counted_apart() {
    let words = ["--duration=8s", "--fault", &signal_leader("KILL")];
    let (_cluster, run) = run_on(3, &words).await;

    run.assert_passed();
    let leader = run.results["faults"][0]["leader"].as_str().unwrap();
    run.assert_noted(&format!("{leader} never came back"));
    assert!(run.said().contains(&format!("  through {leader}: ")));

    let count = |subject: &str| {
        run.figure(&format!("{subject}/failed"))["value"]
            .as_f64()
            .unwrap()
    };
    let of_leader = count(&format!("member-{leader}"));
    assert!(of_leader > 0.0);
    assert_eq!(count("followers"), count("requests") - of_leader);

    let mut before = run
        .list("latency")
        .iter()
        .filter(|row| row["phase"] == "before");
    assert!(before.all(|row| row["failed"] == 0), "{}", run.said());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_not_healed_fails_the_run_and_stops_the_rounds() {
    let fault = signal_leader("KILL");
    let words = [
        "--duration=6s",
        "--repeat=2",
        "--fault",
        &fault,
        "--heal=true",
    ];
    let (_cluster, run) = run_on(3, &words).await;

    run.assert_failed("never came back");
    run.assert_failed("the next --fault did not run");
    assert_eq!(run.list("faults").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_frozen_at_the_start_is_named() {
    let mut cluster = StoreCluster::start(3).await;
    let frozen = (cluster.leader().await + 1) % 3;
    cluster.process(frozen).signal(Signal::STOP);
    let endpoints = format!(
        "{},{}",
        cluster.client_url(frozen),
        cluster.client_url((frozen + 1) % 3)
    );

    let run = Run::of(failover(&mut cluster, &endpoints).arg("--duration=1s"));

    run.assert_passed();
    run.assert_noted(&format!("m{frozen} was not measured"));
    assert_eq!(
        run.results["missing_members"][0]["name"],
        cluster.name(frozen)
    );
    assert_eq!(run.list("members").len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_fails_is_named_with_its_output() {
    let fault = "--fault=printf 'no %s\\n' route; exit 7";
    let (_cluster, run) = run_on(1, &["--duration=2s", "--repeat=2", fault, "--heal=exit 8"]).await;

    run.assert_failed("the command of --fault failed: exit status: 7");
    run.assert_failed("the command of --heal failed: exit status: 8");
    assert!(run.said().contains("no route\n"));
    assert_eq!(run.list("commands").len(), 2);
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_run_says_that_it_saw_no_fault_and_too_few_samples() {
    let (_cluster, run) = run_on(1, &["--duration=2s", "--fault=true", "--heal=true"]).await;

    run.assert_passed();
    run.assert_noted("no fault was seen");
    run.assert_noted("too few samples for a p99");
    assert!(run.results["latency"][0]["p99_s"].is_null());
    assert_eq!(run.figure("leader/changes")["value"], 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stall_of_the_benchmark_itself_is_named() {
    let fault = "--fault=kill -STOP $PPID; sleep 0.5; kill -CONT $PPID";
    let (_cluster, run) = run_on(1, &["--duration=2s", fault]).await;

    run.assert_passed();
    run.assert_noted("the benchmark itself stood still");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_series_has_its_own_gap() {
    for (fault, open) in [
        ("refuse-Range", &["reads"][..]),
        ("drop-events", &["events"]),
        ("refuse-Put", &["events", "writes"]),
    ] {
        let run = run_through_proxy(1, &["--duration=2s", &format!("--fault=touch {fault}")]).await;

        assert_eq!(open_gaps(&run), open, "{}", run.said());
        run.assert_failed(&format!("{} did not recover", open[0]));
        if fault == "drop-events" {
            run.assert_failed("there is no verdict");
            assert_eq!(run.results["verdict"], "unknown");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_takes_no_write_fails() {
    let mut cluster = StoreCluster::start(1).await;
    let url = proxy::start(&cluster, 0).await;
    std::fs::write(cluster.path().join("refuse-Put"), "").unwrap();

    Run::of(failover(&mut cluster, &url).arg("--duration=1s")).assert_failed("no write succeeded");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_writes_and_lost_and_repeated_events_are_counted() {
    for (fault, members, count) in [
        ("repeat-Put", 1, "repeated_writes"),
        ("repeat-event", 1, "repeated_events"),
        // Only another member's watcher tells a lost event from a lost write.
        ("drop-event", 2, "lost_events"),
    ] {
        let words = ["--duration=2s", &format!("--fault=touch {fault}")];
        let run = run_through_proxy(members, &words).await;

        run.assert_failed("lost or repeated");
        assert_eq!(run.results["verdict"], "violated");
        for field in [
            "lost_writes",
            "repeated_writes",
            "lost_events",
            "repeated_events",
        ] {
            assert_eq!(
                run.results[field] != 0,
                field == count,
                "{field}: {}",
                run.said()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_forgets_its_data_has_lost_writes() {
    let mut cluster = StoreCluster::start(1).await;
    let endpoints = cluster.endpoints();
    let mut command = failover(&mut cluster, &endpoints);
    let fault = "--fault=touch wipe; while [ -e wipe ]; do sleep 0.05; done";
    let running = std::thread::spawn(move || Run::of(command.args(["--duration=4s", fault])));

    let wipe = cluster.path().join("wipe");
    wait_for("the fault", TIMEOUT, || wipe.exists().then_some(()));
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    cluster.start_member(0);
    cluster.await_ready(0).await;
    std::fs::remove_file(wipe).unwrap();

    let run = running.join().unwrap();
    run.assert_failed("lost or repeated");
    assert!(run.results["lost_writes"].as_u64() > Some(0));
    assert_ne!(run.results["verdict"], "linearizable");
}

// xtask: alone
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_delay_shows_in_the_latency_of_its_member_and_its_phase() {
    let commands = ["--fault=touch delay-Put", "--heal=rm delay-Put"];
    let load = [
        "--duration=10s",
        "--repeat=2",
        "--rate=30",
        "--value-size=2000",
    ];
    let run = run_through_proxy(2, &[&commands[..], &load].concat()).await;

    run.assert_passed();
    assert!(!run.has("caveats", "no fault was seen"), "{}", run.said());
    assert_eq!(run.list("commands").len(), 4);
    assert_eq!(
        run.figure("fault/gap")["values"].as_array().unwrap().len(),
        2
    );

    let delay_s = proxy::DELAY.as_secs_f64();
    let of_members = run
        .list("latency")
        .iter()
        .filter(|row| row["member"].is_string());
    assert_eq!(of_members.clone().count(), 2 * 2 * 3);
    for row in of_members {
        let is_hit = row["member"] == "m0" && row["of"] == "writes" && row["phase"] == "during";
        assert_eq!(row["p50_s"].as_f64().unwrap() >= delay_s, is_hit, "{row}");
    }
    assert!(run.figure("writes-during/p99")["value"].as_f64() >= Some(delay_s));

    let asked = 2.0 * 2.0 * 30.0 * run.results["seconds"].as_f64().unwrap();
    let sent = run.results["requests"].as_f64().unwrap();
    let has_stalled = run.has("caveats", "stood still");
    assert!(
        sent < 1.05 * asked && (sent > 0.95 * asked || has_stalled),
        "{sent} of {asked}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_have_their_size_and_never_fill_the_quota() {
    let mut cluster = StoreCluster::start_with(1, &["--quota-backend-bytes=20000000"]).await;
    let endpoints = cluster.endpoints();

    let why = refusal(failover(&mut cluster, &endpoints).arg("--value-size=100000"));
    assert!(
        why.contains("would write 300 MB") && why.contains("quota of m0"),
        "{why}"
    );

    // Another client takes the room.
    let etcdctl = client("etcdctl");
    let fault = format!(
        "--fault=e={}; $e get --prefix bench/ --limit 1 --print-value-only >value; \
         for i in $(seq 12); do head -c 750000 /dev/urandom | base64 | $e put other; done",
        etcdctl.display()
    );
    let words = [
        "--duration=20s",
        "--value-size=1000",
        &fault,
        "--heal=touch healed",
    ];
    let run = Run::of(failover(&mut cluster, &endpoints).args(words));

    run.assert_failed("half of what its quota had left");
    assert!(cluster.path().join("healed").exists());
    let value = std::fs::read_to_string(cluster.path().join("value")).unwrap();
    assert_eq!(value.trim_end_matches('\n').len(), 1000);
}

/// Starts an application that fails while the file `down` exists, and returns its URL.
fn application(cluster: &StoreCluster) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let host = format!("web.localhost:{}", listener.local_addr().unwrap().port());
    let url = format!("http://{host}/");
    let down = cluster.path().join("down");

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let is_served = head.contains(&format!("host: {host}")) && !down.exists();
            let status = if is_served { 200 } else { 503 };
            let _ = write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_below_localhost_has_a_gap_and_must_recover() {
    let mut cluster = StoreCluster::start(1).await;
    let endpoints = cluster.endpoints();
    let words = [
        "--duration=3s",
        "--fault=touch down",
        "--url",
        &application(&cluster),
    ];

    let healed = Run::of(
        failover(&mut cluster, &endpoints)
            .args(words)
            .arg("--heal=rm down"),
    );
    healed.assert_passed();
    assert!(healed.figure("application/longest-gap")["value"].as_f64() > Some(0.0));

    let left = Run::of(failover(&mut cluster, &endpoints).args(words));
    left.assert_failed("the application did not recover");
    assert_eq!(open_gaps(&left), ["the application"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_lookup_is_named() {
    let mut cluster = StoreCluster::start(1).await;
    let endpoints = cluster.endpoints();
    // No query can hold so long a label, so no resolver is asked.
    let name = format!("{}.invalid", "x".repeat(64));

    let why = refusal(failover(&mut cluster, &endpoints).arg(format!("--url=http://{name}/")));

    assert!(why.contains(&format!("cannot look up {name}")), "{why}");
}
