//! `kontiki control`: the control plane alone, on any etcd v3 cluster.

mod audit;
mod token_webhook;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use kontiki_control::apiserver::etcd::Storage;
use kontiki_control::auth::authentication::provider::{self, Provider};
use kontiki_control::auth::authorization::chain::{self, Authorizer};
use kontiki_control::join::client::API_PORT;
use kontiki_control::limits::CERTIFICATE_LIFETIME;
use kontiki_control::pki;
use kontiki_control::scheduler::profile::Profiles;
use kontiki_control::server::PodNetwork;
use kontiki_control::server::{AdmissionConfiguration, ControlConfig, ControlPlane, Running};
use kontiki_rules::network::{Network, Networks};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{etcd, logging, machine, signals};

/// Where a server of format 1 cached the cluster's keys, within its data directory.
pub const FORMAT_1_KEYS: &str = "control/pki";

/// Flags of the control plane, embedded or alone.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// Listen address of the Kubernetes API (HTTPS) [default: port 6443, on all addresses for a server, else on
    /// 127.0.0.1].
    #[arg(long)]
    pub api_listen: Option<SocketAddr>,
    /// Also listen here, and advertise this address, where pods cannot reach --api-listen.
    #[arg(long, hide = true)]
    pub api_listen_for_pods: Option<SocketAddr>,
    /// Comma-separated addresses at which clients reach this API server [default: --api-listen].
    #[arg(long, value_delimiter = ',')]
    pub api_advertise: Vec<SocketAddr>,
    /// Write an administrator's kubeconfig to this file once the API is up [default for a server: admin.kubeconfig in
    /// --data-dir].
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// File with the OpenID Connect providers whose tokens are accepted: an AuthenticationConfiguration, as for
    /// kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = file(provider::read))]
    pub authentication_config: Option<List<Provider>>,
    #[command(flatten)]
    token_webhook: token_webhook::Settings,
    /// File with webhooks that authorize requests before or after RBAC: an AuthorizationConfiguration, as for
    /// kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = file(chain::read))]
    pub authorization_config: Option<List<Authorizer>>,
    /// File with the defaults and exemptions of PodSecurity: an AdmissionConfiguration, as for kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = admission_configuration)]
    pub admission_control_config_file: Option<AdmissionConfiguration>,
    #[command(flatten)]
    audit: audit::Settings,
    /// File with scheduler profiles: a KubeSchedulerConfiguration. Give all servers the same.
    #[arg(long, value_name = "FILE", value_parser = file(Profiles::parse))]
    pub scheduler_config: Option<Profiles>,
    /// Addresses of all pods; the same for all servers. Each node gets 256 of them. Must not contain addresses of machines.
    /// For dual stack, add an IPv6 network: 10.244.0.0/16,fd00:244::/56.
    #[arg(long, value_name = "RANGE", default_value = "10.244.0.0/16")]
    pub pod_network: PodNetwork,
    /// Cluster IPs of Services; the same for all servers, from the first start on. For dual stack, add an IPv6 network:
    /// 10.96.0.0/16,fd00:96::/112.
    #[arg(long, value_name = "RANGE", default_value = "10.96.0.0/16")]
    pub service_network: Networks,
    /// Unused IPv4 networks on the link of the nodes, such as 192.168.1.224/28. Each Service of type LoadBalancer gets one
    /// address [default: they share the addresses of the nodes].
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = ipv4_network)]
    pub load_balancer_pool: Vec<Network>,
    /// Seconds without a heartbeat after which a node becomes NotReady. After a start, an election or an outage of the
    /// servers, nodes get at least 40 to return.
    #[arg(long, default_value_t = 4)]
    pub node_grace: u64,
    /// Seconds before pods without their own toleration are evicted from a node that is NotReady. Pods with local volumes
    /// stay [default: 0 for replicas that another node can take, 300 for all other pods].
    #[arg(long)]
    pub unreachable_toleration: Option<i64>,
    /// Lifetime of the certificates that this server issues, in seconds.
    #[arg(long, hide = true)]
    pub certificate_lifetime: Option<u64>,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    pub end_with_parent: bool,
}

/// A list that is one value of a flag. clap would take a plain `Vec` for a repeated flag.
type List<T> = Vec<T>;

fn ipv4_network(text: &str) -> Result<Network, &'static str> {
    Network::parse(text).filter(|network| network.first().is_ipv4()).ok_or("not an IPv4 network")
}

/// Parses the file that a flag names.
fn file<T>(parse: fn(&str) -> Result<T, String>) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |path| parse(&read_text(Path::new(path))?)
}

fn read_text(path: &Path) -> Result<String, String> {
    std::fs::read(path).and_then(kontiki_encodings::text::decode).map_err(|error| error.to_string())
}

/// Paths in the file are relative to its directory.
fn admission_configuration(path: &str) -> Result<AdmissionConfiguration, String> {
    let directory = Path::new(path).parent().unwrap_or(Path::new(""));
    AdmissionConfiguration::read(&read_text(Path::new(path))?, |other| read_text(&directory.join(other)))
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Comma-separated client URLs of the store, Kontiki's or etcd's.
    #[arg(long, default_value = "http://127.0.0.1:2379")]
    etcd_servers: String,
    /// CA certificate that verifies the store's servers.
    #[arg(long, value_name = "FILE")]
    etcd_cafile: Option<PathBuf>,
    /// Client certificate for the store.
    #[arg(long, value_name = "FILE", requires = "etcd_keyfile")]
    etcd_certfile: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "etcd_certfile")]
    etcd_keyfile: Option<PathBuf>,
    /// Directory for this server's keys and certificates.
    #[arg(long, default_value = "/var/lib/kontiki/control")]
    data_dir: PathBuf,
    #[command(flatten)]
    settings: Settings,
    /// Log level: debug, info, warn or error.
    #[arg(long, default_value = "info")]
    log_level: String,
}

