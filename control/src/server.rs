//! Runs the control plane: watch caches and API server always, controllers and scheduler while this
//! server leads.
//!
//! [`ControlPlane::start`] returns once HTTPS is served. Requests that need the store wait for its
//! leader, or get 503.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use kontiki_auth::authentication::configuration::Anonymous;
use kontiki_auth::authentication::provider::Provider;
use kontiki_auth::authentication::user;
use kontiki_auth::authentication::user::{AUTHENTICATED, MASTERS};
use kontiki_auth::authentication::webhook::TokenWebhook;
use kontiki_auth::authorization::chain;
use kontiki_auth::authorization::chain::Authorizer;
use kontiki_auth::pki::{ClusterPki, CurrentTls, Identity, PkiError};
use kontiki_controllers::watchdog::Watchdog;
use kontiki_controllers::{ClientFactory, ControllersConfig};
use kontiki_encodings::metrics::Page;
pub use kontiki_kinds::admission::configuration::Configuration as AdmissionConfiguration;
pub use kontiki_kinds::catalog::PodNetwork;
use kontiki_kinds::catalog::{Ranges, User};
use kontiki_rules::parts::Part;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::apiserver::api::{Api, Plugins};
use crate::apiserver::audit::AuditLog;
use crate::apiserver::bootstrap::Registration;
use crate::apiserver::http::{Access, HttpServer, JoinConfig};
use crate::apiserver::pace::Announcer;
use crate::apiserver::token_webhook::TokenWebhookClient;
use crate::apiserver::{authorizers, bootstrap, compaction, definitions, revocation};
use crate::local_member::LocalMember;
use crate::rotation::Follower;
use crate::storage::Storage;
pub use crate::tasks::TaskFailure;
use crate::tasks::Tasks;

/// Configuration of a control plane.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// Address of the HTTPS listener. Port 0 picks a free one: see [`Running::address`].
    pub listen: SocketAddr,
    /// A second listener, through which pods reach a server that is on loopback.
    pub listen_for_pods: Option<SocketAddr>,
    /// Addresses that clients use; the first goes into `endpoints/kubernetes`. Defaults to the
    /// listener's.
    pub advertise: Vec<SocketAddr>,
    /// This machine's address, used when the listener binds to all interfaces.
    pub address: IpAddr,
    /// A DNS name of this machine, which agents and kubeconfigs then use. It must be one of
    /// `names`.
    pub advertise_name: Option<String>,
    /// A virtual address of the leading server, for certificates and kubeconfigs. The embedding
    /// program holds it.
    pub api_address: Option<Ipv4Addr>,
    /// Additional names and addresses for the serving certificate.
    pub names: Vec<String>,
    /// The cluster's keys are cached in its `pki` subdirectory.
    pub data_dir: PathBuf,
    /// Lets other servers join through this one. Requires the store's keys in `pki`.
    pub admits_servers: bool,
    /// The store member in this process, if there is one.
    pub member: Option<Arc<dyn LocalMember>>,
    /// For the resources that it names, replaces the encryption keys in `pki`.
    pub encryption: Option<crate::storage::encryption::Configuration>,
    /// OpenID Connect providers whose tokens are accepted.
    pub providers: Vec<Provider>,
    /// Where requests need no credentials; `None` leaves that to authorization.
    pub anonymous: Option<Anonymous>,
    /// Is asked about all other tokens.
    pub token_webhook: Option<TokenWebhook>,
    pub authorizers: Vec<Authorizer>,
    pub admission: AdmissionConfiguration,
    /// The names of admission plugins that do not run.
    pub disabled_plugins: Vec<String>,
    /// Replaces the certificate that the cluster's CA would issue.
    pub given_tls: Option<kontiki_auth::pki::GivenTls>,
    pub audit: Option<AuditLog>,
    /// Lifetime of issued certificates.
    pub certificate_lifetime: Duration,
    pub ranges: Ranges,
    pub controllers: ControllersConfig,
    /// Whether the nodes of a large cluster are asked for fewer heartbeats, which lengthens their
    /// grace period.
    pub stretches_heartbeats: bool,
    /// Of the history of objects, in bytes. 0 keeps none.
    pub history_size_max: usize,
    /// How long the history keeps a record.
    pub history_retention: Duration,
    /// Whether controllers and scheduler run at all.
    pub run_controllers: bool,
}

