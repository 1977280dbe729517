//! A Kubernetes client that fails over between API servers.
//!
//! All requests go to the current server until it is unreachable, times out or is unavailable; then
//! the next one that accepts a connection becomes current. A request that the server may have
//! processed is retried only if it is a read. For a write the caller gets the error and decides
//! whether a retry is safe. New servers and credentials apply from the next request.
//!
//! A server that has lost power closes no connections, and only a request notices that. So watches
//! and unanswered reads stay with the requests: they move to the current server when a request to
//! theirs times out, or another has taken over. A watch also ends when the bookmarks that its server
//! has promised stay away, as after a firewall has forgotten its connection.

#![allow(clippy::disallowed_methods, reason = "reads the clock and connects")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{BoxFuture, FutureExt as _, Shared, select_ok};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper_util::client::legacy;
use kontiki_encodings::metrics::standard;
use kontiki_http_client::{BoxError, causes};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::access::ClusterAccess;
use super::known_cluster::KnownCluster;
use super::outage::Outage;
use crate::limits::{
    API_CONNECT_STAGGER, API_CONNECT_TIMEOUT, API_RESPONSE_TIMEOUT, BOOKMARKS_MISSED_MAX,
};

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
    /// Reads the reason from the body of a 401.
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
/// Shared instead of locked, because the request that starts it may not be polled for a while.
type Search = Shared<BoxFuture<'static, usize>>;

#[derive(Clone)]
struct Failover {
    state: Arc<Mutex<State>>,
    lock_out: watch::Sender<Option<LockOut>>,
}

#[derive(Clone)]
struct Server {
    /// The authority of its URL.
    name: String,
    /// Host and port.
    address: String,
    client: kube::Client,
}

struct State {
    access: watch::Receiver<ClusterAccess>,
    servers: Arc<[Server]>,
    current: usize,
    /// The running race for the next server. Until it ends, `current` is provisional.
    search: Option<Search>,
    reads: Reads,
    outage: Outage,
    cluster: KnownCluster,
}

impl State {
    /// Makes one of `count` servers from `first` on current.
    fn choose_among(&mut self, first: usize, count: usize) {
        let search = first_to_accept(self.servers.clone(), first, count);
        self.search = (count > 1).then(|| search.boxed().shared());
        self.current = first;
    }
}

/// The open watches and unanswered reads, by the name of their server. Dropping an entry ends them.
#[derive(Default)]
struct Reads(BTreeMap<String, (CancellationToken, DropGuard)>);

impl Reads {
    /// The token that ends a read on `server`.
    fn open(&mut self, server: &Server) -> CancellationToken {
        let (end, _) = self.0.entry(server.name.clone()).or_insert_with(|| {
            let end = CancellationToken::new();
            (end.clone(), end.drop_guard())
        });
        end.clone()
    }

