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
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::configuration::Anonymous;
use kontiki_auth::authentication::lineage::Lineage;
use kontiki_auth::authentication::provider::Provider;
use kontiki_auth::authentication::token::Issuer;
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
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::apiserver::api::{Api, Plugins};
use crate::apiserver::audit::AuditLog;
use crate::apiserver::authorizers::Chain;
use crate::apiserver::bootstrap::Registration;
pub use crate::apiserver::bootstrap::outdated_servers;
use crate::apiserver::http::{Access, HttpServer, JoinConfig};
use crate::apiserver::pace::Announcer;
use crate::apiserver::token_webhook::TokenWebhookClient;
use crate::apiserver::{
    authorizers, bootstrap, compaction, definitions, fairness, migration, revocation, service_cidrs,
};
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
    /// This replaces the encryption keys in `pki` for the resources that it names.
    pub encryption: Option<crate::storage::encryption::Configuration>,
    /// The issuer of ServiceAccount tokens.
    pub issuer: Issuer,
    /// Whether the serving certificates of stock kubelets are verified. Those of agents always are.
    pub verifies_kubelets: bool,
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
    /// The largest size of the history of objects, in bytes. 0 keeps none.
    pub history_size_max: usize,
    /// How long the history keeps a record.
    pub history_retention: Duration,
    /// Whether controllers and scheduler run at all.
    pub run_controllers: bool,
}

impl ControlConfig {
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
            issuer: Issuer::default(),
            verifies_kubelets: true,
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
    /// That of the latest certificate from [`Self::issue_own_admin`], until it is revoked.
    own_admin: Mutex<Option<Lineage>>,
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

    /// Works like [`Self::start`]. Also runs the [optional admission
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
        let startup = Startup {
            config,
            enabled_plugins,
            storage,
            leadership,
            tasks: Tasks::default(),
            watchdog: Watchdog::default(),
        };

        // An `async fn` is compiled in the crate that awaits it, which would get its own copy of
        // the API server.
        Box::pin(startup.launch())
    }
}

/// What the steps of a start share.
struct Startup {
    config: ControlConfig,
    enabled_plugins: Vec<String>,
    storage: Storage,
    leadership: watch::Receiver<bool>,
    tasks: Tasks,
    watchdog: Watchdog,
}

impl Startup {
    async fn launch(self) -> Result<Running, StartError> {
        // A busy port or a wrong file is reported before the wait for the store.
        let config = &self.config;
        let (listeners, address) = self.bind_listeners().await?;
        let (authorizers, token_webhook) = self.open_webhooks().await?;
        for warning in &config.admission.warnings {
            tracing::warn!("admission configuration: {warning}");
        }

        // The watch caches need the encryption keys, so those come before the API.
        let advertised = advertised(config, address);
        let pki = self.open_pki().await?;
        let tls = self.serving_tls(&pki, &advertised)?;
        let keys = self.load_keys(&pki).await?;
        let api = self.start_api();

        let access = Access::new(
            self.join_config(&pki, &advertised),
            &config.providers,
            config.anonymous.clone(),
            config.verifies_kubelets,
            token_webhook,
            authorizers,
            config.audit.clone(),
        )?;
        let http = self.start_http(&api, access).await;
        for listener in listeners {
            let serving = http.clone().serve(listener, tls.clone(), self.shutdown());
            self.tasks.spawn_essential("listener", serving);
        }

        self.start_maintenance(&api, keys);
        let first = advertised.first().copied().unwrap_or(address);
        let registration = self.bootstrap(api, &pki, first);
        let clients = self.start_controllers(&http, &pki);
        tracing::info!(%address, "serving the Kubernetes API");

        // An embedding program holds the CA key anyway, so full access gives nothing away.
        let groups = vec![MASTERS.to_owned(), AUTHENTICATED.to_owned()];
        Ok(Running {
            address,
            api_address: config.api_address,
            registration,
            pki,
            client: http.in_process_client(User::new("kontiki:embedder", groups)),
            clients,
            http,
            own_admin: Mutex::new(None),
            tasks: self.tasks,
        })
    }

