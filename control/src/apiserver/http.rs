//! The Kubernetes API over HTTP.
//!
//! [`listener`] handles connections and TLS. [`dispatch`] takes a request through the [`gate`] and
//! to the part that answers it: [`resources`] for objects, [`aggregation`] for other servers' APIs,
//! [`join`] and [`history`] for Kontiki's own paths, and [`documents`] for the rest. Each part owns
//! its state, and holds the parts below it that it needs. In-process clients skip only
//! authentication, so controllers see the same API as everyone else.

mod aggregation;
mod audit;
mod backends;
mod body;
mod discovery;
mod dispatch;
mod documents;
mod expiring;
mod gate;
mod gzip;
mod history;
mod join;
mod large_bodies;
mod list_body;
mod listener;
mod local_volumes;
mod metrics;
mod monitoring;
mod negotiate;
mod own_shares;
mod panics;
mod protobuf;
mod resources;
mod respond;
mod route;
mod seats;
mod undo;
mod unread;
mod upgrade;
mod websocket;
mod yaml;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::body::Body;
use http::{HeaderMap, Method, Request, Response, Uri};
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::configuration::Anonymous;
use kontiki_auth::authentication::provider::Provider;
use kontiki_auth::authentication::token::SigningKey;
use kontiki_auth::authentication::{Authenticator, Credentials};
use kontiki_auth::pki::{ClusterPki, CurrentTls, PkiError};
use kontiki_controllers::watchdog::Watchdog;
use kontiki_encodings::metrics::standard;
use kontiki_kinds::admission::{AuditAnnotations, Warnings};
use kontiki_kinds::catalog::{Kind, User};
use kontiki_schema::status::ApiError;
use parking_lot::{Mutex, RwLock};
use rustls_pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use self::aggregation::Aggregator;
use self::backends::Backends;
use self::backends::outgoing::WebhookClient;
use self::dispatch::Exchange;
use self::documents::Documents;
use self::gate::Gate;
use self::gate::providers::KnownProvider;
use self::history::History;
pub(crate) use self::join::JoinConfig;
use self::join::Joins;
use self::monitoring::Monitoring;
use self::own_shares::OwnShares;
use self::resources::Resources;
use self::upgrade::Upgrades;
use super::api::{Api, Undecryptable, WriteOptions, core_kind};
use super::audit::AuditLog;
use super::authorizers::Chain;
use super::identity::Identity;
use super::revocation::Revocations;
use super::token_webhook::TokenWebhookClient;
use crate::apiserver::pace::Announcer;
use crate::history::Restoration;
use crate::known::CoreResource;

/// The client end of a connection.
#[derive(Clone, Debug)]
pub(crate) enum Peer {
    /// A TLS client and its certificate chain, if any, verified against the cluster CA. `leaf` is
    /// the first of it.
    Tls {
        address: IpAddr,
        certificates: Arc<Vec<CertificateDer<'static>>>,
        leaf: Option<Arc<Certificate>>,
    },
    /// A client in the same process.
    InProcess(User),
}

impl Peer {
    fn certificate(&self) -> Option<&Certificate> {
        match self {
            Self::Tls { leaf, .. } => leaf.as_deref(),
            Self::InProcess(_) => None,
        }
    }

    fn address(&self) -> IpAddr {
        match self {
            Self::Tls { address, .. } => address.to_canonical(),
            Self::InProcess(_) => Ipv4Addr::LOCALHOST.into(),
        }
    }
}

/// How an API server authenticates, authorizes and audits requests.
pub(crate) struct Access {
    authenticator: Authenticator,
    signing_key: Arc<SigningKey>,
    /// Whose tokens are accepted too.
    providers: Vec<KnownProvider>,
    anonymous: Option<Anonymous>,
    token_webhook: Option<TokenWebhookClient>,
    /// The TLS settings for connections to node agents.
    agent_tls: CurrentTls<rustls::ClientConfig>,
    proxy_tls: CurrentTls<rustls::ClientConfig>,
    verifies_kubelets: bool,
    join: JoinConfig,
    authorizers: Chain,
    audit: Option<AuditLog>,
}