impl ControlConfig {
    #[must_use]
    pub fn new(listen: SocketAddr, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            listen,
            listen_for_pods: None,
            advertise: Vec::new(),
            address: Ipv4Addr::LOCALHOST.into(),
            advertise_name: None,
            api_address: None,
            names: Vec::new(),
            data_dir: data_dir.into(),
            admits_servers: false,
            member: None,
            encryption: None,
            providers: Vec::new(),
            anonymous: None,
            token_webhook: None,
            authorizers: chain::built_in(),
            admission: AdmissionConfiguration::default(),
            disabled_plugins: Vec::new(),
            given_tls: None,
            audit: None,
            certificate_lifetime: kontiki_auth::limits::CERTIFICATE_LIFETIME,
            ranges: Ranges::default(),
            controllers: ControllersConfig::default(),
            stretches_heartbeats: true,
            history_size_max: crate::limits::RECORDS_SIZE_DEFAULT,
            history_retention: crate::limits::RECORDS_AGE_MAX,
            run_controllers: true,
        }
    }
}

/// Why a control plane did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error("kubeconfig of an authorization webhook: {0}")]
    Authorizer(String),
    #[error("kubeconfig of the authentication webhook: {0}")]
    TokenWebhook(String),
    #[error(transparent)]
    Pki(#[from] PkiError),
}

/// Starts control planes.
#[derive(Debug)]
pub struct ControlPlane;

/// A running control plane. Dropping it does not stop it: call [`Running::shutdown`], also after
/// [`Running::failed`].
pub struct Running {
    api_address: Option<Ipv4Addr>,
    address: SocketAddr,
    registration: Registration,
    pki: Arc<ClusterPki>,
    client: kube::Client,
    clients: ClientFactory,
    http: HttpServer,
    member: Option<u64>,
    tasks: Tasks,
}