    /// Binds the listeners, and returns them with the address of the main one.
    async fn bind_listeners(&self) -> Result<(Vec<TcpListener>, SocketAddr), StartError> {
        let address = self.config.listen;
        let mut listeners = vec![bind(address).await?];
        if let Some(for_pods) = self.config.listen_for_pods {
            listeners.push(bind(for_pods).await?);
        }

        let bound = listeners[0].local_addr();
        let bound = bound.map_err(|source| StartError::Listen { address, source })?;
        Ok((listeners, bound))
    }

    async fn open_webhooks(&self) -> Result<(Chain, Option<TokenWebhookClient>), StartError> {
        let chain = authorizers::connect(&self.config.authorizers).await;
        let chain = chain.map_err(|error| StartError::Authorizer(error.to_string()))?;

        let open = |settings| TokenWebhookClient::open(settings, self.config.issuer.clone());
        let tokens = OptionFuture::from(self.config.token_webhook.as_ref().map(open)).await;
        let tokens = tokens
            .transpose()
            .map_err(|error| StartError::TokenWebhook(error.to_string()))?;
        Ok((chain, tokens))
    }

    async fn open_pki(&self) -> Result<Arc<ClusterPki>, PkiError> {
        let lifetime = self.config.certificate_lifetime;
        let pki = bootstrap::open_pki(&self.storage, &self.pki_folder(), lifetime).await?;
        pki.signing_key().set_issuer(self.config.issuer.clone());
        Ok(Arc::new(pki))
    }

    fn serving_tls(
        &self,
        pki: &Arc<ClusterPki>,
        advertised: &[SocketAddr],
    ) -> Result<Arc<CurrentTls<rustls::ServerConfig>>, PkiError> {
        let (hostnames, addresses) = certificate_names(&self.config, advertised);
        let given = self.config.given_tls.clone();
        let tls = CurrentTls::new(pki.clone(), move |pki| match &given {
            Some(given) => pki.given_api_tls(given),
            None => pki.api_tls(hostnames.clone(), addresses.clone()),
        });
        tls.map(Arc::new)
    }

    async fn load_keys(&self, pki: &Arc<ClusterPki>) -> Result<Follower, PkiError> {
        let config = &self.config;
        let settings = crate::rotation::Settings {
            folder: self.pki_folder(),
            given: config.encryption.clone(),
            member: config.member.clone(),
            peer_certificate_lifetime: config.admits_servers.then_some(config.certificate_lifetime),
        };
        Follower::start(settings, self.storage.clone(), pki.clone()).await
    }

    /// Starts the watch caches and the history.
    fn start_api(&self) -> Api {
        let Self { config, tasks, .. } = self;
        let api = Api::new(
            self.storage.clone(),
            config.ranges.clone(),
            config.admission.pod_security.clone(),
            Plugins::new(&self.enabled_plugins, &config.disabled_plugins),
            history_size_max(config),
            config.history_retention,
            tasks.clone(),
        );
        api.admission().set_issuer(config.issuer.clone());
        if config.controllers.disabled.contains(Part::Metrics) {
            api.caches().hide_metrics();
        }

        let journal = || api.journal().clone();
        tasks.spawn_essential("history", journal().trim_history(self.shutdown()));
        tasks.spawn_essential("history watch", journal().follow_history(self.shutdown()));

        let contact = self.storage.clone().follow_contact(self.shutdown());
        tasks.spawn_essential("contact with the store", contact);
        api
    }

    fn join_config(&self, pki: &Arc<ClusterPki>, advertised: &[SocketAddr]) -> JoinConfig {
        let (_, mut shared_addresses) = certificate_names(&self.config, advertised);
        shared_addresses.retain(|address| *address != self.config.address);

        JoinConfig {
            pki: pki.clone(),
            server_keys: self.config.admits_servers.then(|| self.pki_folder()),
            shared_addresses,
            encryption: crate::storage::encryption::digest(self.config.encryption.as_ref()),
            unstarted: Default::default(),
        }
    }

