//! The program gives memory back to the kernel once it has no use for it.
//!
//! xtask: slow

use std::time::Duration;

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ObjectMeta, PostParams};

use crate::support::dev::Dev;
use crate::support::memory::anonymous_bytes;
use crate::support::poll;

/// jemalloc purges a page within ten seconds.
const TIMEOUT: Duration = Duration::from_secs(40);
const BURST_BYTES_MIN: u64 = 32 << 20;
/// A server keeps about this much after a burst of any size.
const KEPT_BYTES: u64 = 10 << 20;
const BURSTS_MAX: usize = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_server_returns_the_memory_of_a_burst() {
    let dev = tokio::task::spawn_blocking(|| Dev::start(1, 0))
        .await
        .unwrap();
    let pid = dev.pid("server-1");
    let maps: Api<ConfigMap> = Api::namespaced(dev.client(None).await, "default");
    let map = ConfigMap {
        metadata: ObjectMeta {
            name: Some("many-keys".into()),
            ..Default::default()
        },
        data: Some(
            (0..60_000)
                .map(|number| (format!("k{number}"), "v".into()))
                .collect(),
        ),
        ..Default::default()
    };
    // Nothing is stored, so all that these requests allocate is free afterwards.
    let dry_run = PostParams {
        dry_run: true,
        ..Default::default()
    };

    let before = anonymous_bytes(pid);
    let held = || anonymous_bytes(pid).saturating_sub(before);

    // On a busy machine, a burst takes so long that much of its memory is purged before it ends.
    let mut burst = 0;
    for _ in 0..BURSTS_MAX {
        let creates = (0..6).map(|_| maps.create(&dry_run, &map));
        try_join_all(creates).await.unwrap();
        burst = held();
        if burst > BURST_BYTES_MIN {
            break;
        }
    }
    assert!(
        burst > BURST_BYTES_MIN,
        "a burst of {} MiB is too small to tell",
        burst >> 20
    );

    // Of the smallest bursts, a quarter and the fixed part would be more than half.
    let held_max = (burst / 4 + KEPT_BYTES).min(burst / 2);
    let returned = poll(TIMEOUT, || (held() < held_max).then_some(()));
    println!("the server holds {} of {} MiB", held() >> 20, burst >> 20);
    assert!(returned.is_some(), "the memory was not returned");
}
