//! etcd's client API: gRPC services and HTTP endpoints on top of a [`Member`].
//!
//! This layer only translates: it validates what needs no state, calls the member, and fills in
//! headers. Ordering, consistency and watch semantics are implemented below it. Everything is a
//! tower service, served over TCP ([`serve`]) and, in process, to the control plane.

pub mod access;
mod auth;
mod browser;
mod cluster;
mod concurrency;
mod election;
mod gateway;
mod health;
mod http;
mod keep_alive;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod metrics;
mod offloading;
mod range_stream;
mod redirect;
pub mod serve;
mod serving;
mod size_error;
mod snapshot;
mod surface;
#[cfg(test)]
mod tests;
mod typed;
mod vars;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::auth_server::AuthServer;
use kontiki_api::etcdserverpb::cluster_server::ClusterServer;
use kontiki_api::etcdserverpb::kv_server::KvServer;
use kontiki_api::etcdserverpb::lease_server::LeaseServer;
use kontiki_api::etcdserverpb::maintenance_server::MaintenanceServer;
use kontiki_api::v3electionpb::election_server::ElectionServer;
use kontiki_api::v3lockpb::lock_server::LockServer;
#[doc(hidden)]
pub use kontiki_connections::authority;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;
use tower::Layer;

use self::access::{Authorized, authorized};
pub use self::access::{embedded, embedded_with_group_commit};
pub use self::http::HttpConfig;
use self::metrics::layer::Counting;
use self::offloading::Offloading;
pub use self::surface::Surface;
pub use self::typed::typed_txn;
use self::watch::WatchServer;
use crate::error::{StoreError, WriteError};
use crate::limits;
use crate::member::Member;
pub use crate::version::{ETCD_VERSION, STORAGE_VERSION, version_json};

/// Settings of the client API.
#[derive(Clone, Debug)]
pub struct EdgeConfig {
    /// Larger requests fail with `etcdserver: request is too large`.
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    pub progress_interval: Duration,
    /// Shorter TTLs are raised to this one.
    pub lease_ttl_min_s: i64,
    pub http: HttpConfig,
    /// Limit on concurrent RPCs through the JSON gateway.
    pub concurrent_streams_max: u32,
    /// Slower unary requests are logged.
    pub warn_unary: Duration,
}

impl Default for EdgeConfig {
    fn default() -> Self {
        Self {
            max_request_bytes: limits::MAX_REQUEST_BYTES,
            max_txn_ops: limits::MAX_TXN_OPS,
            progress_interval: limits::WATCH_PROGRESS_INTERVAL,
            lease_ttl_min_s: limits::LEASE_TTL_MIN_S,
            http: HttpConfig::default(),
            concurrent_streams_max: u32::MAX,
            warn_unary: limits::WARN_UNARY,
        }
    }
}

/// State shared by all services; cloned for every call.
#[derive(Clone)]
pub struct Edge {
    member: Member,
    config: Arc<EdgeConfig>,
}

/// All gRPC services and HTTP endpoints, for a client port that serves both.
pub fn surface(member: Member, config: EdgeConfig) -> Surface {
    let edge = Edge::new(member, config);
    Surface::new(
        edge.counting().layer(edge.kv()),
        browser::with_origin_check(&edge, edge.router()),
    )
}

/// Serves only the gRPC services, for a client port next to a separate HTTP port.
pub fn grpc_surface(member: Member, config: EdgeConfig) -> Surface {
    let edge = Edge::new(member, config);
    Surface::new(
        edge.counting().layer(edge.kv()),
        browser::with_origin_check(&edge, edge.grpc().into_axum_router()),
    )
}

/// Serves only the HTTP endpoints (`--listen-client-http-urls`). The client port then serves
/// [`grpc_surface`].
pub fn http_router(member: Member, config: EdgeConfig) -> axum::Router {
    let edge = Edge::new(member, config);
    let grpc = edge.grpc().into_axum_router();
    browser::with_origin_check(&edge.clone(), http::client_routes(edge, grpc))
}

/// Serves only `/metrics` and the health probes (`--listen-metrics-urls`).
pub fn metrics_router(member: Member, config: EdgeConfig) -> axum::Router {
    http::metrics_routes(Edge::new(member, config))
}

/// Makes the text of `/metrics`, for a program that serves it on another port.
pub fn metrics_text(
    member: Member,
    config: EdgeConfig,
) -> impl Fn() -> String + Send + Sync + 'static {
    let edge = Edge::new(member, config);
    move || edge.metrics_text()
}

