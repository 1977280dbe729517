//! Elections in every mix of releases: each member takes over from each other, and is killed as the
//! leader.
//!
//! With `--nocapture`, it shows the pauses beside those before the upgrade. A vote request that
//! one release cannot read costs an election timeout, and loses no data.

use std::process::Command;
use std::time::Duration;

use super::members::{MEMBERS, move_leader, previous_program, start_previous, upgrade};
use crate::support::load::Load;
use crate::support::store::StoreCluster;

const WRITERS: usize = 6;
const WRITES_PER_STEP: u64 = 100;
/// Starting at member 0, this has each pair of a leader and its successor once.
const SUCCESSORS: [usize; 6] = [1, 2, 0, 2, 1, 0];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_transfer_and_no_killed_leader_loses_a_write() {
    let mut cluster = start_previous().await;

    for upgraded in 0..=MEMBERS {
        if let Some(member) = upgraded.checked_sub(1) {
            upgrade(&mut cluster, member).await;
        }

        move_leader(&cluster, 0).await;
        let mut transfers = Vec::new();
        for successor in SUCCESSORS {
            let load = start_load(&cluster).await;
            move_leader(&cluster, successor).await;
            transfers.push(longest_pause(load, &cluster).await);
        }

        let mut kills = Vec::new();
        for leader in 0..MEMBERS {
            move_leader(&cluster, leader).await;
            let load = start_load(&cluster).await;
            cluster.kill(leader);
            kills.push(longest_pause(load, &cluster).await);

            if leader < upgraded {
                cluster.start_member(leader);
            } else {
                cluster.start_member_by(leader, Command::new(previous_program()).arg("store"));
            }
            cluster.await_ready(leader).await;
        }

        println!("{upgraded} upgraded: transfers paused {transfers:.0?}, kills {kills:.0?}");
    }

    cluster.assert_same_hash().await;
}

async fn start_load(cluster: &StoreCluster) -> Load {
    let load = Load::start(WRITERS, cluster.channels()).await;
    load.await_progress(WRITES_PER_STEP).await;
    load
}

/// Ends the load once writes go on, and checks that each running member has them all.
async fn longest_pause(load: Load, cluster: &StoreCluster) -> Duration {
    load.await_progress(WRITES_PER_STEP).await;
    let writes = load.stop().await;

    let running = (0..MEMBERS).filter(|member| cluster.is_running(*member));
    let channels = running.map(|member| cluster.channel(member)).collect();
    writes.assert_nothing_lost(channels).await;
    writes.longest_gap()
}