    /// Returns a server that is ready to listen: it knows which certificates are revoked.
    async fn start_http(&self, api: &Api, access: Access) -> HttpServer {
        let Self { config, tasks, .. } = self;
        let pace = Announcer::new(config.member.clone());
        let watchdog = self.watchdog.clone();
        let http = HttpServer::new(api.clone(), access, watchdog, pace.clone(), self.shutdown());
        let pace = pace.run(
            self.storage.clone(),
            self.leadership.clone(),
            config.stretches_heartbeats,
            self.shutdown(),
        );
        tasks.spawn_essential("pace of heartbeats", pace);

        let storage = self.storage.clone();
        let revocations = http.revocations().load(storage, self.shutdown());
        tasks.spawn_essential("revocations", revocations.await);

        let data_dir = config.data_dir.clone();
        let identity = http.identity().load(api.clone(), data_dir, self.shutdown());
        tasks.spawn_essential("identity", identity.await);

        let seats = http.seats();
        http.monitoring()
            .add_metrics(Arc::new(move |page| seats.write_metrics(page)));
        let seats = http.seats();
        let configure = move |schemas, levels| seats.configure(schemas, levels);
        let flow_schemas = fairness::driver::follow(api.clone(), configure, self.shutdown());
        tasks.spawn_essential("flow schemas", flow_schemas);

        tasks.spawn_essential("availability", http.aggregator().watch_availability());
        http
    }

    /// Starts the tasks that run on every server, and of which the leader's do more.
    fn start_maintenance(&self, api: &Api, keys: Follower) {
        let Self { storage, tasks, .. } = self;
        let leadership = || self.leadership.clone();

        let keys = keys.run(api.clone(), leadership(), self.shutdown());
        let definitions = definitions::follow(api.clone(), leadership(), self.shutdown());
        let compaction = compaction::run(storage.clone(), leadership(), self.shutdown());
        let collection = revocation::collect(storage.clone(), leadership(), self.shutdown());

        tasks.spawn_essential("keys", keys);
        tasks.spawn_essential("definitions", definitions);
        tasks.spawn_essential("compaction", compaction);
        tasks.spawn_essential("expired certificates", collection);

        if self.config.run_controllers {
            let defaults = fairness::driver::maintain(api.clone(), leadership(), self.shutdown());
            tasks.spawn_essential("default flow schemas", defaults);
            let migrations = migration::run(api.clone(), leadership(), self.shutdown());
            tasks.spawn_essential("storage migrations", migrations);
            let cidrs = service_cidrs::run(api.clone(), leadership(), self.shutdown());
            tasks.spawn_essential("ServiceCIDRs and IPAddresses", cidrs);
        }
    }

    /// Starts creating the objects that every cluster has, and registers this server's `address`.
    fn bootstrap(&self, api: Api, pki: &Arc<ClusterPki>, address: SocketAddr) -> Registration {
        let Self { config, tasks, .. } = self;
        let disabled = &config.controllers.disabled;

        let roles = bootstrap::create_roles(api.clone(), self.shutdown());
        tasks.spawn("default roles", roles);
        let api_services = bootstrap::create_api_services(api.clone(), self.shutdown());
        tasks.spawn("built-in APIServices", api_services);
        // Without controllers, nothing would act on their objects.
        if config.run_controllers {
            let classes = bootstrap::create_classes(api.clone(), disabled.clone(), self.shutdown());
            tasks.spawn("default classes", classes);
        }

        let name = config.advertise_name.as_ref();
        let member = config.member.as_ref();
        let registration = Registration {
            api,
            address,
            named: name.map(|name| format!("{name}:{}", address.port())),
            member: member.map(|member| member.id()),
            connected_members: member.and_then(|member| member.connected_members()),
            withdrawn: CancellationToken::new(),
        };
        let objects = bootstrap::maintain_cluster_objects(
            registration.clone(),
            pki.clone(),
            disabled.clone(),
            self.shutdown(),
        );
        tasks.spawn_essential("cluster objects", objects);
        registration
    }

