//! This program under the name `kube-apiserver`: the API server alone, as envtest starts it.
//!
//! It takes the flags that envtest and common suites pass. Any other is refused, so that no suite
//! passes while a setting that it relies on is ignored.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use kontiki_auth::admission::PLUGINS;
use kontiki_auth::pki::GivenTls;
use kontiki_control::server::{ControlConfig, ControlPlane};
use kontiki_control::storage::Storage;
use kontiki_rules::network::Networks;
use kontiki_rules::parts::{Disabled, Part};
use tokio::sync::watch;

use super::control;
use crate::process::{logging, signals};

pub const NAME: &str = "kube-apiserver";

/// Upstream's plugins that are no [`PLUGINS`] here, and always run.
const ALWAYS_ON: [&str; 6] = [
    "NamespaceLifecycle",
    "ResourceQuota",
    "MutatingAdmissionWebhook",
    "ValidatingAdmissionWebhook",
    "MutatingAdmissionPolicy",
    "ValidatingAdmissionPolicy",
];

/// Kontiki's API server for envtest, without controllers. See `kontiki dev envtest`.
#[derive(Parser, Debug)]
#[command(name = NAME, version)]
struct Arguments {
    /// Comma-separated client URLs of the store.
    #[arg(long, value_delimiter = ',', required = true)]
    etcd_servers: Vec<String>,
    #[arg(long, default_value = "127.0.0.1")]
    bind_address: IpAddr,
    #[arg(long, default_value_t = 6443)]
    secure_port: u16,
    /// Has apiserver.crt and apiserver.key, and takes this server's own files.
    #[arg(long, value_name = "DIR")]
    cert_dir: PathBuf,
    /// Another CA whose client certificates are accepted.
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    #[arg(long, value_name = "RANGE")]
    service_cluster_ip_range: Option<Networks>,
    #[arg(long, value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// Only those that are on anyway.
    #[arg(long, value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    #[arg(long, value_delimiter = ',', value_parser = ["Node", "RBAC"])]
    authorization_mode: Vec<String>,
    #[arg(long, value_parser = ["true"], num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_privileged: Option<String>,
    /// The address of the Service `kubernetes`.
    #[arg(long)]
    advertise_address: Option<IpAddr>,
    /// Not used: tokens have Kontiki's issuer and key.
    #[arg(long)]
    service_account_issuer: Vec<String>,
    /// Likewise.
    #[arg(long, value_name = "FILE")]
    service_account_key_file: Vec<PathBuf>,
    /// Likewise.
    #[arg(long, value_name = "FILE")]
    service_account_signing_key_file: Option<PathBuf>,
    /// From 4 on, debug lines are logged.
    #[arg(short, long, default_value_t = 0)]
    v: u8,
}

pub fn is_called(arguments: &[OsString]) -> bool {
    arguments
        .first()
        .is_some_and(|program| Path::new(program).file_name() == Some(NAME.as_ref()))
}

pub fn run(words: Vec<OsString>) -> Result<()> {
    let arguments = Arguments::parse_from(words);
    logging::text(if arguments.v < 4 { "info" } else { "debug" })?;
    let config = arguments.config()?;
    kontiki_data_dir::format::open(&config.data_dir)?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(async {
            let shutdown = signals::shutdown()?;
            let tls = kontiki_tls::client_from_files(None, None)?;
            let storage =
                Storage::connect_by(&arguments.etcd_servers, tls).context("--etcd-servers")?;

            let (_always, leads) = watch::channel(true);
            let Some(running) = shutdown
                .run_until_cancelled(ControlPlane::start(config, storage, leads))
                .await
            else {
                return Ok(());
            };
            control::serve(
                &running.context("cannot start the API server")?,
                &shutdown,
                std::future::pending::<()>(),
            )
            .await
        })
}

impl Arguments {
    fn config(&self) -> Result<ControlConfig> {
        let listen = SocketAddr::new(self.bind_address, self.secure_port);
        let mut config = ControlConfig::new(listen, self.cert_dir.join("kontiki"));
        config.advertise.extend(
            self.advertise_address
                .map(|address| SocketAddr::new(address, self.secure_port)),
        );
        config.given_tls = Some(self.tls()?);

        config.run_controllers = false;
        config.controllers.disabled = Disabled::from_iter([Part::Dns, Part::Metrics]);
        config.history_size_max = 0;
        // Upstream's controller manager assigns the ranges of Nodes.
        config.ranges.pods = None;
        config.ranges.services = self
            .service_cluster_ip_range
            .unwrap_or(config.ranges.services);

        let is_plugin = |name: &str| PLUGINS.iter().any(|plugin| plugin.name() == name);
        let is_on = |name: &&String| is_plugin(name) || ALWAYS_ON.contains(&name.as_str());
        if let Some(name) = self
            .enable_admission_plugins
            .iter()
            .find(|name| !is_on(name))
        {
            bail!("--enable-admission-plugins: there is no plugin {name}");
        }
        for name in &self.disable_admission_plugins {
            ensure!(
                !ALWAYS_ON.contains(&name.as_str()),
                "--disable-admission-plugins: {name} is always on"
            );
        }
        config
            .disabled_plugins
            .clone_from(&self.disable_admission_plugins);
        Ok(config)
    }

    fn tls(&self) -> Result<GivenTls> {
        let read = |path: &Path| {
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
        };
        Ok(GivenTls {
            cert_pem: read(&self.cert_dir.join("apiserver.crt"))?,
            key_pem: read(&self.cert_dir.join("apiserver.key"))?,
            client_ca_pem: self
                .client_ca_file
                .as_deref()
                .map(read)
                .transpose()?
                .unwrap_or_default(),
        })
    }
}
