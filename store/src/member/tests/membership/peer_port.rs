//! What the peer port tells HTTP clients about the members.

use kontiki_eventually::wait_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Cluster, new_url, run, within};
use crate::ids::MemberId;

/// Sends an HTTP request to the peer port of `member`; returns the response.
async fn http_to_peer_port(cluster: &Cluster, member: MemberId, request: &str) -> String {
    let address = cluster.config(member).peer_listen[0].to_string();
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    match within(stream.read_to_string(&mut answer)).await {
        // The server closes the connection without reading the whole request.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
        read => assert!(read.is_ok(), "{read:?}"),
    }
    answer
}

#[test]
fn the_peer_port_reveals_no_ids_to_http_clients() {
    run(async {
        let mut cluster = Cluster::lax(1).await;
        let (member, url) = (MemberId(1), new_url());
        cluster.await_names(1).await;
        wait_until("the cluster version is decided", || {
            cluster.any().cluster_version().is_some()
        })
        .await;
        let learner = cluster.add(&url, true).await;
        let answer = http_to_peer_port(
            &cluster,
            member,
            "GET /members HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n",
        )
        .await;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert_eq!(body, "the member list requires mutual TLS\n");
        assert!(
            head.starts_with("HTTP/1.1 403 Forbidden\r\n") && !head.contains("cluster-id"),
            "{head}"
        );

        // With a certificate, clients get etcd's format.
        let (peer, client) = (
            &cluster.peers[&member].peer_urls[0],
            &cluster.config(member).client_urls[0],
        );
        let first =
            format!(r#"{{"id":1,"peerURLs":["{peer}"],"name":"m1","clientURLs":["{client}"]}}"#);
        let second = format!(
            r#"{{"id":{learner},"peerURLs":["{url}"],"isLearner":true}}"#,
            learner = learner.0
        );
        let page = cluster.any().parts.pages.page("/members").unwrap();
        assert_eq!(page.body(), &format!("[{first},{second}]\n"));
        assert_eq!(
            (
                &page.headers()["x-etcd-cluster-id"],
                &page.headers()["content-type"]
            ),
            (&"c".parse().unwrap(), &"application/json".parse().unwrap())
        );

        // This request is shorter than a handshake.
        let answer = http_to_peer_port(&cluster, member, "GET /version HTTP/1.0\r\n\r\n").await;
        assert!(
            answer.ends_with(&crate::version::version_json(
                cluster.any().cluster_version()
            )),
            "{answer}"
        );

        let answer = http_to_peer_port(&cluster, member, "GET /raft HTTP/1.0\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.0 404 Not Found\r\n"), "{answer}");
        assert_eq!(
            http_to_peer_port(&cluster, member, "POST /members HTTP/1.0\r\n\r\n").await,
            ""
        );
        cluster.stop_all().await;
    });
}
