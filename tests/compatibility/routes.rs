//! Snapshots of every route, so that a removal shows in review. `docs/reference/cli.md` does the
//! same for commands and flags.
//!
//! xtask: user-namespaces

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use crate::support::dev::Dev;
use crate::support::store::StoreCluster;

/// Asks for all routes of `server` in `routes.txt`, and for one that it does not have.
async fn assert_served(server: &str, is_served: impl AsyncFn(&str, &str) -> bool) {
    let routes = include_str!("routes.txt")
        .lines()
        .filter_map(|line| line.strip_prefix(server)?.trim().split_once(' '));
    let routes = Vec::from_iter(routes);
    let (method, last) = routes.last().unwrap();
    assert!(
        !is_served(method, &format!("{last}/no/such/route")).await,
        "{server} seems to have any route"
    );
    for (method, path) in routes {
        assert!(
            is_served(method, path).await,
            "{server} no longer serves {method} {path}"
        );
    }
}

fn has_page(url: &str, method: &str, path: &str) -> bool {
    let mut stream = TcpStream::connect(url.strip_prefix("http://").unwrap()).unwrap();
    stream
        .write_all(format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())
        .unwrap();
    BufReader::new(stream)
        .lines()
        .next()
        .unwrap()
        .unwrap()
        .split(' ')
        .nth(1)
        .unwrap()
        != "404"
}

#[tokio::test]
async fn the_store_serves_all_its_routes() {
    let cluster = StoreCluster::start(1).await;

    assert_served("store", async |method, path| {
        has_page(&cluster.client_url(0), method, path)
    })
    .await;
    assert_served("peer", async |method, path| {
        has_page(&cluster.peer_url(0), method, path)
    })
    .await;
    assert_served("grpc", async |_, path| {
        let mut grpc = tonic::client::Grpc::new(cluster.channel(0));
        grpc.ready().await.unwrap();
        // Without a message, the call has no effect.
        let request = tonic::Request::new(futures::stream::empty::<()>());
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let answer = grpc.streaming(request, path.parse().unwrap(), codec).await;
        !answer.is_err_and(|status| status.code() == tonic::Code::Unimplemented)
    })
    .await;
}

#[tokio::test]
async fn the_api_server_and_the_agent_serve_all_their_routes() {
    let dev = Dev::start(1, 1);
    let client = dev.client(None).await;
    let ask = async |method: &str, path: &str| {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .body(kube::client::Body::empty());
        let (head, body) = client.send(request.unwrap()).await.unwrap().into_parts();
        (head.status, body.collect_bytes().await.unwrap())
    };
    assert_served("api", async |method, path| ask(method, path).await.0 != 404).await;
    assert_served("agent", async |method, path| {
        let (status, body) = ask(method, &format!("/api/v1/nodes/node-1/proxy{path}")).await;
        assert!(!status.is_server_error(), "{path}: {body:?}");
        // A route says which pod it has not found.
        status != 404 || !body.is_empty()
    })
    .await;

    let get =
        async |path: &str| serde_json::from_slice::<Value>(&ask("GET", path).await.1).unwrap();
    let words = |list: &Value| {
        Vec::from_iter(
            list.as_array()
                .unwrap()
                .iter()
                .map(|word| word.as_str().unwrap().to_owned()),
        )
    };
    let mut resources = Vec::new();
    for path in words(&get("/").await["paths"])
        .into_iter()
        .filter(|path| path.starts_with("/api"))
    {
        for resource in get(&path).await["resources"]
            .as_array()
            .into_iter()
            .flatten()
        {
            let mut verbs = words(&resource["verbs"]);
            verbs.sort();
            resources.push(format!(
                "{path}/{} {}\n",
                resource["name"].as_str().unwrap(),
                verbs.join(" ")
            ));
        }
    }
    resources.sort();
    let snapshot = std::path::absolute("tests/compatibility/resources.txt").unwrap();
    expect_test::expect_file![snapshot].assert_eq(&resources.concat());
}