impl ControlPlane {
    /// `storage` is [`Storage::new`] over a store in this process, or [`Storage::connect`].
    /// Controllers run while `leadership` is `true`; a single control plane sends `true` once.
    ///
    /// Waits for a store with a leader, which holds the cluster's keys.
    ///
    /// # Errors
    /// When the port is in use or the keys cannot be opened.
    pub fn start(
        config: ControlConfig,
        storage: Storage,
        leadership: watch::Receiver<bool>,
    ) -> BoxFuture<'static, Result<Running, StartError>> {
        Self::start_with_plugins(config, Vec::new(), storage, leadership)
    }

    /// Like [`Self::start`]. Also runs the [optional admission
    /// plugins](kontiki_auth::admission::OPTIONAL_PLUGINS) of these names.
    ///
    /// # Errors
    /// Likewise.
    #[inline(never)]
    pub fn start_with_plugins(
        config: ControlConfig,
        enabled_plugins: Vec<String>,
        storage: Storage,
        leadership: watch::Receiver<bool>,
    ) -> BoxFuture<'static, Result<Running, StartError>> {
        // An `async fn` is compiled in the crate that awaits it, which would get its own copy of
        // the API server.
        Box::pin(Self::launch(config, enabled_plugins, storage, leadership))
    }

    async fn launch(
        config: ControlConfig,
        enabled_plugins: Vec<String>,
        storage: Storage,
        leadership: watch::Receiver<bool>,
    ) -> Result<Running, StartError> {
        let listener = bind(config.listen).await?;
        let listener_for_pods = OptionFuture::from(config.listen_for_pods.map(bind))
            .await
            .transpose()?;
        let address = listener.local_addr().map_err(|source| StartError::Listen {
            address: config.listen,
            source,
        })?;
        let authorizers = authorizers::connect(&config.authorizers)
            .await
            .map_err(StartError::Authorizer)?;
        let token_webhook =
            OptionFuture::from(config.token_webhook.as_ref().map(TokenWebhookClient::open)).await;
        let token_webhook = token_webhook
            .transpose()
            .map_err(StartError::TokenWebhook)?;
        for warning in &config.admission.warnings {
            tracing::warn!("admission configuration: {warning}");
        }
        let advertised = advertised(&config, address);
        let (tasks, watchdog) = (Tasks::default(), Watchdog::default());
        let shutdown = &tasks.shutdown;

        let folder = config.data_dir.join("pki");
        let pki =
            Arc::new(bootstrap::open_pki(&storage, &folder, config.certificate_lifetime).await?);
        let (hostnames, addresses) = certificate_names(&config, &advertised);
        let shared_addresses = addresses
            .iter()
            .copied()
            .filter(|address| *address != config.address)
            .collect();
        let given_tls = config.given_tls.clone();
        let tls = Arc::new(CurrentTls::new(pki.clone(), move |pki| match &given_tls {
            Some(given) => pki.given_api_tls(given),
            None => pki.api_tls(hostnames.clone(), addresses.clone()),
        })?);
        let key_settings = crate::rotation::Settings {
            folder: config.data_dir.join("pki"),
            given: config.encryption.clone(),
            member: config.member.clone(),
            peer_certificate_lifetime: config.admits_servers.then_some(config.certificate_lifetime),
        };
        let keys = Follower::start(key_settings, storage.clone(), pki.clone()).await?;

        let pod_security = config.admission.pod_security.clone();
        let api = Api::new(
            storage.clone(),
            config.ranges.clone(),
            pod_security,
            Plugins::new(&enabled_plugins, &config.disabled_plugins),
            history_size_max(&config),
            config.history_retention,
            tasks.clone(),
        );
        let disabled = config.controllers.disabled.clone();
        if disabled.contains(Part::Metrics) {
            api.caches().hide_metrics();
        }
        tasks.spawn_essential(
            "history",
            api.journal().clone().trim_history(shutdown.clone()),
        );
        tasks.spawn_essential(
            "history watch",
            api.journal().clone().follow_history(shutdown.clone()),
        );
        let server_keys = config.admits_servers.then_some(folder);
        let encryption = crate::storage::encryption::digest(config.encryption.as_ref());
        let join = JoinConfig {
            pki: pki.clone(),
            server_keys,
            shared_addresses,
            encryption,
            unstarted: Default::default(),
        };
        let access = Access::new(
            join,
            &config.providers,
            config.anonymous.clone(),
            token_webhook,
            authorizers,
            config.audit.clone(),
        )?;
        let pace = Announcer::new(config.member.clone());
        let http = HttpServer::new(
            api.clone(),
            access,
            watchdog.clone(),
            pace.clone(),
            shutdown.clone(),
        );
        let pace = pace.run(
            storage.clone(),
            leadership.clone(),
            config.stretches_heartbeats,
            shutdown.clone(),
        );
        tasks.spawn_essential("pace of heartbeats", pace);
        let server = http.clone();
        let clients =
            ClientFactory::new(move |name| server.in_process_client(user::component(name)));
        // An embedding program holds the CA key anyway, so full access gives nothing away.
        let groups = vec![MASTERS.to_owned(), AUTHENTICATED.to_owned()];
        let client = http.in_process_client(User::new("kontiki:embedder", groups));
        tasks.spawn_essential(
            "revocations",
            http.revocations()
                .load(storage.clone(), shutdown.clone())
                .await,
        );
        let identity = http
            .identity()
            .load(api.clone(), config.data_dir.clone(), shutdown.clone())
            .await;
        tasks.spawn_essential("identity", identity);
        tasks.spawn_essential("availability", http.aggregator().watch_availability());
        for listener in [listener].into_iter().chain(listener_for_pods) {
            tasks.spawn_essential(
                "listener",
                http.clone().serve(listener, tls.clone(), shutdown.clone()),
            );
        }
        tasks.spawn_essential(
            "keys",
            keys.run(api.clone(), leadership.clone(), shutdown.clone()),
        );
        tasks.spawn_essential(
            "definitions",
            definitions::follow(api.clone(), leadership.clone(), shutdown.clone()),
        );
        let first = advertised.first().copied().unwrap_or(address);
        tasks.spawn(
            "default roles",
            bootstrap::create_roles(api.clone(), shutdown.clone()),
        );
        tasks.spawn(
            "built-in APIServices",
            bootstrap::create_api_services(api.clone(), shutdown.clone()),
        );
        if config.run_controllers {
            // Without controllers, nothing would act on their objects.
            tasks.spawn(
                "default classes",
                bootstrap::create_classes(api.clone(), disabled.clone(), shutdown.clone()),
            );
        }
        let named = config
            .advertise_name
            .as_ref()
            .map(|name| format!("{name}:{}", first.port()));
        let registration = Registration {
            api,
            address: first,
            named,
            withdrawn: CancellationToken::new(),
        };
        let objects = bootstrap::maintain_cluster_objects(
            registration.clone(),
            pki.ca_pem().to_owned(),
            disabled,
            shutdown.clone(),
        );
        tasks.spawn_essential("cluster objects", objects);
        tasks.spawn_essential(
            "compaction",
            compaction::run(storage.clone(), leadership.clone(), shutdown.clone()),
        );
        let collection = revocation::collect(storage.clone(), leadership.clone(), shutdown.clone());
        tasks.spawn_essential("expired certificates", collection);
        let (member, api_address) = (
            config.member.as_ref().map(|member| member.id()),
            config.api_address,
        );

        let (mut config, revocations) = (config, http.revocations().clone());
        config.controllers.signer =
            Some(pki.signer_with_epochs(move |node| revocations.epoch(node)));
        let leading = run_while_leading(
            config,
            pki.clone(),
            clients.clone(),
            storage,
            leadership,
            watchdog,
            shutdown.clone(),
        );
        tasks.spawn_essential("controllers and scheduler", leading);
        tracing::info!(%address, "serving the Kubernetes API");
        Ok(Running {
            address,
            api_address,
            registration,
            pki,
            client,
            clients,
            http,
            member,
            tasks,
        })
    }
}

