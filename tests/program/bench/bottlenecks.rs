//! The overview names a bottleneck that is planted, and admits one that it cannot see.
//!
//! xtask: alone

use std::process::Command;

use super::relay::delayed;
use super::run::{Run, run};
use crate::support::store::{StoreCluster, kontiki_store};
use crate::support::succeed;

/// Every `fdatasync` sleeps. With `SPIN`, it is free instead, and every response takes CPU time.
const SLOW_CALLS: &str = r#"
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#ifdef SPIN
static long cpu_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}
static void spin(void) {
    for (long end = cpu_ms() + 2; cpu_ms() < end;);
}
ssize_t writev(int file, const void *parts, int count) {
    spin();
    return syscall(SYS_writev, file, parts, count);
}
ssize_t send(int file, const void *bytes, size_t size, int flags) {
    spin();
    return syscall(SYS_sendto, file, bytes, size, flags, 0, 0);
}
int fdatasync(int file) { return 0; }
#else
int fdatasync(int file) {
    usleep(50000);
    return syscall(SYS_fdatasync, file);
}
#endif
"#;

fn overview(url: &str) -> Run {
    run(&format!(
        "overview --runs=1 --duration=1s --endpoints={url}"
    ))
    .exited_with(0)
}

/// Runs the overview on a member whose calls of the C library are slowed.
async fn overview_with_slow_calls(definition: &str) -> Run {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("slow.c"), SLOW_CALLS).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-oslow.so", "slow.c", definition]);
    succeed(compiler.current_dir(&dir));

    let mut store = kontiki_store();
    let cluster = StoreCluster::single(store.env("LD_PRELOAD", dir.path().join("slow.so")));
    cluster.await_ready(0).await;
    overview(&cluster.endpoints())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_is_named() {
    let run = overview_with_slow_calls("-DSLEEP").await;

    run.assert_shown("Likely bottleneck of latency: the disk's sync.");
    assert_eq!(run.json["bottleneck"]["latency"], "sync");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_computes_is_named() {
    let run = overview_with_slow_calls("-DSPIN").await;

    let bottleneck = &run.json["bottleneck"];
    assert!(
        bottleneck["cpu_us"].as_f64() > Some(1000.0),
        "{bottleneck:#}"
    );

    // On a busy machine, the member mostly waits for a core, and no metric shows that.
    if run.text.contains("busy before the run") && run.text.contains(": unknown.") {
        return;
    }
    run.assert_shown("Likely bottleneck of latency: CPU.");
    run.assert_shown("Likely bottleneck of throughput: CPU.");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_that_no_metric_shows_is_left_unexplained() {
    let cluster = StoreCluster::start(1).await;

    let run = overview(&delayed(&cluster.client_url(0), &[200]));

    run.assert_shown("Likely bottleneck of latency: unknown.");
    run.assert_shown("ms that the benchmark cannot explain.");
    assert_eq!(run.json["bottleneck"]["latency"], "unknown");
}