impl Access {
    /// # Errors
    /// When the client certificate for node agents cannot be issued.
    pub(crate) fn new(
        join: JoinConfig,
        providers: &[Provider],
        anonymous: Option<Anonymous>,
        verifies_kubelets: bool,
        token_webhook: Option<TokenWebhookClient>,
        authorizers: Chain,
        audit: Option<AuditLog>,
    ) -> Result<Self, PkiError> {
        let pki = &join.pki;
        let agent_tls = CurrentTls::new(pki.clone(), ClusterPki::agent_client_tls)?;
        let proxy_tls = CurrentTls::new(pki.clone(), ClusterPki::proxy_client_tls)?;
        let providers = providers.iter().cloned().map(KnownProvider::new).collect();
        Ok(Self {
            authenticator: pki.authenticator(),
            signing_key: pki.signing_key(),
            providers,
            anonymous,
            token_webhook,
            agent_tls,
            proxy_tls,
            verifies_kubelets,
            join,
            authorizers,
            audit,
        })
    }
}

/// The API server. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpServer {
    inner: Arc<Inner>,
}

struct Inner {
    api: Api,
    backends: Arc<Backends>,
    gate: Arc<Gate>,
    aggregator: Arc<Aggregator>,
    monitoring: Arc<Monitoring>,
    upgrades: Upgrades,
    resources: Resources,
    documents: Documents,
    joins: Joins,
    history: History,

    // What every request passes.
    audit: Option<AuditLog>,
    seats: Arc<seats::SeatQueue>,
    own_shares: OwnShares,
    large_bodies: Arc<large_bodies::LargeBodies>,
    requests: Arc<metrics::RequestMetrics>,
    pace: Arc<Announcer>,
    identity: Identity,
}

type HandlerResult = Result<Response<Body>, ApiError>;

/// A request without its body.
pub(crate) struct Call {
    method: Method,
    uri: Uri,
    version: http::Version,
    headers: HeaderMap,
    query: Vec<(String, String)>,
    user: User,
    /// Empty outside of namespaces.
    namespace: String,
    large_bodies: Arc<large_bodies::LargeBodies>,
    /// `None` for in-process clients.
    credentials: Option<Credentials>,
    /// Sent with the response, also if it is an error.
    warnings: Warnings,
    audit: AuditAnnotations,
    /// Unix time.
    received_us: u64,
    restoration: Option<Restoration>,
}

impl Call {
    /// The name or address by which the client has reached this server, with the port.
    fn host(&self) -> &str {
        let header = self
            .headers
            .get(http::header::HOST)
            .and_then(|host| host.to_str().ok());
        header
            .or_else(|| self.uri.authority().map(http::uri::Authority::as_str))
            .unwrap_or_default()
    }

    /// All controllers wait for the list of Secrets, and delete nothing because it lacks one. So
    /// the cluster keeps running after a restore without their key.
    fn undecryptable(&self, kind: &Kind) -> Undecryptable {
        let is_of_secrets = CoreResource::of(kind) == Some(CoreResource::Secrets);
        if is_of_secrets && self.credentials.is_none() {
            Undecryptable::Omit
        } else {
            Undecryptable::Fail
        }
    }

    /// Options for writes by the caller, without those in the query.
    fn write_options(&self, subresource: &str) -> WriteOptions {
        WriteOptions {
            subresource: subresource.to_owned(),
            received_us: Some(self.received_us),
            warnings: self.warnings.clone(),
            audit: self.audit.clone(),
            restoration: self.restoration.clone(),
            ..WriteOptions::of(self.user.clone())
        }
    }
}

