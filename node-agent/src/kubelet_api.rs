//! The agent's HTTPS server: what API servers request from a kubelet.
//!
//! All paths, even `/healthz`, require [`access`]. Responses match the kubelet's, including the
//! errors in plain text, which the API server returns to the user.

pub(crate) mod access;
mod containers;
mod exec;
mod idle;
mod logs;
mod port_forward;
pub(crate) mod self_test;
mod session;
mod spdy;
pub(crate) mod streaming;
mod streams;
#[cfg(test)]
mod tests;
mod upgrade;
mod usage;
mod volumes;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{from_fn_with_state, map_response_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use hyper_util::service::TowerToHyperService;
use k8s_openapi::api::core::v1::Pod;
use kontiki_connections::strangers::{Account, MeteredIo};
use kontiki_connections::{Connection, Gate, Permit, Timeouts};
use kontiki_tls::verifier::{ClientAuth, of_clients};
use kontiki_tls::{Roots, key_pair_from_pem};
use rustls::ServerConfig;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use self::access::{Certified, ClientConnection, Reviewer};
use self::session::Sessions;
use crate::client::access::ClusterAccess;
use crate::error::AgentError;
use crate::io::files::Files;
use crate::limits::{
    GUEST_BUFFER_BYTES, GUEST_CONNECTIONS, GUEST_STREAMS_MAX, GUEST_TIMEOUTS, HANDSHAKES,
    TLS_HANDSHAKE_TIMEOUT,
};
use crate::node::usage::driver::UsageMonitor;
use crate::pod::driver::pod_table::PodTable;
use crate::runtime::lease;
use crate::spec::all_containers;

pub(crate) struct KubeletApi {
    listener: TcpListener,
    access: watch::Receiver<ClusterAccess>,
    acceptor: TlsAcceptor,
    router: Router,
    address: SocketAddr,
    lease: PathBuf,
}

/// What the connections of clients other than API servers share.
struct Clients {
    reviewer: Arc<Reviewer>,
    gate: Arc<Gate>,
    lease: PathBuf,
}

#[derive(Clone)]
struct Served {
    pod_table: Arc<PodTable>,
    files: Files,
    sessions: Arc<dyn Sessions>,
    usage: Arc<UsageMonitor>,
    access: watch::Receiver<ClusterAccess>,
}

impl KubeletApi {
    pub(crate) async fn bind(
        listen: SocketAddr,
        mut access: watch::Receiver<ClusterAccess>,
        pod_table: Arc<PodTable>,
        files: Files,
        sessions: Arc<dyn Sessions>,
        usage: Arc<UsageMonitor>,
    ) -> Result<Self, AgentError> {
        let io = |source| AgentError::Io {
            what: format!("cannot listen on {listen}"),
            source,
        };
        let listener = TcpListener::bind(listen).await.map_err(io)?;
        let address = listener.local_addr().map_err(io)?;

        let tls = tls(&access.borrow_and_update()).map_err(|what| AgentError::Config {
            what: format!("cannot use the certificates of the agent's server: {what}"),
        })?;

        let router = Router::new()
            .route("/healthz", get(|| async { "ok" }))
            .route("/pods", get(pods))
            .route("/runningpods", get(running_pods))
            .route("/runningpods/", get(running_pods))
            .route("/pods/{uid}/timeline", get(timeline))
            .route("/metrics", get(usage::metrics))
            .route("/metrics/{page}", get(usage::metrics))
            .route("/stats/summary", get(usage::summary))
            .route(
                "/containerLogs/{namespace}/{pod}/{container}",
                get(logs::read),
            )
            .route("/exec/{namespace}/{pod}/{container}", any(streams::exec))
            .route(
                "/attach/{namespace}/{pod}/{container}",
                any(streams::attach),
            )
            .route("/portForward/{namespace}/{pod}", any(streams::port_forward))
            .route("/connect/{namespace}/{pod}/{port}", get(streams::connect))
            .with_state(Served {
                pod_table,
                files,
                sessions,
                usage,
                access: access.clone(),
            });

        Ok(Self {
            listener,
            access,
            acceptor: TlsAcceptor::from(Arc::new(tls)),
            router,
            address,
            lease: PathBuf::new(),
        })
    }

    /// Names the file of the node's Lease, for [`lease::HEADER`].
    pub(crate) fn with_lease(self, lease: PathBuf) -> Self {
        Self { lease, ..self }
    }

    pub(crate) fn port(&self) -> u16 {
        self.address.port()
    }

    /// Serves until dropped, with one task per connection.
    pub(crate) async fn serve(mut self, reviewer: Reviewer) {
        let handshakes = Gate::new(HANDSHAKES);
        let clients = Arc::new(Clients {
            reviewer: Arc::new(reviewer),
            gate: Gate::new(GUEST_CONNECTIONS),
            lease: self.lease.clone(),
        });
        let mut connections = tokio::task::JoinSet::new();

        loop {
            tokio::select! {
                (stream, peer, permit) = handshakes.accept(&self.listener, |_| false) => {
                    self.renew();
                    let acceptor = self.acceptor.clone();
                    let router = self.router.clone();
                    connections.spawn(serve_one(stream, peer, permit, acceptor, router, clients.clone()));
                }
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
            }
        }
    }

