//! This program under the name `kube-apiserver`: the API server alone, as envtest starts it.
//!
//! It takes the flags that envtest and common suites pass. Any other is refused, so that no suite
//! passes while a setting that it relies on is ignored.

mod controllers;

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use kontiki_auth::admission::{OPTIONAL_PLUGINS, PLUGINS};
use kontiki_auth::pki::GivenTls;
use kontiki_control::server::{ControlConfig, ControlPlane};
use kontiki_control::storage::Storage;
use kontiki_encodings::literal;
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

/// Upstream's other plugins. A suite may disable them, but not count on them.
const ABSENT: [&str; 14] = [
    "AlwaysAdmit",
    "AlwaysDeny",
    "AlwaysPullImages",
    "DenyServiceExternalIPs",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "NodeDeclaredFeatureValidator",
    "PodGroupProtection",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

/// Kontiki's API server for envtest, without controllers. See `kontiki dev envtest`.
#[derive(Parser, Debug)]
// As in pflag, the last value of a flag counts, and lists add up.
#[command(name = NAME, version, args_override_self = true)]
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
    /// OwnerReferencesPermissionEnforcement, and those that are on anyway.
    #[arg(long, value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    #[arg(long, value_delimiter = ',', value_parser = ["Node", "RBAC"], conflicts_with = "authorization_config")]
    authorization_mode: Vec<String>,
    #[command(flatten)]
    access: control::access::Settings,
    #[command(flatten)]
    controllers: controllers::Settings,
    /// Only true.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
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
    let arguments = Arguments::parse_from(words.into_iter().map(with_dashes));
    logging::text(if arguments.v < 4 { "info" } else { "debug" })?;
    arguments.check()?;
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
            let plugins = arguments.enable_admission_plugins.clone();
            let starting = ControlPlane::start_with_plugins(config, plugins, storage, leads);
            let Some(running) = shutdown.run_until_cancelled(starting).await else {
                return Ok(());
            };
            let running = running.context("cannot start the API server")?;

            let controllers = arguments.controllers.run(&running, &shutdown);
            control::serve(&running, &shutdown, controllers).await
        })
}

/// Upstream also takes underscores in the name of a flag.
fn with_dashes(word: OsString) -> OsString {
    let Some(flag) = word.to_str().filter(|word| word.starts_with("--")) else {
        return word;
    };
    let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
    (name.replace('_', "-") + value).into()
}

impl Arguments {
    /// Refuses what upstream refuses, and what would have no effect.
    fn check(&self) -> Result<()> {
        let privileged = self.allow_privileged.as_deref();
        ensure!(
            privileged.is_none_or(|value| literal::boolean(value) == Some(true)),
            "--allow-privileged: only true is supported"
        );

        self.controllers.check()?;

        // An empty value is an empty list.
        let is_given = |name: &&String| !name.is_empty();
        let enabled = self.enable_admission_plugins.iter().filter(is_given);
        let disabled = self.disable_admission_plugins.iter().filter(is_given);
        let is_known = |name: &str| {
            let mut plugins = PLUGINS.iter().chain(OPTIONAL_PLUGINS);
            plugins.any(|plugin| plugin.name() == name)
                || ALWAYS_ON.contains(&name)
                || ABSENT.contains(&name)
        };

        for name in enabled {
            ensure!(
                is_known(name),
                "--enable-admission-plugins: plugin {name:?} is unknown"
            );
            ensure!(
                !ABSENT.contains(&name.as_str()),
                "--enable-admission-plugins: Kontiki has no plugin {name}"
            );
            ensure!(
                !self.disable_admission_plugins.contains(name),
                "{name} is in both --enable-admission-plugins and --disable-admission-plugins"
            );
        }

        for name in disabled {
            ensure!(
                is_known(name),
                "--disable-admission-plugins: plugin {name:?} is unknown"
            );
            ensure!(
                !ALWAYS_ON.contains(&name.as_str()),
                "--disable-admission-plugins: {name} is always on"
            );
        }
        Ok(())
    }

    fn config(&self) -> Result<ControlConfig> {
        let listen = SocketAddr::new(self.bind_address, self.secure_port);
        let mut config = ControlConfig::new(listen, self.cert_dir.join("kontiki"));
        config.advertise.extend(
            self.advertise_address
                .map(|address| SocketAddr::new(address, self.secure_port)),
        );
        config.given_tls = Some(self.tls()?);

        self.access.configure(&mut config);
        config.audit = self.access.open_audit_log()?;

        config.run_controllers = self.controllers.includes_all();
        self.controllers.configure(&mut config.controllers);
        config.controllers.disabled = Disabled::from_iter([Part::Dns, Part::Metrics]);
        config.history_size_max = 0;
        // Upstream's controller manager assigns the ranges of Nodes.
        config.ranges.pods = None;
        config.ranges.services = self
            .service_cluster_ip_range
            .unwrap_or(config.ranges.services);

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

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> Result<Arguments> {
        let line = format!("{NAME} --etcd-servers=a --cert-dir=a {flags}");
        let words = line.split_whitespace().map(OsString::from);
        let arguments = Arguments::try_parse_from(words.map(with_dashes))?;
        arguments.check()?;
        Ok(arguments)
    }

    #[test]
    fn the_last_value_counts_and_lists_add_up() {
        let arguments = parse(
            "--service-cluster-ip-range=10.0.0.0/24 --service-cluster-ip-range 10.217.0.0/16 \
             --cert_dir=b_c --etcd-servers=b,c --allow-privileged=false --allow-privileged=1 \
             --v=2 -v 4 --enable-admission-plugins= --disable-admission-plugins=AlwaysPullImages",
        )
        .unwrap();

        let range = arguments.service_cluster_ip_range.unwrap();
        assert_eq!(range.ipv4.to_string(), "10.217.0.0/16");
        assert_eq!(arguments.cert_dir, Path::new("b_c"));
        assert_eq!(arguments.etcd_servers, ["a", "b", "c"]);
        assert_eq!(arguments.v, 4);
    }

    #[test]
    fn a_setting_that_would_be_ignored_is_refused() {
        for (flags, expected) in [
            ("--disable-admission-plugins=ServiceAcount", "is unknown"),
            ("--enable-admission-plugins=priority", "is unknown"),
            ("--enable-admission-plugins=AlwaysDeny", "has no plugin"),
            ("--disable-admission-plugins=ResourceQuota", "is always on"),
            (
                "--disable-admission-plugins=Priority --enable-admission-plugins=Priority",
                "in both",
            ),
            ("--allow-privileged --allow-privileged=false", "only true"),
            ("--controllers=job-controller,jobs", "\"jobs\" is unknown"),
            ("--audit-log-path=a", "--audit-policy-file"),
        ] {
            let error = parse(flags).unwrap_err().to_string();
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }
}