/// Returns only the gRPC services, as a router. Callers are subject to authentication.
pub fn grpc(member: Member, config: EdgeConfig) -> Routes {
    Edge::new(member, config).grpc()
}

/// A gRPC service behind the access table.
macro_rules! service {
    ($edge:expr, $server:ident) => {
        authorized(
            $edge,
            Offloading(
                $server::new($edge.clone())
                    .max_decoding_message_size(
                        $edge.config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES,
                    )
                    .accept_compressed(CompressionEncoding::Gzip),
            ),
        )
    };
}

impl Edge {
    fn new(member: Member, config: EdgeConfig) -> Self {
        Self {
            member,
            config: Arc::new(config),
        }
    }

    fn kv(&self) -> Authorized<Offloading<KvServer<Self>>> {
        service!(self, KvServer)
    }

    /// All routes, for calls from this process.
    fn router(&self) -> axum::Router {
        // gRPC paths first, so that no HTTP route can shadow them.
        let grpc = self.grpc().into_axum_router();
        grpc.clone()
            .fallback_service(http::client_routes(self.clone(), grpc))
    }

    fn grpc(&self) -> Routes {
        let routes = Routes::new(self.kv())
            .add_service(authorized(self, WatchServer::new(self.clone())))
            .add_service(service!(self, LeaseServer))
            .add_service(service!(self, ClusterServer))
            .add_service(service!(self, MaintenanceServer))
            .add_service(service!(self, AuthServer))
            .add_service(service!(self, LockServer))
            .add_service(service!(self, ElectionServer))
            .add_service(authorized(self, HealthServer::new(self.clone())));
        Routes::from(routes.into_axum_router().layer(self.counting()))
    }

    fn counting(&self) -> Counting {
        Counting {
            metrics: self.member.metrics().rpc.clone(),
            extensive: self.config.http.extensive_metrics,
            warn_unary: self.config.warn_unary,
        }
    }
}

impl Edge {
    /// The response header at `revision`.
    fn header(&self, revision: i64) -> pb::ResponseHeader {
        let (cluster, member, term) = self.member.place();
        pb::ResponseHeader {
            cluster_id: cluster.0,
            member_id: member.0,
            revision,
            raft_term: term.0,
        }
    }

    /// The response header for answers that do not concern the key space.
    fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.member.reader().revision().0)
    }

    /// Fills in a header that contains only a revision.
    fn complete(&self, header: Option<pb::ResponseHeader>) -> Option<pb::ResponseHeader> {
        let revision = header.map_or_else(
            || self.member.reader().revision().0,
            |header| header.revision,
        );
        Some(self.header(revision))
    }

    /// A learner serves only its status, snapshots and serializable ranges.
    fn refuse_learner(&self) -> Result<(), StoreError> {
        if self.member.is_learner() {
            Err(StoreError::NotSupportedForLearner)
        } else {
            Ok(())
        }
    }

    /// Refuses requests on learners and on quarantined members, before anything is proposed.
    fn refuse_limited(&self) -> Result<(), WriteError> {
        self.refuse_learner()
            .and_then(|()| self.refuse_quarantined())
            .map_err(WriteError::NotApplied)
    }

    /// A member whose data differs from the majority's must not serve it.
    fn refuse_quarantined(&self) -> Result<(), StoreError> {
        if self.member.is_quarantined() {
            Err(StoreError::Corrupt)
        } else {
            Ok(())
        }
    }

    /// Requests that require a leader are refused while none is known; learners have their own
    /// error.
    fn lacks_leader(&self, headers: &HeaderMap) -> bool {
        wants_leader(headers)
            && self.member.leadership().borrow().leader.is_none()
            && !self.member.is_learner()
    }
}

fn wants_leader(headers: &HeaderMap) -> bool {
    headers
        .get("hasleader")
        .is_some_and(|value| value == "true")
}

/// Extracts the body of an applied command's response. Another kind of response is a bug of the
/// state machine.
macro_rules! response {
    ($reply:expr, $kind:ident) => {
        match $reply {
            Ok(crate::command::Response::$kind(response)) => response,
            Ok(other) => unreachable!("the response belongs to another kind of command: {other:?}"),
            Err(error) => return Err(error.into()),
        }
    };
}
pub(crate) use response;
