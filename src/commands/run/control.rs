//! `kontiki control`: the control plane alone, on any etcd v3 cluster.

pub mod access;
mod audit;
pub mod shared;
mod token_webhook;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use kontiki_admin::local::{encryption_configuration, read_text};
use kontiki_admin::{machine, net};
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki;
use kontiki_control::cluster_settings::{self, Flags};
use kontiki_control::join::client::API_PORT;
use kontiki_control::server::{ControlConfig, ControlPlane, Running};
use kontiki_control::storage::{Storage, encryption};
use kontiki_scheduler::profile::Profiles;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::process::{logging, signals};

/// Where a server of format 1 cached the cluster's keys, within its data directory.
pub const FORMAT_1_KEYS: &str = "control/pki";

/// Flags of the control plane, embedded or alone.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// Listen address of the Kubernetes API (HTTPS) [default: port 6443, on all addresses for a
    /// server, else on 127.0.0.1].
    #[arg(long)]
    pub api_listen: Option<SocketAddr>,
    /// Also listen here, and advertise this address, where pods cannot reach --api-listen.
    #[arg(long, hide = true)]
    pub api_listen_for_pods: Option<SocketAddr>,
    /// Comma-separated addresses at which clients reach this API server [default: --api-listen].
    #[arg(long, value_delimiter = ',')]
    pub api_advertise: Vec<SocketAddr>,
    /// Write an administrator's kubeconfig to this file once the API is up [default for a server:
    /// admin.kubeconfig in --data-dir].
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    access: access::Settings,
    /// File with your own keys for encryption at rest: an EncryptionConfiguration, as for
    /// kube-apiserver. Give all servers the same [default: a server encrypts the Secrets of a new
    /// cluster with a key in --data-dir].
    #[arg(long, value_name = "FILE", value_parser = encryption_configuration)]
    pub encryption_provider_config: Option<encryption::Configuration>,
    /// File with scheduler profiles: a KubeSchedulerConfiguration. Give all servers the same.
    #[arg(long, value_name = "FILE", value_parser = file(Profiles::parse))]
    pub scheduler_config: Option<Profiles>,
    #[command(flatten)]
    pub shared: shared::Settings,
    /// Lifetime of the certificates that this server issues, in seconds.
    #[arg(long, hide = true)]
    pub certificate_lifetime: Option<u64>,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    pub end_with_parent: bool,
}

/// Parses the file that a flag names.
pub fn file<T>(parse: fn(&str) -> Result<T, String>) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |path| parse(&read_text(Path::new(path))?)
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

impl Arguments {
    fn etcd_tls(&self) -> Result<rustls::ClientConfig> {
        let identity = self
            .etcd_certfile
            .as_deref()
            .zip(self.etcd_keyfile.as_deref());
        kontiki_tls::client_from_files(self.etcd_cafile.as_deref(), identity)
            .context("--etcd-cafile, --etcd-certfile or --etcd-keyfile")
    }
}

impl Settings {
    pub fn certificate_lifetime(&self) -> Duration {
        self.certificate_lifetime
            .map_or(CERTIFICATE_LIFETIME, Duration::from_secs)
    }

    /// `listen` applies when `--api-listen` is not given.
    pub fn config(&self, listen: SocketAddr, data_dir: &Path) -> ControlConfig {
        let mut config = ControlConfig::new(self.api_listen.unwrap_or(listen), data_dir);
        config.listen_for_pods = self.api_listen_for_pods;
        config.advertise.clone_from(&self.api_advertise);

        self.access.configure(&mut config);
        config
            .encryption
            .clone_from(&self.encryption_provider_config);
        config.certificate_lifetime = self.certificate_lifetime();
        config.controllers.scheduler_profiles = self.scheduler_config.clone().unwrap_or_default();
        config
    }

    pub fn check_shared(&self) -> Result<()> {
        let mut config = self.config((Ipv4Addr::UNSPECIFIED, API_PORT).into(), Path::new(""));
        Ok(shared::apply(&self.shared.flags(), &mut config)?)
    }

