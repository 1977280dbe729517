//! Fail-over between the store's endpoints.
//!
//! Reads and idempotent calls are repeated after any outage. A transaction is repeated only if it is
//! certainly not in the log.

#![allow(clippy::disallowed_methods)]

use std::error::Error;
use std::iter::successors;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::lease_client::LeaseClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::watch_client::WatchClient;
use kontiki_rules::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};
use tonic::ConnectError;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::metadata::MetadataValue;
use tonic::transport::ClientTlsConfig;
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use super::StoreFailure;
use crate::limits;

const NO_ANSWER: &str = "the store did not answer in time";

/// A gRPC transport: a TCP channel or a service in the same process.
pub type Transport = BoxCloneSyncService<Request<Body>, Response<Body>, TransportError>;

/// A failure below gRPC.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TransportError(StdError);

impl TransportError {
    /// Whether the connection could not be opened.
    pub(super) fn is_connect(&self) -> bool {
        let first: &dyn Error = &*self.0;
        successors(Some(first), |error| (*error).source()).any(|error| error.is::<ConnectError>())
    }
}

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

    /// Makes a call that does no harm if it takes effect twice.
    pub(super) async fn call<T>(
        &self,
        call: impl Fn(Endpoint) -> Call<T>,
    ) -> Result<T, StoreFailure> {
        self.retry(|index| self.attempt(call(self.all[index].clone())))
            .await
    }

    pub(super) async fn range(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, StoreFailure> {
        let range = |index: usize| {
            let request = request.clone();
            let mut kv = self.all[index].kv.clone();
            self.attempt(Box::pin(async move { kv.range(request).await }))
        };
        self.retry(range).await
    }

    /// Applies a transaction at most once.
    pub(super) async fn txn(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<pb::TxnResponse, StoreFailure> {
        self.retry(|index| self.attempt_txn(index, request.clone()))
            .await
    }

    /// Repeats an attempt while the store is unavailable, each time on the next endpoint.
    async fn retry<T, A>(&self, attempt: impl Fn(usize) -> A) -> Result<T, StoreFailure>
    where
        A: Future<Output = Result<T, StoreFailure>>,
    {
        let deadline = Instant::now() + limits::STORE_DEADLINE;
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

        loop {
            let (index, _) = self.current();
            let outage = match attempt(index).await {
                Err(outage @ StoreFailure::Unavailable(_)) => outage,
                Err(unknown @ StoreFailure::OutcomeUnknown(_)) => {
                    self.leave(index);
                    return Err(unknown);
                }
                answered => return answered,
            };

            let pause = backoff.next_delay();
            if Instant::now() + pause >= deadline {
                return Err(outage);
            }
            self.leave(index);
            sleep(pause).await;
        }
    }

    async fn attempt<T>(&self, call: Call<T>) -> Result<T, StoreFailure> {
        // Giving up on an attempt early helps only if there is another endpoint to try.
        let limit = if self.len() == 1 {
            limits::STORE_DEADLINE
        } else {
            limits::STORE_ATTEMPT_TIMEOUT
        };

        let answer = timeout(limit, call).await;
        let answer = answer.map_err(|_| StoreFailure::Unavailable(NO_ANSWER.into()))?;
        Ok(answer?.into_inner())
    }

    async fn attempt_txn(
        &self,
        index: usize,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, StoreFailure> {
        let mut call: Call<_> = match &self.typed_txn {
            Some(typed_txn) => typed_txn(request),
            None => {
                // A member without a leader then refuses the write. Otherwise etcd would hold it
                // until a timeout, which says nothing about its outcome.
                let request = requiring_leader(request);
                let mut kv = self.all[index].kv.clone();
                Box::pin(async move { kv.txn(request).await })
            }
        };

        // Only this endpoint can tell the outcome, so the write stays when other calls move on.
        let mut answer = timeout(limits::STORE_ATTEMPT_TIMEOUT, &mut call).await;
        if answer.is_err() {
            self.leave(index);
            let rest = limits::STORE_DEADLINE - limits::STORE_ATTEMPT_TIMEOUT;
            answer = timeout(rest, call).await;
        }

        let answer = answer.map_err(|_| StoreFailure::OutcomeUnknown(NO_ANSWER.into()))?;
        Ok(answer.map_err(StoreFailure::of_write)?.into_inner())
    }
}

/// A request that a member refuses, or a stream that it ends, when it has no leader.
pub(super) fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let required = MetadataValue::from_static("true");
    request.metadata_mut().insert("hasleader", required);
    request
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
