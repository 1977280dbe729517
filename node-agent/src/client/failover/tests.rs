//! Failover between servers on loopback.

use kontiki_eventually::free_port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

fn config(port: u16) -> kube::Config {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    kube::Config::new(format!("http://127.0.0.1:{port}").parse().unwrap())
}

/// Sends `response` to the first request on each connection.
async fn server(response: &'static str) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut head = [0; 4096];
            let _ = socket.read(&mut head).await;
            let _ = socket.write_all(response.as_bytes()).await;
        }
    });
    port
}

fn client(servers: Vec<kube::Config>) -> Result<kube::Client, kube::Error> {
    super::client(
        watch::channel(access(servers)).1,
        no_cluster(),
        watch::Sender::default(),
    )
}

fn no_cluster() -> KnownCluster {
    KnownCluster::open(tempfile::tempdir().unwrap().path()).unwrap()
}

fn access(servers: Vec<kube::Config>) -> ClusterAccess {
    ClusterAccess {
        servers,
        certificate: Vec::new(),
        key: Vec::new(),
        client_authority: Vec::new(),
    }
}

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";
const UNAVAILABLE: &str =
    "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno";

async fn send(client: &kube::Client, method: Method) -> Result<StatusCode, kube::Error> {
    let request = Request::builder()
        .method(method)
        .uri("/x")
        .body(Body::from(b"body".to_vec()))
        .unwrap();
    client.send(request).await.map(|response| response.status())
}

#[tokio::test]
async fn a_write_fails_over_if_the_connection_is_refused() {
    let client = client(vec![config(free_port()), config(server(OK).await)]).unwrap();
    assert_eq!(send(&client, Method::POST).await.unwrap(), StatusCode::OK);
    assert_eq!(send(&client, Method::POST).await.unwrap(), StatusCode::OK);
}

#[tokio::test]
async fn reads_are_retried_and_writes_are_not() {
    let servers = || async { vec![config(server(UNAVAILABLE).await), config(server(OK).await)] };
    let reading = client(servers().await).unwrap();
    assert_eq!(send(&reading, Method::GET).await.unwrap(), StatusCode::OK);

    let writing = client(servers().await).unwrap();
    assert_eq!(
        send(&writing, Method::POST).await.unwrap(),
        StatusCode::SERVICE_UNAVAILABLE
    );
    assert_eq!(
        send(&writing, Method::POST).await.unwrap(),
        StatusCode::OK,
        "the next request goes to the next server"
    );
}

#[tokio::test]
async fn new_servers_are_used_for_the_next_request() {
    let (sender, receiver) = watch::channel(access(vec![config(free_port())]));
    let client = super::client(receiver, no_cluster(), watch::Sender::default()).unwrap();
    let error = send(&client, Method::GET).await.unwrap_err().to_string();
    assert!(error.contains("Connection refused"), "{error}");

    sender.send_replace(access(vec![config(free_port()), config(server(OK).await)]));
    assert_eq!(send(&client, Method::GET).await.unwrap(), StatusCode::OK);
}

/// Answers writes with `code`, and reads with a body that never ends.
async fn watched_server(code: StatusCode) -> kube::Config {
    let endless = async || {
        axum::body::Body::from_stream(futures::stream::pending::<std::io::Result<Bytes>>())
    };
    let routes = axum::routing::get(endless).post(async move || code);

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/x", routes)).into_future());
    config(port)
}

async fn open_watch(client: &kube::Client) -> Body {
    let request = Request::get("/x?watch=true").body(Body::empty()).unwrap();
    client.send(request).await.unwrap().into_body()
}

fn is_open(watch: &mut Body) -> bool {
    watch.frame().now_or_never().is_none()
}

#[tokio::test]
async fn watches_end_when_requests_return_to_the_first_server() {
    let first = watched_server(StatusCode::OK).await;
    let second = watched_server(StatusCode::OK).await;
    let (sender, receiver) = watch::channel(access(vec![second.clone()]));
    let client = super::client(receiver, no_cluster(), watch::Sender::default()).unwrap();
    let mut watch = open_watch(&client).await;

    sender.send_replace(access(vec![second.clone(), first.clone()]));
    send(&client, Method::POST).await.unwrap();
    assert!(is_open(&mut watch), "the requests have stayed");

    sender.send_replace(access(vec![first, second]));
    send(&client, Method::POST).await.unwrap();
    assert!(!is_open(&mut watch));
}