    /// `None` when `shutdown` comes before the store has a leader.
    pub async fn start(
        &self,
        mut config: ControlConfig,
        storage: Storage,
        leads: watch::Receiver<bool>,
        shutdown: &CancellationToken,
    ) -> Result<Option<Running>> {
        config.audit = self.access.open_audit_log()?;

        let server = format!("{}:{}", net::host_name()?, config.listen.port());
        let check = |flags: &Flags| {
            shared::apply(flags, &mut config.clone()).map_err(|error| error.to_string())
        };
        let given = self.shared.flags();
        let adopting = cluster_settings::adopt(&storage, &given, &server, check);
        let Some(flags) = shutdown.run_until_cancelled(adopting).await else {
            return Ok(None);
        };
        let flags = flags.map_err(anyhow::Error::msg)?;
        shared::apply(&flags, &mut config)?;

        let comparing = cluster_settings::report_changes(storage.clone(), flags);
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(comparing));
        tokio::select! {
            running = ControlPlane::start(config, storage, leads) => Ok(Some(running.context("cannot start the control plane")?)),
            () = shutdown.cancelled() => Ok(None),
        }
    }
}

/// Writes the administrator's kubeconfig, and returns when its certificate is due for renewal.
pub fn write_kubeconfig(control: &Running, path: &Path) -> Result<SystemTime> {
    let identity = control
        .issue_own_admin()
        .context("cannot issue the administrator's certificate")?;

    // `local` relies on this order.
    let shared = control
        .api_address()
        .map(|address| format!("https://{address}"));
    let servers: Vec<_> = shared.into_iter().chain([control.url()]).collect();
    let text = pki::kubeconfig(
        control.pki().ca_pem(),
        "kubernetes-admin",
        &identity,
        &servers,
    );

    pki::write_private(path, &text)?;
    Ok(pki::renewal_time(&identity.cert_pem)?)
}

/// Renews the administrator's kubeconfig whenever it is due or revoked, or the CAs change.
pub async fn keep_kubeconfig(control: &Running, path: &Path, mut due: SystemTime) {
    let mut authorities = control.pki().ca_changes();
    if pki::fingerprints(control.pki().ca_pem()).len() > 1 {
        // In a rotation, they may have changed since the file was written.
        due = SystemTime::UNIX_EPOCH;
    }

    loop {
        let renewing = machine::keep_renewed("the administrator's kubeconfig", due, || {
            write_kubeconfig(control, path)
        });
        tokio::select! {
            () = renewing => return,
            () = control.own_admin_revoked() => due = SystemTime::UNIX_EPOCH,
            Ok(()) = authorities.changed() => due = SystemTime::UNIX_EPOCH,
        }
    }
}

/// Runs `chores` beside the control plane until `shutdown`, and stops it. Fails if one of its tasks
/// ends first.
pub async fn serve(
    control: &Running,
    shutdown: &CancellationToken,
    chores: impl Future,
) -> Result<()> {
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
    if arguments.settings.encryption_provider_config.is_some() {
        kontiki_data_dir::format::set(&arguments.data_dir, encryption::FORMAT)?;
    }
    pki::adopt_keys(
        &arguments.data_dir.join(FORMAT_1_KEYS),
        &arguments.data_dir.join("pki"),
    )?;

    if arguments.settings.end_with_parent {
        signals::end_with_parent()?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.block_on(async {
        let shutdown = signals::shutdown()?;
        let endpoints: Vec<String> = arguments
            .etcd_servers
            .split(',')
            .map(|url| url.trim().to_owned())
            .collect();
        let storage =
            Storage::connect_by(&endpoints, arguments.etcd_tls()?).context("--etcd-servers")?;

        // This process cannot tell whether others run controllers on the same store; conditional
        // writes keep that safe.
        let (_always, leads) = watch::channel(true);
        let config = arguments
            .settings
            .config((Ipv4Addr::LOCALHOST, API_PORT).into(), &arguments.data_dir);
        let Some(running) = arguments
            .settings
            .start(config, storage, leads, &shutdown)
            .await?
        else {
            return Ok(());
        };

        match &arguments.settings.kubeconfig {
            Some(path) => {
                let due = write_kubeconfig(&running, path)?;
                serve(&running, &shutdown, keep_kubeconfig(&running, path, due)).await
            }
            None => serve(&running, &shutdown, std::future::pending::<()>()).await,
        }
    })
}