impl Running {
    /// Address of the HTTPS listener.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address that other machines use.
    #[must_use]
    pub fn advertised(&self) -> SocketAddr {
        self.registration.address
    }

    /// [`ControlConfig::api_address`], with the API's port.
    #[must_use]
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api_address
            .map(|address| (address, self.address.port()).into())
    }

    /// The URL that other machines use.
    #[must_use]
    pub fn url(&self) -> String {
        format!(
            "https://{}",
            self.registration
                .named
                .clone()
                .unwrap_or_else(|| self.advertised().to_string())
        )
    }

    /// An in-process client with full access, for embedding programs and tests. The control plane
    /// itself does not use it.
    #[must_use]
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// In-process clients for controllers and scheduler, each with the rights of its role.
    #[must_use]
    pub fn clients(&self) -> ClientFactory {
        self.clients.clone()
    }

    #[must_use]
    pub fn pki(&self) -> &ClusterPki {
        &self.pki
    }

    /// An administrator's kubeconfig for these URLs (`https://host:port`); the first is the
    /// default.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub fn admin_kubeconfig(&self, servers: &[String]) -> Result<String, PkiError> {
        self.pki.admin_kubeconfig(servers)
    }

    /// The certificate for this server's own `admin.kubeconfig`. It is revoked when the server's
    /// member is removed.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub fn issue_own_admin(&self) -> Result<Identity, PkiError> {
        self.member.map_or_else(
            || self.pki.issue_admin(),
            |member| self.pki.issue_member_admin(member),
        )
    }

    /// Why this server cannot decrypt objects: one reason for each such resource that has been
    /// read.
    #[must_use]
    pub fn undecryptable(&self) -> Vec<String> {
        self.registration.api.undecryptable()
    }

    /// Lets `source` add to each page of `/metrics`. It must not block.
    pub fn add_metrics(&self, source: impl Fn(&mut Page) + Send + Sync + 'static) {
        self.http.monitoring().add_metrics(Arc::new(source));
    }

    /// Lets `survey` tell `/kontiki/v1/status` the state of the store's members.
    pub fn set_survey(
        &self,
        survey: impl Fn() -> BoxFuture<'static, Result<serde_json::Value, String>>
        + Send
        + Sync
        + 'static,
    ) {
        self.http.monitoring().set_survey(Arc::new(survey));
    }

    /// Waits until a task has ended that the control plane cannot do without. The program should
    /// then exit, so that another server takes over and this one is restarted.
    pub async fn failed(&self) -> TaskFailure {
        self.tasks.failed().await
    }

    /// Stops controllers and listener; requests in flight get a moment to finish.
    pub async fn shutdown(&self) {
        self.registration.withdraw().await;
        let _ = tokio::time::timeout(crate::limits::DRAIN_TIMEOUT * 2, self.tasks.stop()).await;
    }
}

