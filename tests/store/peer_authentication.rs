//! The peer port without TLS serves members only. An attacker on a member's machine who knows all
//! IDs is rejected, and learns nothing about the members.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_store::cluster::Address;
use kontiki_store::consensus::fetch::fetch;
use kontiki_store::ids::{ClusterId, MemberId};
use kontiki_store::io::checkpoint::Checkpoints;
use kontiki_store::io::network::Tcp;
use kontiki_store::metrics::SnapshotMetrics;
use kontiki_store::transport::client::{Clients, call_url};
use kontiki_store::transport::dial::Dialer;
use kontiki_store::transport::keys::Keyring;
use kontiki_store::transport::{Identity, JOINER, Kind, Lane};

use crate::support::store::StoreCluster;
use crate::support::text;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends bytes to the port, and returns its response until it closes the connection.
fn exchange(peer_url: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(peer_url.strip_prefix("http://").unwrap()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = Vec::new();
    // Fails if the member closes before reading everything.
    let _ = stream.read_to_end(&mut answer);
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn knowing_all_ids_does_not_give_access() {
    let mut cluster = StoreCluster::start(3).await;
    let listed = ClusterClient::new(cluster.channel(0))
        .member_list(pb::MemberListRequest::default())
        .await
        .unwrap();
    let listed = listed.into_inner();
    let cluster_id = ClusterId(listed.header.unwrap().cluster_id);
    let ids: Vec<MemberId> = listed
        .members
        .iter()
        .map(|member| MemberId(member.id))
        .collect();
    let at = |id: MemberId| {
        listed
            .members
            .iter()
            .find(|member| member.id == id.0)
            .unwrap()
            .peer_ur_ls
            .clone()
    };

    // HTTP requests.
    let response = text(&exchange(
        &cluster.peer_url(0),
        b"GET /members HTTP/1.0\r\n\r\n",
    ));
    assert!(response.starts_with("HTTP/1.0 403"), "{response}");
    for id in &ids {
        assert!(
            !response.contains(&id.to_string()) && !response.contains(&id.0.to_string()),
            "{response}"
        );
    }
    // The handshake of the first protocol version, which required only the IDs.
    let mut hello = [
        &b"kontikiP"[..],
        &1u16.to_le_bytes(),
        &cluster_id.0.to_le_bytes(),
    ]
    .concat();
    hello.extend([&ids[1].0.to_le_bytes()[..], &ids[0].0.to_le_bytes(), &[2]].concat());
    assert_eq!(exchange(&at(ids[0])[0], &hello), b"", "it gets no response");

    // Impersonate a member while it runs, and after it has died.
    let dir = tempfile::tempdir().unwrap();
    let checkpoints = Checkpoints::open(dir.path().to_owned()).unwrap();
    let dialer = || Dialer::new(Tcp::shared(), Arc::new(Keyring::ephemeral().unwrap()));
    for _ in 0..2 {
        let victim = (0..3)
            .find(|i| at(ids[0])[0] == cluster.peer_url(*i))
            .unwrap();
        for to in &ids[1..] {
            let clients = Clients::new(
                dialer(),
                Identity {
                    cluster: cluster_id,
                    member: ids[0],
                },
            );
            let client = clients.get(*to, &Address { peer_urls: at(*to) }, Lane::Bulk);
            let fetched = fetch(&client, &checkpoints, &SnapshotMetrics::default(), false).await;
            let refused = fetched.map(drop).unwrap_err().to_string();
            let is_refused = ["by another key", "cannot verify this member's key"]
                .iter()
                .any(|why| refused.contains(why));
            assert!(is_refused, "{refused}");
            let roster = call_url(&dialer(), JOINER, &at(*to)[0], Kind::MemberList, TIMEOUT)
                .await
                .unwrap_err()
                .to_string();
            assert!(
                roster.contains("cannot verify this member's key"),
                "{roster}"
            );
        }
        if cluster.is_running(victim) {
            cluster.kill(victim);
        }
    }
}
