//! Fail-over between the store's endpoints.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use http::{Request, Response};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_rules::backoff::Backoff;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::transport::ClientTlsConfig;
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use super::StoreFailure;
use crate::limits;

/// A gRPC transport: a TCP channel or a service in the same process.
pub type Transport = BoxCloneSyncService<Request<Body>, Response<Body>, TransportError>;

/// A failure below gRPC.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(StdError);

/// A service that can be a [`Transport`].
pub trait StoreService:
    tower::Service<
        Request<Body>,
        Response = Response<Body>,
        Error: Into<StdError>,
        Future: Send + 'static,
    > + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> StoreService for S where
    S: tower::Service<
            Request<Body>,
            Response = Response<Body>,
            Error: Into<StdError>,
            Future: Send + 'static,
        > + Clone
        + Send
        + Sync
        + 'static
{
}

/// The typed clients of one endpoint.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) kv: KvClient<Transport>,
    pub(super) watch: WatchClient<Transport>,
    pub(super) lease: LeaseClient<Transport>,
    pub(super) maintenance: MaintenanceClient<Transport>,
    pub(super) cluster: ClusterClient<Transport>,
}

pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    /// Index of the endpoint in use.
    current: AtomicUsize,
    /// Takes the transactions instead of gRPC, if the only endpoint is in this process.
    pub(super) typed_txn: Option<Box<TypedTxn>>,
}

type TypedTxn = dyn Fn(pb::TxnRequest) -> Call<pb::TxnResponse> + Send + Sync;

/// Boxed, because the compiler cannot prove the future `Send` through all its layers.
pub(super) type Call<T> = BoxFuture<'static, Result<tonic::Response<T>, tonic::Status>>;

impl Endpoints {
    pub(super) fn new(transports: Vec<Transport>) -> Self {
        let max = limits::STORE_MESSAGE_SIZE_MAX;
        let endpoint = |transport: Transport| Endpoint {
            kv: KvClient::new(transport.clone())
                .max_decoding_message_size(max)
                .max_encoding_message_size(max),
            watch: WatchClient::new(transport.clone()).max_decoding_message_size(max),
            lease: LeaseClient::new(transport.clone()),
            maintenance: MaintenanceClient::new(transport.clone()),
            cluster: ClusterClient::new(transport),
        };
        Self {
            all: transports.into_iter().map(endpoint).collect(),
            current: AtomicUsize::new(0),
            typed_txn: None,
        }
    }