    /// Switches to the agent's new certificate after a renewal.
    fn renew(&mut self) {
        if !self.access.has_changed().unwrap_or(false) {
            return;
        }
        match tls(&self.access.borrow_and_update()) {
            Ok(tls) => self.acceptor = TlsAcceptor::from(Arc::new(tls)),
            Err(error) => tracing::error!(
                error,
                "cannot use the new certificate in the agent's server"
            ),
        }
    }
}

async fn serve_one(
    stream: TcpStream,
    peer: SocketAddr,
    handshake: Arc<Permit>,
    acceptor: TlsAcceptor,
    router: Router,
    clients: Arc<Clients>,
) {
    let account = handshake.account().clone();
    let accepted = tokio::select! {
        accepted = acceptor.accept(account.below_tls(stream)) => accepted,
        () = handshake.must_close(Timeouts { first_request: TLS_HANDSHAKE_TIMEOUT, idle: None, unread: None }) => return,
    };
    let Ok(stream) = accepted else { return };

    let certificate = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|chain| chain.first().cloned());
    let certified = certificate.and_then(Certified::of);

    // Anyone can connect, but nobody may crowd out the API servers.
    if certified.as_ref().is_some_and(Certified::is_api_server) {
        account.trust();
        return serve_http(Either::Left(stream), router, &account, None).await;
    }

    let Some(permit) = clients.gate.enter(Some(peer.ip().to_canonical())) else {
        return;
    };
    let reviewer = clients.reviewer.clone();
    let client = Arc::new(ClientConnection::new(certified, reviewer, permit.clone()));
    let router = router
        .layer(from_fn_with_state(client.clone(), access::check))
        .layer(map_response_with_state(clients, state_lease));

    // After an upgrade, a handler owns the stream that hyper has got. With a pipe in between, it
    // can still be cut.
    let (near, far) = tokio::io::duplex(GUEST_BUFFER_BYTES as usize);
    let serving = async {
        tokio::select! {
            () = serve_http(Either::Right(far), router, &account, Some(GUEST_BUFFER_BYTES)) => {}
            () = permit.clone().must_close(GUEST_TIMEOUTS) => return,
        }
        // Only a permitted upgrade goes on. Any other client has a moment to read the last
        // response.
        let _active = permit.request();
        tokio::time::sleep(if client.is_streaming() {
            Duration::MAX
        } else {
            GUEST_TIMEOUTS.first_request
        })
        .await;
    };

    tokio::select! {
        () = serving => {}
        () = relay(stream, near) => {}
        () = client.revoked() => {}
        () = account.evicted() => {}
    }
}

async fn state_lease(State(clients): State<Arc<Clients>>, mut response: Response) -> Response {
    if lease::read(&clients.lease).until > lease::now() {
        let held = HeaderValue::from_static("held");
        response.headers_mut().insert(lease::HEADER, held);
    }
    response
}

/// `buffer_bytes` limits the buffers of clients other than API servers.
async fn serve_http(
    stream: Either<TlsStream<MeteredIo<TcpStream>>, DuplexStream>,
    router: Router,
    account: &Arc<Account>,
    buffer_bytes: Option<u32>,
) {
    let mut server = kontiki_connections::http_server();
    // The permit enforces the timeouts.
    server.http1().header_read_timeout(None);
    if let Some(bytes) = buffer_bytes {
        server.http1().max_buf_size(bytes as usize);
        server
            .http2()
            .max_header_list_size(bytes)
            .max_concurrent_streams(GUEST_STREAMS_MAX)
            .initial_connection_window_size(bytes);
    }

    let stream = account.below_http(stream);
    let service = account.above_http(TowerToHyperService::new(router));
    let serving = Connection::new(&server, stream, service);
    if let Some(Err(error)) = account.run(serving).await {
        tracing::debug!(%error, "a connection to the agent's server failed");
    }
}

/// Copies both ways, until the server has closed its end and the client has all that it wrote.
async fn relay(client: impl AsyncRead + AsyncWrite, server: DuplexStream) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);

    let inward = async {
        let _ = tokio::io::copy(&mut from_client, &mut to_server).await;
        let _ = to_server.shutdown().await;
        std::future::pending().await
    };
    let outward = async {
        let _ = tokio::io::copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    };

    tokio::select! {
        () = inward => {}
        () = outward => {}
    }
}

fn tls(access: &ClusterAccess) -> Result<ServerConfig, String> {
    let roots = Roots::from_pem(&access.client_authority).map_err(|error| error.to_string())?;
    let pair =
        key_pair_from_pem(&access.certificate, &access.key).map_err(|error| error.to_string())?;

    let mut config = kontiki_tls::server(Some(of_clients(roots, ClientAuth::Optional)))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

async fn pods(State(served): State<Served>) -> Response {
    pod_list(&served.pod_table.all())
}

async fn running_pods(State(served): State<Served>) -> Response {
    let mut pods = served.pod_table.all();
    pods.retain(|pod| {
        let mut states = pod
            .status
            .iter()
            .flat_map(all_containers)
            .filter_map(|container| container.state.as_ref());
        states.any(|state| state.running.is_some())
    });
    pod_list(&pods)
}

fn pod_list(pods: &[Pod]) -> Response {
    axum::Json(
        serde_json::json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods}),
    )
    .into_response()
}

async fn timeline(State(served): State<Served>, Path(uid): Path<String>) -> Response {
    served
        .pod_table
        .timeline(&uid)
        .map(axum::Json)
        .ok_or((StatusCode::NOT_FOUND, "pod does not exist"))
        .into_response()
}
