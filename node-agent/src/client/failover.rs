//! A Kubernetes client that fails over between API servers.
//!
//! All requests go to the current server until it is unreachable, times out or is unavailable; then
//! the next one becomes current. A request that the server may have processed is retried only if it
//! is a read. For a write the caller gets the error and decides whether a retry is safe. New
//! servers and credentials apply from the next request.
//!
//! A server that has lost power closes no connections, and only a request notices that. So watches
//! stay with the requests: they end, and thus resume on the current server, when a request times out
//! or another server has taken over. A watch also ends when the bookmarks that its server has
//! promised stay away, as after a firewall has forgotten its connection.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper_util::client::legacy;
use kontiki_encodings::metrics::standard;
use kontiki_http_client::{BoxError, causes};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::access::ClusterAccess;
use super::known_cluster::KnownCluster;
use super::outage::Outage;
use crate::limits::{API_CONNECT_TIMEOUT, API_RESPONSE_TIMEOUT, BOOKMARKS_MISSED_MAX};

/// A request extension that shortens the timeout, provided that there is another server to try.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailOverAfter(pub Duration);

/// A server has said that the node's certificate is revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockOut {
    pub is_node_deleted: bool,
    pub why: String,
}

impl LockOut {
    /// From the body of a 401.
    fn read(body: &[u8]) -> Option<Self> {
        let status: serde_json::Value = serde_json::from_slice(body).ok()?;
        let is_node_deleted = status["reason"] == kontiki_rules::NODE_DELETED;
        let why = kontiki_rules::text::escaped(status["message"].as_str()?).into_owned();
        (is_node_deleted || status["reason"] == kontiki_rules::REVOKED).then_some(Self {
            is_node_deleted,
            why,
        })
    }
}

type ResponseBody = UnsyncBoxBody<Bytes, kube::Error>;

#[derive(Clone)]
struct Failover {
    state: Arc<Mutex<State>>,
    lock_out: watch::Sender<Option<LockOut>>,
}

struct Server {
    /// Host and port.
    name: String,
    client: kube::Client,
}

struct State {
    access: watch::Receiver<ClusterAccess>,
    servers: Arc<[Server]>,
    current: usize,
    watches: Watches,
    outage: Outage,
    cluster: KnownCluster,
}

/// The open watches, by the name of their server. Dropping an entry ends them.
#[derive(Default)]
struct Watches(BTreeMap<String, (CancellationToken, DropGuard)>);

impl Watches {
    /// The token that ends a watch on `server`.
    fn open(&mut self, server: &Server) -> CancellationToken {
        let (end, _) = self.0.entry(server.name.clone()).or_insert_with(|| {
            let end = CancellationToken::new();
            (end.clone(), end.drop_guard())
        });
        end.clone()
    }

    fn end_all(&mut self) {
        self.0.clear();
    }

    fn end_all_but(&mut self, server: &Server) {
        self.0.retain(|name, _| *name == server.name);
    }
}

/// Creates a client for the servers of `access`. It reports to `lock_out`.
///
/// # Panics
/// If there are none.
pub(crate) fn client(
    mut access: watch::Receiver<ClusterAccess>,
    cluster: KnownCluster,
    lock_out: watch::Sender<Option<LockOut>>,
) -> Result<kube::Client, kube::Error> {
    let servers = clients(&access.borrow_and_update())?;
    let (watches, outage) = Default::default();
    let state = Arc::new(Mutex::new(State {
        access,
        servers,
        current: 0,
        watches,
        outage,
        cluster,
    }));
    Ok(kube::Client::new(Failover { state, lock_out }, "default"))
}

fn clients(access: &ClusterAccess) -> Result<Arc<[Server]>, kube::Error> {
    assert!(
        !access.servers.is_empty(),
        "invariant: there is at least one API server"
    );
    let single = |mut config: kube::Config| {
        config.connect_timeout = Some(API_CONNECT_TIMEOUT);
        // Failover replaces retries on the same server.
        config.default_retry = false;
        let name = config
            .cluster_url
            .authority()
            .map(ToString::to_string)
            .unwrap_or_default();
        kube::Client::try_from(config).map(|client| Server { name, client })
    };
    access.servers.iter().cloned().map(single).collect()
}

impl tower::Service<Request<Body>> for Failover {
    type Response = Response<ResponseBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let body = body.collect_bytes().await?;
            this.send(parts, body).await
        })
    }
}

