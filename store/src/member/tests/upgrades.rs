//! Members of different releases in one cluster.

use std::time::Duration;

use kontiki_data_dir::format::{INITIAL, NEWEST};

use super::{Cluster, put, until, within};
use crate::ids::MemberId;
use crate::member::{Member, MemberConfig};
use crate::transport::{Lane, PeerError};

const FUTURE: u16 = NEWEST + 1;
const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

async fn upgrade(cluster: &mut Cluster, id: MemberId) {
    cluster.stop_member(id).await;
    let mut config = MemberConfig {
        format_max: FUTURE,
        ..cluster.config(id)
    };
    config.maintenance.version_check_time = Duration::from_millis(10);
    cluster
        .members
        .insert(id, Member::start(config).await.unwrap());
    cluster.members[&id].request_format(FUTURE);
    until(async || {
        cluster.members[&id]
            .propose(put("upgraded", &id.to_string()))
            .await
            .is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_new_format_waits_for_the_last_member_and_then_shuts_old_releases_out() {
    let mut cluster = Cluster::start(3).await;
    let [first, second, last] = MEMBERS;
    upgrade(&mut cluster, first).await;
    upgrade(&mut cluster, second).await;
    assert!(
        cluster
            .members
            .values()
            .all(|member| member.format() < FUTURE)
    );

    // A rollback.
    cluster.stop_member(second).await;
    cluster.start_member(second).await;
    upgrade(&mut cluster, second).await;

    upgrade(&mut cluster, last).await;
    until(async || {
        cluster
            .members
            .values()
            .all(|member| member.format() == FUTURE)
    })
    .await;

    cluster.stop_member(last).await;
    let Err(refused) = Member::start(cluster.config(last)).await else {
        panic!("an old release opens new data")
    };
    assert!(
        refused
            .to_string()
            .contains(&format!("has data format {FUTURE}")),
        "{refused}"
    );

    // As if it had been rolled back just before it recorded the format.
    kontiki_data_dir::format::set(&cluster.config(last).data_dir, INITIAL).unwrap();
    cluster.start_member(last).await;
    for (from, to, remedy) in [
        (last, first, "upgrade this member"),
        (first, last, "upgrade the peer"),
    ] {
        let client = cluster.members[&from]
            .parts
            .replica
            .client(to, Lane::Control)
            .unwrap();
        let is_refused =
            |result| matches!(result, Err(PeerError::NotSent(reason)) if reason.ends_with(remedy));
        until(async || is_refused(within(client.versions()).await)).await;
    }
}
