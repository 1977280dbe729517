//! What the clients of a server see when it can no longer follow the store.
//!
//! xtask: slow

use std::sync::Arc;

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_eventually::eventually;
use kube::client::ConfigExt as _;
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::signal;

const MAPS: &str = "/api/v1/namespaces/kube-node-lease/configmaps";
const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];

/// One HTTP/2 connection, as client-go keeps it behind a load balancer.
struct Connection {
    requests: SendRequest<Empty<Bytes>>,
    url: String,
    closed: JoinHandle<hyper::Result<()>>,
}

impl Connection {
    async fn open(dev: &Dev, server: &str) -> Self {
        let config = dev.client_config(Some(server)).await;
        let mut tls = config.rustls_client_config().unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec()];

        let address = config.cluster_url.authority().unwrap();
        let socket = TcpStream::connect(address.as_str()).await.unwrap();
        let name = address.host().to_owned().try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, socket);
        let stream = TokioIo::new(stream.await.unwrap());

        let handshake = http2::handshake(TokioExecutor::new(), stream);
        let (requests, connection) = handshake.await.unwrap();
        Self {
            requests,
            url: format!("https://{address}{MAPS}"),
            closed: tokio::spawn(connection),
        }
    }

    async fn get(&mut self, query: &str) -> Response<Incoming> {
        self.try_get(query).await.unwrap()
    }

    async fn try_get(&mut self, query: &str) -> hyper::Result<Response<Incoming>> {
        let request = Request::get(format!("{}?{query}", self.url));
        let request = request.body(Empty::new()).unwrap();
        self.requests.send_request(request).await
    }
}

/// Reads a watch up to the object with this name.
async fn await_event(watch: &mut Incoming, name: &str) {
    let mut seen = String::new();
    while !seen.contains(&format!("\"name\":\"{name}\"")) {
        let frame = timeout(TIMEOUT, watch.frame()).await.unwrap();
        let data = frame.expect("the watch goes on").unwrap().into_data();
        seen += std::str::from_utf8(&data.unwrap()).unwrap();
    }
}

async fn create(dev: &Dev, server: &str, name: &str) {
    let object = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
    let request = Request::post(MAPS).body(object.into_bytes()).unwrap();
    let client = dev.client(Some(server)).await;
    client.request_text(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_outlasts_an_election_and_ends_when_its_server_loses_the_quorum() {
    let mut dev = Dev::start(3, 0);
    let mut watches = Vec::new();
    for server in SERVERS {
        let mut connection = Connection::open(&dev, server).await;
        let watch = connection.get("watch=1").await.into_body();
        watches.push((server, connection, watch));
    }

    let killed = dev.kill_leader();
    watches.retain(|(server, ..)| *server != killed);
    let (other, ..) = watches.remove(0);
    let (server, mut connection, mut watch) = watches.remove(0);
    create(&dev, server, "after-the-election").await;
    await_event(&mut watch, "after-the-election").await;

    signal(dev.pid(other), Signal::STOP);
    timeout(TIMEOUT, watch.collect()).await.unwrap().unwrap();
    let stale = connection.get("resourceVersion=0").await.status();
    let refusal = connection.get("watch=1&resourceVersion=0").await;

    assert_eq!(stale, StatusCode::OK);
    assert_eq!(refusal.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(refusal.headers().contains_key(RETRY_AFTER));
    drop(refusal);

    // The cache may stall some seconds before the server finds itself cut off. A client retries.
    eventually("the server closes the connection", async || {
        drop(connection.try_get("watch=1&resourceVersion=0").await);
        connection.closed.is_finished()
    })
    .await;

    signal(dev.pid(other), Signal::CONT);
    eventually("the server serves watches again", async || {
        let mut connection = Connection::open(&dev, server).await;
        connection.get("watch=1").await.status() == StatusCode::OK
    })
    .await;
    dev.stop();
}
