//! Three members of the store that start with the previous release, and are upgraded one by one.

use std::path::PathBuf;
use std::process::Command;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_eventually::eventually;

use crate::support::KONTIKI;
use crate::support::dev::TIMEOUT;
use crate::support::store::StoreCluster;

pub(super) const MEMBERS: usize = 3;

pub(super) fn previous_program() -> PathBuf {
    std::env::var_os("KONTIKI_PREVIOUS").map_or(KONTIKI.into(), PathBuf::from)
}

pub(super) async fn start_previous() -> StoreCluster {
    let mut cluster = StoreCluster::new(MEMBERS);
    for member in 0..MEMBERS {
        cluster.start_member_by(member, Command::new(previous_program()).arg("store"));
    }
    for member in 0..MEMBERS {
        cluster.await_ready(member).await;
    }
    cluster
}

pub(super) async fn upgrade(cluster: &mut StoreCluster, member: usize) {
    cluster.process(member).terminate(TIMEOUT);
    cluster.forget(member);
    cluster.start_member(member);
    cluster.await_ready(member).await;
}

pub(super) async fn move_leader(cluster: &StoreCluster, to: usize) {
    let mut successor = MaintenanceClient::new(cluster.channel(to));
    let status = successor.status(pb::StatusRequest {}).await.unwrap();
    let target_id = status.into_inner().header.unwrap().member_id;

    let moved = async || {
        let leader = cluster.leader().await;
        if leader == to {
            return true;
        }

        // A member that has just started may not have caught up yet.
        let mut leader = MaintenanceClient::new(cluster.channel(leader));
        let _ = leader
            .move_leader(pb::MoveLeaderRequest { target_id })
            .await;
        false
    };
    eventually("the leader has moved", moved).await;
}