impl Failover {
    async fn send(&self, parts: Parts, body: Bytes) -> Result<Response<ResponseBody>, BoxError> {
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        let mut last = None;
        let servers = self.servers();
        let is_watch = parts
            .uri
            .query()
            .is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        let shortened = parts
            .extensions
            .get::<FailOverAfter>()
            .filter(|_| servers.len() > 1);
        let timeout = shortened.map_or(API_RESPONSE_TIMEOUT, |after| after.0);
        for _ in 0..servers.len() {
            let at = self.state.lock().current % servers.len();
            let (server, sent_at) = (&servers[at], Instant::now());
            let end = is_watch.then(|| self.state.lock().watches.open(server));
            let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
            let answer = tokio::time::timeout(timeout, self.exchange(server, request)).await;
            let code = answer
                .as_ref()
                .ok()
                .and_then(|answer| Some(answer.as_ref().ok()?.status()));
            let duration_s = sent_at.elapsed().as_secs_f64();
            standard::count_request(
                &server.name,
                parts.method.as_str(),
                code.as_ref().map(StatusCode::as_str),
                duration_s,
            );
            let (cause, may_retry, response) = match answer {
                Ok(Ok(response)) if !is_unavailable(response.status()) => {
                    self.answered(server, response.status(), is_read, sent_at);
                    return Ok(until(end, response));
                }
                Ok(Ok(response)) => match self.state.lock().cluster.mismatch(response.headers()) {
                    // The server has not looked at the request.
                    Some(mismatch) => (mismatch.to_string(), true, Some(response)),
                    None => (response.status().to_string(), is_read, Some(response)),
                },
                Ok(Err(error)) => (
                    root_cause(&error),
                    is_read || is_connect_failure(&error),
                    None,
                ),
                Err(_) => {
                    self.state.lock().watches.end_all();
                    (format!("no response within {timeout:?}"), is_read, None)
                }
            };
            self.fail_over(at);
            self.state
                .lock()
                .outage
                .failed(&server.name, &cause, sent_at, Instant::now());
            let response = response.map(|response| until(end, response));
            last =
                Some(response.ok_or_else(|| BoxError::from(format!("{}: {cause}", server.name))));
            if !may_retry {
                break;
            }
        }
        last.expect("invariant: there is at least one server")
    }

    /// Sends a request, and notices a refusal of the node's certificate.
    async fn exchange(
        &self,
        server: &Server,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, kube::Error> {
        self.state.lock().cluster.announce(request.headers_mut());
        let response = server.client.send(request).await?;
        self.follow_epoch(&response);

        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.collect_bytes().await?;
        if let Some(lock_out) = LockOut::read(&body) {
            self.lock_out.send_replace(Some(lock_out));
        }
        Ok(Response::from_parts(head, Body::from(body)))
    }

    fn follow_epoch(&self, response: &Response<Body>) {
        let mut state = self.state.lock();
        if state.cluster.learn(response.headers()) {
            // They may be open on a server of the earlier epoch.
            state.watches.end_all();
        }
    }

    fn answered(&self, server: &Server, code: StatusCode, is_read: bool, sent_at: Instant) {
        let mut state = self.state.lock();

        // Not at the failover itself: while no server serves, a watch would only back off.
        if code.is_success() && state.servers[state.current].name == server.name {
            state.watches.end_all_but(server);
        }

        let outage = &mut state.outage;
        if code == StatusCode::UNAUTHORIZED {
            let lock_out = self.lock_out.borrow();
            let unexplained = "it does not accept the node's certificate; compare the clocks";
            let cause = lock_out
                .as_ref()
                .map_or(unexplained, |lock_out| &lock_out.why);
            outage.failed(&server.name, cause, sent_at, Instant::now());
        } else if !is_read {
            outage.wrote(&server.name, sent_at, Instant::now());
        }
    }

    /// The current clients, rebuilt if `access` has changed.
    fn servers(&self) -> Arc<[Server]> {
        let mut state = self.state.lock();
        // An error means that the sender is gone, so nothing changes any more.
        if state.access.has_changed().unwrap_or(false) {
            let clients = clients(&state.access.borrow_and_update());
            match clients {
                Ok(servers) => (state.servers, state.current) = (servers, 0),
                Err(error) => {
                    tracing::error!(%error, "cannot use the new API servers or credentials")
                }
            }
        }
        state.servers.clone()
    }

    /// Makes the next server current, unless a concurrent request has already done so.
    fn fail_over(&self, at: usize) {
        let mut state = self.state.lock();
        let count = state.servers.len();
        if state.current % count == at {
            state.current = (at + 1) % count;
        }
    }
}

/// Ends the body of a watch at `end`, or when it has been silent for too long.
fn until(end: Option<CancellationToken>, response: Response<Body>) -> Response<ResponseBody> {
    let Some(end) = end else {
        return response.map(Body::boxed_unsync);
    };
    let silence_max = silence_max(&response).unwrap_or(Duration::MAX);

    response.map(|body| {
        let frames = futures::stream::unfold(body, move |mut body| async move {
            let frame = tokio::time::timeout(silence_max, body.frame())
                .await
                .ok()??;
            Some((frame, body))
        });
        StreamBody::new(frames.take_until(end.cancelled_owned()).fuse()).boxed_unsync()
    })
}

/// `None` if the server promises no bookmarks, as those of release 0.3.0.
fn silence_max(response: &Response<Body>) -> Option<Duration> {
    let header = response.headers().get(kontiki_rules::BOOKMARK_HEADER)?;
    let interval_s = header.to_str().ok()?.parse().ok()?;
    Duration::from_secs(interval_s).checked_mul(BOOKMARKS_MISSED_MAX)
}

/// Whether the server is up but cannot serve, e.g. because the store has no leader.
fn is_unavailable(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    )
}

/// The outer errors only say which layer has failed.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

/// Whether the request was certainly not sent.
fn is_connect_failure(error: &kube::Error) -> bool {
    causes(error).any(|cause| cause.downcast_ref().is_some_and(legacy::Error::is_connect))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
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
        let servers =
            || async { vec![config(server(UNAVAILABLE).await), config(server(OK).await)] };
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
        assert!(send(&client, Method::GET).await.is_err());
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
}
