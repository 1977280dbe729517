//! Durability with real processes: one, two or all members at a time are killed with SIGKILL under
//! load. Afterwards every acknowledged write must be on every member, at its acknowledged revision.

use crate::support::load::Load;
use crate::support::store::StoreCluster;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const WRITERS: usize = 8;
const ROUNDS: usize = 14;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost() {
    let seed: u64 = std::env::var("KONTIKI_SEED")
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or_else(rand::random);
    println!("KONTIKI_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = StoreCluster::start(3).await;
    let load = Load::start(WRITERS, cluster.channels()).await;
    for round in 0..ROUNDS {
        load.await_progress(random.random_range(50..400)).await;
        // One, two or all members in turn, chosen at random.
        let victims = round % 3 + 1;
        let first = random.random_range(0..cluster.len());
        for k in 0..victims {
            let victim = (first + k) % cluster.len();
            // The other two would hide a member that cannot recover from the kill before.
            assert!(
                cluster.process(victim).is_running(),
                "member {victim} has exited by itself"
            );
            cluster.kill(victim);
        }
        for k in 0..victims {
            cluster.start_member((first + k) % cluster.len());
        }
    }
    load.await_progress(100).await;
    let writes = load.stop().await;
    writes.assert_nothing_lost(cluster.channels()).await;
    cluster.assert_same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_key_would_be_noticed() {
    let cluster = StoreCluster::start(1).await;
    let load = Load::start(1, cluster.channels()).await;
    load.await_progress(3).await;
    let writes = load.stop().await;

    cluster.etcdctl(&[0]).check(&["del", "load-1/00001"], "1\n");
    let history = writes.read_back(cluster.channels()).await;
    let violation = kontiki_history::check(&history).unwrap_err();
    assert_eq!(violation.guarantee, kontiki_history::Guarantee::Durability);
}