#[tokio::test]
async fn a_silent_watch_ends_only_if_bookmarks_were_promised() {
    let without = client(vec![watched_server(StatusCode::OK).await]).unwrap();
    let mut unpromised = open_watch(&without).await;
    assert!(is_open(&mut unpromised));

    let response = Response::builder().header(kontiki_rules::BOOKMARK_HEADER, 1);
    let response = response.body(open_watch(&without).await).unwrap();
    let promised = until(Some(CancellationToken::new()), response).collect();

    tokio::time::timeout(Duration::from_secs(60), promised)
        .await
        .unwrap()
        .unwrap();
    assert!(is_open(&mut unpromised));
}

#[tokio::test]
async fn watches_leave_an_unavailable_server_once_another_serves() {
    let unavailable = watched_server(StatusCode::SERVICE_UNAVAILABLE).await;
    let client = client(vec![unavailable, watched_server(StatusCode::OK).await]).unwrap();
    let mut watch = open_watch(&client).await;

    send(&client, Method::POST).await.unwrap();
    assert!(is_open(&mut watch), "no other server has answered yet");

    send(&client, Method::POST).await.unwrap();
    assert!(!is_open(&mut watch));
}

#[tokio::test]
async fn the_last_error_is_returned_if_all_servers_fail() {
    let last = free_port();
    let client = client(vec![config(free_port()), config(last)]).unwrap();
    let error = send(&client, Method::GET).await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("127.0.0.1:{last}: Connection refused")),
        "{error}"
    );
}

#[tokio::test]
async fn only_a_401_that_names_a_revocation_locks_the_node_out() {
    for (reason, is_node_deleted) in [
        ("Unauthorized", None),
        ("Revoked", Some(false)),
        ("NodeDeleted", Some(true)),
    ] {
        let status = format!(r#"{{"reason": "{reason}", "message": "why"}}"#);
        let response = format!(
            "HTTP/1.1 401 Unauthorized\r\ncontent-length: {}\r\n\r\n{status}",
            status.len()
        );
        let (servers, lock_out) = (
            vec![config(server(response.leak()).await)],
            watch::Sender::default(),
        );
        let client = super::client(
            watch::channel(access(servers)).1,
            no_cluster(),
            lock_out.clone(),
        )
        .unwrap();
        assert_eq!(
            send(&client, Method::GET).await.unwrap(),
            StatusCode::UNAUTHORIZED
        );
        assert_eq!(
            lock_out
                .borrow()
                .as_ref()
                .map(|lock_out| lock_out.is_node_deleted),
            is_node_deleted
        );
    }
}

#[tokio::test]
async fn a_read_that_waits_for_a_silent_server_follows_the_other_requests() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = silent.local_addr().unwrap().port();
    let client = client(vec![config(port), config(server(OK).await)]).unwrap();

    // Its own timeout cannot save it.
    let read = Request::get("/x?watch=true").extension(FailOverAfter(Duration::MAX));
    let reader = client.clone();
    let read = tokio::spawn(async move { reader.send(read.body(Body::empty()).unwrap()).await });
    let _unanswered = silent.accept().await.unwrap();

    let renewal = Request::post("/x").extension(FailOverAfter(Duration::from_millis(1)));
    let renewed = client.send(renewal.body(Body::empty()).unwrap()).await;
    let error = renewed.unwrap_err().to_string();
    assert!(error.contains("no response within 1ms"), "{error}");

    let response = tokio::time::timeout(Duration::from_secs(60), read).await;
    assert_eq!(response.unwrap().unwrap().unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn failover_skips_an_address_that_drops_packets() {
    // Linux drops SYNs once the backlog is full.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let stale = socket.listen(0).unwrap();
    let address = stale.local_addr().unwrap();
    let _backlog = TcpStream::connect(address).await.unwrap();

    let ports = [free_port(), address.port(), server(OK).await];
    let client = client(ports.map(config).into()).unwrap();

    // A write that waited for that address would time out, and could not be retried.
    let timeout = API_CONNECT_TIMEOUT - Duration::from_millis(100);
    let renewal = Request::post("/x").extension(FailOverAfter(timeout));
    let response = client.send(renewal.body(Body::empty()).unwrap()).await;
    assert_eq!(response.unwrap().status(), StatusCode::OK);
}