impl Settings {
    pub fn certificate_lifetime(&self) -> Duration {
        self.certificate_lifetime.map_or(CERTIFICATE_LIFETIME, Duration::from_secs)
    }

    /// `listen` applies when `--api-listen` is not given.
    pub fn config(&self, listen: SocketAddr, data_dir: &Path) -> ControlConfig {
        let mut config = ControlConfig::new(self.api_listen.unwrap_or(listen), data_dir);
        config.listen_for_pods = self.api_listen_for_pods;
        config.advertise.clone_from(&self.api_advertise);
        config.ranges.pods = Some(self.pod_network);
        config.ranges.services = self.service_network;
        config.ranges.load_balancers.clone_from(&self.load_balancer_pool);
        config.controllers.load_balancer_pool.clone_from(&self.load_balancer_pool);
        config.providers = self.authentication_config.clone().unwrap_or_default();
        config.token_webhook = self.token_webhook.webhook();
        config.admission = self.admission_control_config_file.clone().unwrap_or_default();
        config.authorizers = self.authorization_config.clone().unwrap_or_else(chain::built_in);
        config.certificate_lifetime = self.certificate_lifetime();
        config.controllers.scheduler_profiles = self.scheduler_config.clone().unwrap_or_default();
        config.controllers.node_grace = Duration::from_secs(self.node_grace);
        config.controllers.unreachable_toleration_s = self.unreachable_toleration;
        config.controllers.force_remove_after = Some(Duration::from_secs(self.node_grace));
        config
    }

    /// `None` when `shutdown` comes before the store has a leader.
    pub async fn start(
        &self,
        mut config: ControlConfig,
        storage: Storage,
        leads: watch::Receiver<bool>,
        shutdown: &CancellationToken,
    ) -> Result<Option<Running>> {
        let (pods, services) = (self.pod_network.0, self.service_network);
        if pods.iter().zip(services.iter()).any(|(pods, services)| pods.overlaps(services)) {
            anyhow::bail!("--pod-network and --service-network overlap");
        }
        if services.ipv6.is_some() && pods.ipv6.is_none() {
            anyhow::bail!("--service-network has an IPv6 network, so --pod-network needs one too");
        }
        config.audit = self.audit.open()?;
        tokio::select! {
            running = ControlPlane::start(config, storage, leads) => Ok(Some(running.context("cannot start the control plane")?)),
            () = shutdown.cancelled() => Ok(None),
        }
    }
}

/// Writes the administrator's kubeconfig, and returns when its certificate is due for renewal.
pub fn write_kubeconfig(control: &Running, path: &Path) -> Result<SystemTime> {
    let identity = control.pki().issue_admin().context("cannot issue the administrator's certificate")?;
    let server = format!("https://{}", control.advertised());
    let text = pki::kubeconfig(control.pki().ca_pem(), "kubernetes-admin", &identity, &[server]);
    pki::write_private(path, &text)?;
    Ok(pki::renewal_time(&identity.cert_pem)?)
}

/// Renews the administrator's kubeconfig whenever it is due.
pub async fn keep_kubeconfig(control: &Running, path: &Path, due: SystemTime) {
    machine::keep_renewed("the administrator's kubeconfig", due, || write_kubeconfig(control, path)).await;
}

/// Runs `chores` beside the control plane until `shutdown`, and stops it. Fails if one of its tasks ends first.
pub async fn serve(control: &Running, shutdown: &CancellationToken, chores: impl Future) -> Result<()> {
    let served = tokio::select! {
        biased;
        () = shutdown.cancelled() => Ok(()),
        failure = control.failed() => Err(failure).context("the control plane has failed"),
        _ = chores => Err(anyhow::anyhow!("the renewal of certificates has ended")),
    };
    control.shutdown().await;
    served
}

pub fn run(arguments: &Arguments) -> Result<()> {
    logging::text(&arguments.log_level)?;
    kontiki_data_dir::format::open(&arguments.data_dir)?;
    pki::adopt_keys(&arguments.data_dir.join(FORMAT_1_KEYS), &arguments.data_dir.join("pki"))?;
    if arguments.settings.end_with_parent {
        signals::end_with_parent()?;
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start the async runtime")?;
    runtime.block_on(async {
        let shutdown = signals::shutdown()?;
        let endpoints: Vec<String> = arguments.etcd_servers.split(',').map(|url| url.trim().to_owned()).collect();
        let tls = etcd::tls(&arguments.etcd_cafile, &arguments.etcd_certfile, &arguments.etcd_keyfile)?;
        let storage = Storage::connect_with(&endpoints, Some(&tls)).context("--etcd-servers")?;
        // This process cannot tell whether others run controllers on the same store; conditional writes keep that safe.
        let (_always, leads) = watch::channel(true);
        let config = arguments.settings.config((Ipv4Addr::LOCALHOST, API_PORT).into(), &arguments.data_dir);
        let Some(running) = arguments.settings.start(config, storage, leads, &shutdown).await? else { return Ok(()) };
        match &arguments.settings.kubeconfig {
            Some(path) => {
                let due = write_kubeconfig(&running, path)?;
                serve(&running, &shutdown, keep_kubeconfig(&running, path, due)).await
            }
            None => serve(&running, &shutdown, std::future::pending::<()>()).await,
        }
    })
}