    /// Returns the clients that the controllers use.
    fn start_controllers(&self, http: &HttpServer, pki: &Arc<ClusterPki>) -> ClientFactory {
        let server = http.clone();
        let clients =
            ClientFactory::new(move |name| server.in_process_client(user::component(name)));

        let mut config = self.config.clone();
        let nodes = http.revocations().clone();
        let users = http.revocations().clone();
        config.controllers.signer = Some(pki.signer_with_epochs(
            move |node| nodes.node_epoch(node),
            move |user| users.user_epoch(user),
        ));

        let leading = run_while_leading(
            config,
            pki.clone(),
            clients.clone(),
            self.storage.clone(),
            self.leadership.clone(),
            self.watchdog.clone(),
            self.shutdown(),
        );
        self.tasks
            .spawn_essential("controllers and scheduler", leading);
        clients
    }

    fn pki_folder(&self) -> PathBuf {
        self.config.data_dir.join("pki")
    }

    fn shutdown(&self) -> CancellationToken {
        self.tasks.shutdown.clone()
    }
}

impl Running {
    /// Address of the HTTPS listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address that other machines use.
    pub fn advertised(&self) -> SocketAddr {
        self.registration.address
    }

    /// [`ControlConfig::api_address`], with the API's port.
    pub fn api_address(&self) -> Option<SocketAddr> {
        self.api_address
            .map(|address| (address, self.address.port()).into())
    }

    /// The URL that other machines use.
    pub fn url(&self) -> String {
        match &self.registration.named {
            Some(named) => format!("https://{named}"),
            None => format!("https://{}", self.advertised()),
        }
    }

    /// An in-process client with full access, for embedding programs and tests. The control plane
    /// itself does not use it.
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// Makes in-process clients for controllers and scheduler, each with the rights of its role.
    pub fn clients(&self) -> ClientFactory {
        self.clients.clone()
    }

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
        let epoch = self.http.revocations().user_epoch(user::ADMINISTRATOR);
        let identity = self
            .pki
            .issue_server_admin(self.registration.member, epoch)?;

        let certificate = Certificate::from_pem(identity.cert_pem.as_bytes());
        *self.own_admin.lock() = Some(certificate.ok_or(PkiError::Unreadable)?.lineage);
        Ok(identity)
    }

    /// Waits until the latest certificate from [`Self::issue_own_admin`] or its user is revoked,
    /// and reports that once. The member's removal does not count: it covers the next one too.
    pub async fn own_admin_revoked(&self) {
        let revocations = self.http.revocations();
        let revoked = revocations.wait_for(|revoked| {
            let mut own = self.own_admin.lock();
            own.take_if(|own| revoked.check_lineage(own).is_err())
                .is_some()
        });
        revoked.await;
    }

    /// Why this server cannot decrypt objects: one reason for each such resource that has been
    /// read.
    pub fn undecryptable(&self) -> Vec<String> {
        self.registration.api.undecryptable()
    }

    /// The stored objects that are damaged, and that lists leave out: one line for each such
    /// resource that has been read.
    pub fn malformed(&self) -> Vec<String> {
        self.registration.api.malformed()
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

    /// Lets `handler` answer the messages that administrators send to `/kontiki/v1/upgrade`.
    pub fn set_upgrade_handler(
        &self,
        handler: impl Fn(bytes::Bytes) -> BoxFuture<'static, serde_json::Value> + Send + Sync + 'static,
    ) {
        self.http.upgrades().set_handler(Arc::new(handler));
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
        // Subscribe before reading, so that no change is missed.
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