    fn end(&mut self, server: &Server) {
        self.0.remove(&server.name);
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
    let state = Arc::new(Mutex::new(State {
        access,
        servers,
        current: 0,
        search: None,
        reads: Reads::default(),
        outage: Outage::default(),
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

        let url = &config.cluster_url;
        let name = url.authority().map(ToString::to_string).unwrap_or_default();
        let address = match url.port() {
            Some(_) => name.clone(),
            None => format!("{name}:443"),
        };
        kube::Client::try_from(config).map(|client| Server {
            name,
            address,
            client,
        })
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
        let is_watch = parts
            .uri
            .query()
            .is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));

        let mut attempts_left = self.server_count();
        // Giving up early helps only if there is another server to try.
        let timeout = match parts.extensions.get() {
            Some(FailOverAfter(shortened)) if attempts_left > 1 => *shortened,
            _ => API_RESPONSE_TIMEOUT,
        };

        loop {
            let (server, end) = self.current().await;
            let sent_at = Instant::now();
            let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
            let answer = tokio::select! {
                biased;
                answer = tokio::time::timeout(timeout, self.exchange(&server, request)) => answer,
                // Another request has given up on this server. That costs this one no attempt.
                () = end.cancelled(), if is_read => continue,
            };
            let end = is_watch.then_some(end);

            let code = answer
                .as_ref()
                .ok()
                .and_then(|answer| Some(answer.as_ref().ok()?.status()));
            standard::count_request(
                &server.name,
                parts.method.as_str(),
                code.as_ref().map(StatusCode::as_str),
                sent_at.elapsed().as_secs_f64(),
            );

            let is_timeout = answer.is_err();
            let (cause, may_retry, response) = match answer {
                Ok(Ok(response)) if !is_unavailable(response.status()) => {
                    self.answered(&server, response.status(), is_read, sent_at);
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
                Err(_) => (format!("no response within {timeout:?}"), is_read, None),
            };
            self.fail_over(&server, &cause, is_timeout, sent_at);

            attempts_left -= 1;
            if !may_retry || attempts_left == 0 {
                let response = response.map(|response| until(end, response));
                return response.ok_or_else(|| format!("{}: {cause}", server.name).into());
            }
        }
    }

    /// The server for the next request, and the token that ends reads on it.
    async fn current(&self) -> (Server, CancellationToken) {
        let running_search = || self.state.lock().search.clone();
        while let Some(search) = running_search() {
            let found = search.clone().await;
            let mut state = self.state.lock();
            // A newer search may have replaced this one, and the list that `found` indexes.
            if state.search.take_if(|open| open.ptr_eq(&search)).is_some() {
                state.current = found;
            }
        }

        let mut state = self.state.lock();
        let server = state.servers[state.current].clone();
        let end = state.reads.open(&server);
        (server, end)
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
            state.reads.end_all();
        }
    }

    fn answered(&self, server: &Server, code: StatusCode, is_read: bool, sent_at: Instant) {
        let mut state = self.state.lock();

        // Not at the failover itself: while no server serves, a watch would only back off.
        if code.is_success() && state.servers[state.current].name == server.name {
            state.reads.end_all_but(server);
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

    /// Also rebuilds the clients if `access` has changed.
    fn server_count(&self) -> usize {
        let mut state = self.state.lock();
        // An error means that the sender is gone, so nothing changes any more.
        if state.access.has_changed().unwrap_or(false) {
            let clients = clients(&state.access.borrow_and_update());
            match clients {
                Ok(servers) => {
                    // Return to the first server, which is the preferred one, if it accepts.
                    let stays = state.search.is_none()
                        && servers[0].name == state.servers[state.current].name;
                    let candidates = if stays { 1 } else { servers.len() };
                    state.servers = servers;
                    state.choose_among(0, candidates);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot use the new API servers or credentials")
                }
            }
        }
        state.servers.len()
    }

    /// Makes the next server current, unless a concurrent request has already done so.
    fn fail_over(&self, server: &Server, cause: &str, is_timeout: bool, sent_at: Instant) {
        let mut state = self.state.lock();
        let count = state.servers.len();
        if state.servers[state.current].name == server.name {
            let next = (state.current + 1) % count;
            state.choose_among(next, count - 1);
        }

        // Under the same lock, or they could resume on the server that has just failed.
        if is_timeout {
            state.reads.end(server);
        }
        state
            .outage
            .failed(&server.name, cause, sent_at, Instant::now());
    }
}

/// Races `count` servers from `first` on, as in Happy Eyeballs (RFC 8305). A list may have stale
/// addresses, and a connect timeout would cost the node its heartbeat.
async fn first_to_accept(servers: Arc<[Server]>, first: usize, count: usize) -> usize {
    let mut attempts = Vec::new();
    let mut delay = Duration::ZERO;
    for index in (0..servers.len()).cycle().skip(first).take(count) {
        let address = &servers[index].address;
        attempts.push(Box::pin(async move {
            tokio::time::sleep(delay).await;
            TcpStream::connect(address).await.map(|_| index)
        }));
        delay += API_CONNECT_STAGGER;
    }

    match tokio::time::timeout(API_CONNECT_TIMEOUT, select_ok(attempts)).await {
        Ok(Ok((index, _))) => index,
        // The request then reports why.
        Ok(Err(_)) | Err(_) => first,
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
mod tests;