impl HttpServer {
    pub(crate) fn new(
        api: Api,
        access: Access,
        controllers: Watchdog,
        pace: Arc<Announcer>,
        shutdown: CancellationToken,
    ) -> Self {
        let Access {
            authenticator,
            signing_key,
            providers,
            anonymous,
            token_webhook,
            agent_tls,
            proxy_tls,
            verifies_kubelets,
            join,
            authorizers,
            audit,
        } = access;
        let requests: Arc<metrics::RequestMetrics> = Arc::default();

        let backends = Arc::new(Backends {
            api: api.clone(),
            agent_tls,
            proxy_tls,
            verifies_kubelets,
            pool: Default::default(),
        });
        // Weak, because the backends hold the API in turn.
        api.caches()
            .set_webhooks(Arc::new(WebhookClient(Arc::downgrade(&backends))));

        let gate = Arc::new(Gate {
            api: api.clone(),
            backends: backends.clone(),
            pki: join.pki.clone(),
            authenticator,
            providers,
            anonymous,
            token_webhook,
            revocations: Revocations::default(),
            authorizers,
            bound_pods: api.cache(core_kind("pods")),
        });
        let aggregator = Arc::new(Aggregator {
            api: api.clone(),
            backends: backends.clone(),
            api_services: RwLock::default(),
            shutdown: shutdown.clone(),
        });
        let monitoring = Arc::new(Monitoring {
            api: api.clone(),
            aggregator: aggregator.clone(),
            pki: join.pki.clone(),
            controllers,
            requests: requests.clone(),
            started: crate::clock::timestamp(),
            metrics_sources: Mutex::default(),
            survey: Mutex::default(),
            shutdown: shutdown.clone(),
        });

        let resources = Resources {
            api: api.clone(),
            pace: pace.clone(),
            gate: gate.clone(),
            backends: backends.clone(),
            monitoring: monitoring.clone(),
            signing_key: signing_key.clone(),
            shutdown: shutdown.clone(),
        };
        let documents = Documents {
            api: api.clone(),
            aggregator: aggregator.clone(),
            monitoring: monitoring.clone(),
            signing_key,
            openapi: Mutex::default(),
        };
        let inner = Inner {
            backends,
            joins: Joins {
                api: api.clone(),
                gate: gate.clone(),
                config: join,
            },
            history: History {
                api: api.clone(),
                gate: gate.clone(),
                shutdown,
            },
            api,
            gate,
            aggregator,
            monitoring,
            upgrades: Upgrades::default(),
            resources,
            documents,
            audit,
            seats: Arc::default(),
            own_shares: OwnShares::default(),
            large_bodies: Arc::default(),
            requests,
            pace,
            identity: Identity::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    pub(crate) fn aggregator(&self) -> Arc<Aggregator> {
        self.inner.aggregator.clone()
    }

    pub(crate) fn seats(&self) -> Arc<seats::SeatQueue> {
        self.inner.seats.clone()
    }

    pub(crate) fn upgrades(&self) -> &Upgrades {
        &self.inner.upgrades
    }

    pub(crate) fn monitoring(&self) -> &Monitoring {
        &self.inner.monitoring
    }

    /// Has to be loaded before the server listens.
    pub(crate) fn revocations(&self) -> &Revocations {
        &self.inner.gate.revocations
    }

    /// Likewise.
    pub(crate) fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    /// An in-process client that acts as `user`, and keeps within its [`own_shares`].
    #[allow(clippy::disallowed_methods)]
    pub(crate) fn in_process_client(&self, user: User) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let server = server.clone();
            let user = user.clone();
            async move {
                let method = request.method().clone();
                let uri = request.uri().clone();
                let inner = server.inner.clone();
                let shares = &inner.own_shares;
                let _permits = shares.acquire(&inner.seats, &user, &method, &uri).await;

                let peer = Peer::InProcess(user);
                let started = std::time::Instant::now();
                let response = server.handle(request.map(Body::new), peer).await;
                let code = response.status();
                let duration_s = started.elapsed().as_secs_f64();
                standard::count_request(
                    "in-process",
                    method.as_str(),
                    Some(code.as_str()),
                    duration_s,
                );
                Ok::<_, std::convert::Infallible>(response)
            }
        });
        kube::Client::new(service, "default")
    }
}
