//! Leases in every mix of releases: old and new members renew them for each other, whichever leads.

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_eventually::eventually;
use tonic::transport::Channel;

use super::members::{MEMBERS, move_leader, start_previous, upgrade};

/// There are more leases than a follower has in flight to a leader that takes one lease per call.
const LEASES: i64 = 300;
const TTL_S: i64 = 600;
const SHORT_LEASE: i64 = LEASES + 1;
const SHORT_TTL_S: i64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_is_lost_and_none_outlives_its_ttl() {
    let mut cluster = start_previous().await;

    let channel = cluster.channel(0);
    let grants = (1..=LEASES).map(|lease| grant_with_key(channel.clone(), lease, TTL_S));
    futures::future::join_all(grants).await;

    for upgraded in 0..MEMBERS {
        upgrade(&mut cluster, upgraded).await;

        // The last member runs the old release until the last step.
        for leader in [upgraded, MEMBERS - 1] {
            move_leader(&cluster, leader).await;
            grant_with_key(cluster.channel(0), SHORT_LEASE, SHORT_TTL_S).await;
            await_keys(cluster.channel(0), LEASES).await;

            for member in 0..MEMBERS {
                assert_renews_all(cluster.channel(member)).await;
            }
        }
    }

    cluster.assert_same_hash().await;
}

async fn grant_with_key(channel: Channel, id: i64, ttl: i64) {
    let grant = pb::LeaseGrantRequest { id, ttl };
    let mut leases = LeaseClient::new(channel.clone());
    leases.lease_grant(grant).await.unwrap();

    let put = pb::PutRequest {
        key: format!("leased/{id}").into(),
        lease: id,
        ..Default::default()
    };
    match KvClient::new(channel).put(put).await {
        Ok(_) => {}
        // On a busy machine, the short lease may have run out already.
        Err(status) if id == SHORT_LEASE && status.code() == tonic::Code::NotFound => {}
        Err(status) => panic!("lease {id}: {status}"),
    }
}

async fn await_keys(channel: Channel, expected: i64) {
    let is_reached = async || {
        let request = pb::RangeRequest {
            key: "leased/".into(),
            range_end: "leased0".into(),
            count_only: true,
            ..Default::default()
        };
        let answer = KvClient::new(channel.clone()).range(request).await;
        answer.is_ok_and(|answer| answer.into_inner().count == expected)
    };
    eventually("the short lease has expired, and no other", is_reached).await;
}

/// Renews all leases on one stream, with the expired lease among them.
async fn assert_renews_all(channel: Channel) {
    let mut expected: Vec<(i64, i64)> = (1..=LEASES).map(|id| (id, TTL_S)).collect();
    expected.insert(expected.len() / 2, (SHORT_LEASE, 0));
    let requests: Vec<_> = expected
        .iter()
        .map(|(id, _)| pb::LeaseKeepAliveRequest { id: *id })
        .collect();

    let mut client = LeaseClient::new(channel);
    let call = client.lease_keep_alive(tokio_stream::iter(requests)).await;
    let mut stream = call.unwrap().into_inner();
    let mut answers = Vec::new();
    while let Some(answer) = stream.message().await.unwrap() {
        answers.push((answer.id, answer.ttl));
    }

    assert_eq!(answers, expected);
}