    pub(super) fn connect(endpoints: &[String], tls: Option<&Tls>) -> Result<Self, StoreFailure> {
        if endpoints.is_empty() {
            return Err(StoreFailure::Internal("no store endpoint given".into()));
        }
        let transports: Result<_, _> = endpoints
            .iter()
            .map(|endpoint| channel(endpoint, tls))
            .collect();
        transports.map(Self::new)
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// The endpoint in use and its index.
    pub(super) fn current(&self) -> (usize, &Endpoint) {
        let index = self.current.load(Ordering::Relaxed);
        (index, &self.all[index])
    }

    /// Moves on from a failed endpoint. Concurrent callers that saw the same failure advance it
    /// only once.
    pub(super) fn leave(&self, index: usize) {
        let next = (index + 1) % self.all.len();
        let _ = self
            .current
            .compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Retries a call while the store is unavailable, each time on the next endpoint. Also returns
    /// the number of attempts.
    pub(super) async fn call<T>(
        &self,
        call: impl Fn(Endpoint) -> Call<T>,
    ) -> Result<(T, usize), StoreFailure> {
        self.retry(|endpoint| call(endpoint.clone())).await
    }

    async fn retry<T>(
        &self,
        call: impl Fn(&Endpoint) -> Call<T>,
    ) -> Result<(T, usize), StoreFailure> {
        let deadline = Instant::now() + limits::STORE_DEADLINE;
        // Giving up on an attempt early helps only if there is another endpoint to try.
        let timeout = if self.len() == 1 {
            limits::STORE_DEADLINE
        } else {
            limits::STORE_ATTEMPT_TIMEOUT
        };
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

        for attempts in 1.. {
            let (index, endpoint) = self.current();
            let failure = match tokio::time::timeout(timeout, call(endpoint)).await {
                Ok(Ok(response)) => return Ok((response.into_inner(), attempts)),
                Ok(Err(status)) => StoreFailure::from(status),
                Err(_) => StoreFailure::Unavailable("the store did not answer in time".into()),
            };

            let pause = backoff.next_delay();
            if !matches!(failure, StoreFailure::Unavailable(_))
                || Instant::now() + pause >= deadline
            {
                return Err(failure);
            }
            self.leave(index);
            tokio::time::sleep(pause).await;
        }
        unreachable!("the loop ends by returning")
    }

    pub(super) async fn range(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, StoreFailure> {
        let called = self.retry(|endpoint| {
            let request = request.clone();
            let mut kv = endpoint.kv.clone();
            Box::pin(async move { kv.range(request).await })
        });
        Ok(called.await?.0)
    }

    /// Also returns the number of attempts. Any but the last may have taken effect too.
    pub(super) async fn txn(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<(pb::TxnResponse, usize), StoreFailure> {
        let called = self.retry(|endpoint| {
            let request = request.clone();
            if let Some(typed_txn) = &self.typed_txn {
                return typed_txn(request);
            }

            let mut kv = endpoint.kv.clone();
            Box::pin(async move { kv.txn(request).await })
        });
        called.await
    }
}

pub(super) fn keep_alive_call(
    mut endpoint: Endpoint,
    id: i64,
) -> Call<Option<pb::LeaseKeepAliveResponse>> {
    Box::pin(async move {
        let mut answers = endpoint
            .lease
            .lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id }))
            .await?;
        answers.get_mut().message().await.map(tonic::Response::new)
    })
}

pub(super) fn transport(service: impl StoreService) -> Transport {
    BoxCloneSyncService::new(service.map_err(|error| TransportError(error.into())))
}

pub(super) enum Tls {
    Tonic(Box<ClientTlsConfig>),
    /// Accepts the certificates that Go accepts.
    Ours(Box<rustls::ClientConfig>),
}

/// A lazily connected TCP channel, with `tls` if the endpoint is an `https://` URL.
fn channel(endpoint: &str, tls: Option<&Tls>) -> Result<Transport, StoreFailure> {
    let url = if endpoint.contains("://") {
        endpoint.to_owned()
    } else {
        format!("http://{endpoint}")
    };
    let unusable = |error: tonic::transport::Error| {
        StoreFailure::Internal(format!("store endpoint {endpoint}: {error}"))
    };

    let is_https = url.starts_with("https://");
    let tls = if is_https { tls } else { None };
    // With our connector, tonic must not add TLS of its own.
    let for_tonic = match tls {
        Some(Tls::Ours(_)) => url.replacen("https", "http", 1),
        _ => url.clone(),
    };

    let mut channel = tonic::transport::Endpoint::from_shared(for_tonic).map_err(unusable)?;
    if let Some(Tls::Tonic(tls)) = tls {
        channel = channel
            .tls_config(ClientTlsConfig::clone(tls))
            .map_err(unusable)?;
    }
    let channel = channel
        .connect_timeout(limits::STORE_CONNECT_TIMEOUT)
        .http2_keep_alive_interval(limits::STORE_KEEP_ALIVE)
        .keep_alive_timeout(limits::STORE_KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);

    let Some(Tls::Ours(tls)) = tls else {
        return Ok(transport(channel.connect_lazy()));
    };
    let url = url.parse().expect("tonic has parsed it as http");
    let connector = kontiki_http_client::for_grpc(*tls.clone(), url);
    Ok(transport(channel.connect_with_connector_lazy(connector)))
}