async fn bind(address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| StartError::Listen { address, source })
}

fn history_size_max(config: &ControlConfig) -> usize {
    let quota = config.member.as_ref().and_then(|member| member.quota());
    let share =
        quota.and_then(|quota| usize::try_from(quota / crate::limits::RECORDS_QUOTA_DIVISOR).ok());
    config.history_size_max.min(share.unwrap_or(usize::MAX))
}

fn advertised(config: &ControlConfig, bound: SocketAddr) -> Vec<SocketAddr> {
    if !config.advertise.is_empty() {
        return config.advertise.clone();
    }
    // 0.0.0.0 is not routable.
    let ip = if bound.ip().is_unspecified() {
        config.address
    } else {
        bound.ip()
    };
    config
        .listen_for_pods
        .into_iter()
        .chain([SocketAddr::new(ip, bound.port())])
        .collect()
}

fn certificate_names(
    config: &ControlConfig,
    advertised: &[SocketAddr],
) -> (Vec<String>, Vec<std::net::IpAddr>) {
    let mut addresses: Vec<std::net::IpAddr> = advertised.iter().map(SocketAddr::ip).collect();
    addresses.extend([
        config.address,
        bootstrap::kubernetes_service_ip(&config.ranges),
    ]);
    addresses.extend(config.api_address.map(IpAddr::from));
    let mut hostnames = Vec::new();
    for name in &config.names {
        match name.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => hostnames.push(name.clone()),
        }
    }
    (hostnames, addresses)
}

/// Runs controllers and scheduler while this server leads.
async fn run_while_leading(
    config: ControlConfig,
    pki: Arc<ClusterPki>,
    clients: ClientFactory,
    storage: Storage,
    mut leadership: watch::Receiver<bool>,
    watchdog: Watchdog,
    shutdown: CancellationToken,
) {
    let mut controllers = config.controllers.clone();
    while !shutdown.is_cancelled() {
        tokio::select! {
            () = shutdown.cancelled() => return,
            led = wait_for_leadership(&mut leadership, true) => if !led {
                return shutdown.cancelled().await;
            },
        }
        let term = shutdown.child_token();
        let mut authorities = pki.ca_changes();
        pki.ca_pem().clone_into(&mut controllers.root_ca_pem);
        controllers.steady_revision = config
            .member
            .as_ref()
            .and_then(|member| member.steady_revision());
        let mut restores = storage.restores().subscribe();
        let work = async {
            if config.run_controllers {
                kontiki_controllers::lead(&clients, &controllers, &watchdog, &term).await;
            }
        };
        let watch_leadership = async {
            tokio::select! {
                () = term.cancelled() => {}
                true = wait_for_leadership(&mut leadership, false) => term.cancel(),
                // Their caches never go back to an older version of an object, so they start anew.
                Ok(()) = restores.changed() => term.cancel(),
                // They publish the CAs that they were started with.
                Ok(()) = authorities.changed() => term.cancel(),
            }
        };
        tracing::info!("became leader, starting controllers and scheduler");
        tokio::join!(work, watch_leadership);
        tracing::info!("no longer leader, stopped controllers and scheduler");
    }
}

/// Waits until leadership is `wanted`; `false` once the sender is gone.
async fn wait_for_leadership(leadership: &mut watch::Receiver<bool>, wanted: bool) -> bool {
    leadership.wait_for(|leads| *leads == wanted).await.is_ok()
}
