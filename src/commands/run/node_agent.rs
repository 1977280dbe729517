//! `kontiki node-agent`: runs pods on this Linux machine.

mod credentials;
pub mod data_plane;
pub mod footprint;
mod front;
mod serving;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Taint;
use kontiki_admin::layout::AGENT_DIR;
use kontiki_admin::{local, machine, net};
use kontiki_data_dir::format;
use kontiki_node_agent::agent;
use kontiki_node_agent::agent::{AgentError, ClusterAccess};
use kontiki_node_agent::config::{AgentConfig, Mode, PodLimits, UpgradeHandler, flags};
use kontiki_node_agent::eviction::images::Policy;
use kontiki_node_agent::eviction::threshold;
use kontiki_node_agent::eviction::threshold::Thresholds;
use kontiki_node_agent::limits::PODS_MAX_DEFAULT;
use kontiki_node_agent::runtime::limits::{LOG_FILE_SIZE_MAX, LOG_FILES_MAX, POD_PIDS_MAX};
use kontiki_node_agent::runtime::plan::LogLimits;
use kontiki_node_agent::supervision::essential;
use kontiki_rules::ingress::source_range;
use kontiki_rules::network::{Network, Networks};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::credentials::Credentials;
pub use self::credentials::{
    are_foreign as has_foreign_credentials, are_out_of_date as are_credentials_out_of_date,
    node_name_in,
};
use self::footprint::Footprint;
use super::joining::Join;
use crate::commands::operate::image;
use crate::process::address::{LostAddress, restart_on_move};
use crate::process::spellings::{seconds, whole_seconds};
use crate::process::{config_file, logging, notify, program_text, signals};

/// The kubelet's port, at which API servers connect.
const PORT: u16 = 10250;
const RUN_DIR: &str = "/run/kontiki/node-agent";
const LOG_DIR: &str = "/var/log";
const KUBELET_DIR: &str = "/var/lib/kubelet";
const CGROUP_PARENT: &str = "kontiki";
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a thread of the blocking pool waits for work. Idle threads take turns, so with tokio's
/// ten seconds, the agent's polls of directories would keep some twenty threads alive after a burst.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    join: Join,
    #[command(flatten)]
    file: config_file::Flags,
    /// Name of this machine's Node [default: the host name].
    #[arg(long)]
    node_name: Option<String>,
    /// Credentials and API servers, instead of joining with a token; created by
    /// `kontiki kubeconfig --node NAME`.
    #[arg(long, conflicts_with = "join")]
    kubeconfig: Option<PathBuf>,
    /// Directory for pod volumes and images.
    #[arg(long, default_value = AGENT_DIR)]
    data_dir: PathBuf,
    /// Directory for container logs, in `pods` and `containers` [default: /var/log, or inside a
    /// custom --data-dir].
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
    /// Directory for CSI drivers and seccomp profiles [default: /var/lib/kubelet, or inside a
    /// custom --data-dir].
    #[arg(long, value_name = "DIR")]
    kubelet_dir: Option<PathBuf>,
    /// Directory for sockets and journals of running pods; must be on a tmpfs.
    #[arg(long, default_value = RUN_DIR)]
    run_dir: PathBuf,
    /// Parent cgroup of all pods, relative to the root of each hierarchy.
    #[arg(long, default_value = CGROUP_PARENT)]
    cgroup_parent: PathBuf,
    /// Address on which to serve container logs to API servers [default: port 10250 of --address].
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Address at which API servers reach this agent; the Node's InternalIP [default: source
    /// address of connections to them; a change is followed].
    #[arg(long)]
    address: Option<IpAddr>,
    /// The Node's InternalIP where --address is on loopback, which becomes its ExternalIP.
    #[arg(long, hide = true)]
    address_for_pods: Option<IpAddr>,
    /// Name of the bridge that pods are attached to; 15 bytes at most.
    #[arg(long, default_value = "kontiki0")]
    bridge: String,
    /// Addresses of this node's pods [default: the Node's spec.podCIDR]. Other machines only have
    /// routes to the latter.
    #[arg(long, value_name = "RANGE")]
    pod_cidr: Option<Networks>,
    /// Address on which to serve Ingresses over HTTP. The port is open only while there are any.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:80")]
    ingress_http_address: SocketAddr,
    /// Address on which to serve Ingresses over HTTPS.
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:443")]
    ingress_https_address: SocketAddr,
    /// Networks of load balancers and proxies in front of Ingresses, separated by commas. Only
    /// their `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    #[arg(long, value_name = "RANGES", value_delimiter = ',', value_parser = trusted_range)]
    ingress_trusted_proxies: Vec<Network>,
    /// Do not serve Ingresses on this node.
    #[arg(long)]
    no_ingress: bool,
    /// How pods reach those of other machines; the same for all nodes. `auto` sends packets
    /// directly to machines on the same link, and to others by WireGuard, or by VXLAN where a
    /// kernel lacks it. `vxlan` and `wireguard` are used for all machines. `routes` leaves other
    /// links to the routers, `none` all routes to another program, and `cni` the whole pod network
    /// to CNI plugins.
    #[arg(
        long,
        default_value = "auto",
        value_name = "auto|routes|vxlan|wireguard|none|cni"
    )]
    network: Mode,
    /// With --network cni: directory of the network configuration [default: /etc/cni/net.d].
    #[arg(long, value_name = "DIR")]
    cni_conf_dir: Option<PathBuf>,
    /// With --network cni: directory of the plugins [default: /opt/cni/bin].
    #[arg(long, value_name = "DIR")]
    cni_bin_dir: Option<PathBuf>,
    /// Resolver configuration for names outside the cluster [default: /etc/resolv.conf, or for
    /// pods, the servers behind systemd-resolved].
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<PathBuf>,
    /// Labels of the Node.
    #[arg(long, value_name = "KEY=VALUE,…", value_delimiter = ',', value_parser = flags::label)]
    node_labels: Vec<(String, String)>,
    /// Taints of the Node, if it is new. Change them later with `kubectl taint`.
    #[arg(long, value_name = "KEY=VALUE:EFFECT,…", value_delimiter = ',', value_parser = flags::taint)]
    register_with_taints: Vec<Taint>,
    /// Number of pods that the node accepts.
    #[arg(long, default_value_t = PODS_MAX_DEFAULT)]
    max_pods: u32,
    /// Processes and threads that a new pod may have; -1 for no limit.
    #[arg(long, value_name = "COUNT", default_value_t = POD_PIDS_MAX, value_parser = flags::pids, allow_negative_numbers = true)]
    pod_max_pids: u64,
    /// Size at which the log of a container is rotated, such as 10Mi.
    #[arg(long, value_name = "SIZE", default_value_t = LOG_FILE_SIZE_MAX, value_parser = flags::size)]
    container_log_max_size: u64,
    /// Log files to keep of a container, including the current one.
    #[arg(long, value_name = "COUNT", default_value_t = LOG_FILES_MAX, value_parser = clap::value_parser!(u32).range(2..))]
    container_log_max_files: u32,
    /// Resources that pods cannot request, such as cpu=500m,memory=1Gi. Repeated amounts add up.
    #[arg(
        long,
        visible_alias = "kube-reserved",
        value_name = "RESOURCE=AMOUNT,…"
    )]
    #[arg(value_delimiter = ',', value_parser = flags::reserved)]
    system_reserved: Vec<flags::Reserved>,
    /// Namespaced sysctls that pods may set besides the safe ones, such as
    /// net.core.somaxconn,kernel.msg*.
    #[arg(long, value_name = "PATTERN,…", value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    /// Evict pods while the node has less available than this, in the kubelet's syntax.
    #[arg(long, value_name = "SIGNAL<AMOUNT,…", default_value = threshold::DEFAULT)]
    eviction_hard: Thresholds,
    /// Start removing unused images when their disk is this full; 100 waits for --eviction-hard.
    #[arg(long, value_name = "PERCENT", default_value_t = Policy::DEFAULT.high_percent)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
    image_gc_high_threshold: u8,
    /// Stop removing unused images when their disk is this full.
    #[arg(long, value_name = "PERCENT", default_value_t = Policy::DEFAULT.low_percent)]
    image_gc_low_threshold: u8,
    /// Keep new images for at least this long [default: 2m].
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    minimum_image_ttl_duration: Option<Duration>,
    /// Seconds between renewals of the node's Lease [default: 1. Without --lease-duration, up to 10
    /// when a cluster of more than 100 nodes asks for it].
    #[arg(long, value_parser = seconds)]
    lease_renew: Option<f64>,
    /// Seconds without a renewal after which the Lease expires. The node then stops the pods of
    /// StatefulSets that ask for fencing, so that the cluster can start them on other nodes
    /// [default: four renewals, or 4 with a --lease-renew of up to 2].
    #[arg(long, value_parser = whole_seconds::<u64>)]
    lease_duration: Option<u64>,
    /// Image to import at startup: NAME=PATH of a rootfs tar, docker archive or OCI layout.
    /// Repeatable.
    #[arg(long, value_name = "NAME=PATH")]
    image: Vec<String>,
    #[command(flatten)]
    registries: image::registries::Arguments,
    #[command(flatten)]
    upgrade: crate::upgrade::endpoint::Flags,
    /// Seconds that pods get to stop when systemd shuts the machine down; 0 leaves them to systemd.
    #[arg(long, default_value_t = 30, value_parser = whole_seconds::<u32>)]
    shutdown_grace_period: u32,
    /// Run the static pods whose manifests are in this directory.
    #[arg(long, value_name = "DIR")]
    pod_manifest_path: Option<PathBuf>,
    /// Remove all pods on shutdown, instead of leaving them running for the next agent.
    #[arg(long)]
    remove_pods_at_exit: bool,
    /// Remove the pods that a dead agent left behind, and exit.
    #[arg(long, hide = true)]
    only_remove_pods: bool,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    end_with_parent: bool,
    /// Log level: debug, info, warn or error.
    #[arg(long, default_value = "info")]
    log_level: String,
}

fn default_lease_s(renew_s: f64) -> u64 {
    if renew_s <= 2.0 {
        4
    } else {
        (4.0 * renew_s).ceil() as u64
    }
}

/// Without time for a second attempt, one lost request would stop the fenced pods.
fn check_lease(renew_s: f64, duration_s: u64) -> Result<()> {
    if renew_s <= 0.0 {
        bail!("--lease-renew must be more than 0 seconds");
    }
    if (duration_s as f64) < 2.0 * renew_s {
        bail!(
            "--lease-duration {duration_s} is too short: it must be at least twice --lease-renew, which is {renew_s}"
        );
    }
    Ok(())
}

pub fn run(arguments: &Arguments) -> Result<()> {
    logging::text(&arguments.log_level)?;
    check_lease(arguments.renew_s(), arguments.lease_s())?;
    if arguments.network != Mode::Cni
        && (arguments.cni_conf_dir.is_some() || arguments.cni_bin_dir.is_some())
    {
        bail!("--cni-conf-dir and --cni-bin-dir need --network cni");
    }
    if arguments.image_gc_low_threshold >= arguments.image_gc_high_threshold {
        bail!("--image-gc-low-threshold must be less than --image-gc-high-threshold");
    }
    if let Some(path) = &arguments.resolv_conf {
        std::fs::read_to_string(path)
            .with_context(|| format!("--resolv-conf {}", path.display()))?;
    }

    if !arguments.only_remove_pods
        && let Some(reason) = kontiki_node_agent::check::refusal(&arguments.data_dir)
    {
        bail!("{reason}");
    }

    // A mistake in these files must not keep pods from being removed.
    let registries = (!arguments.only_remove_pods)
        .then(|| arguments.registries.read())
        .transpose()?;
    format::check(&arguments.data_dir)?;

    if arguments.end_with_parent {
        signals::end_with_parent()?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_keep_alive(BLOCKING_THREAD_IDLE_MAX)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    runtime.spawn(program_text::unmap_after_start());
    runtime.block_on(async {
        let shutdown = signals::shutdown()?;
        for image in &arguments.image {
            image::import_argument(&arguments.data_dir, image)?;
        }

        let config = tokio::select! {
            config = arguments.config(&shutdown) => config?,
            // Joining may wait for the cluster.
            () = shutdown.cancelled() => return Ok(()),
        };

        // Only now, so that a refused join leaves nothing behind.
        local::open_agent_dir(&arguments.data_dir)?;
        let Some(registries) = registries else {
            return agent::remove_pods(&config).await.context("node agent");
        };

        let _lock = local::lock_to_run(&arguments.data_dir).await?;
        Footprint::record(&config)?;
        let images = registries.open_store(&arguments.data_dir)?;

        // Not later, or an agent whose servers are away would hold up the machine's boot.
        notify::State::Ready.send();
        let ended = match agent::run(config.clone(), Arc::new(images), shutdown.clone()).await {
            Err(AgentError::Outdated { why }) => {
                tracing::warn!("{why}: restarting");
                signals::restart(&shutdown);
                Ok(())
            }
            ended => ended.context("node agent"),
        };

        if arguments.remove_pods_at_exit && !signals::is_restarting() {
            agent::remove_pods(&config).await.context("node agent")?;
        }
        ended
    })
}

impl Arguments {
    fn renew_s(&self) -> f64 {
        self.lease_renew.unwrap_or(1.0)
    }

    fn lease_s(&self) -> u64 {
        self.lease_duration
            .unwrap_or_else(|| default_lease_s(self.renew_s()))
    }

    async fn config(&self, shutdown: &CancellationToken) -> Result<AgentConfig> {
        let upgrades = self
            .upgrade
            .endpoint(&self.data_dir, self.end_with_parent, shutdown)?;
        let (node_name, cluster, renewal) = self.identity().await?;
        let lost = LostAddress::open(&self.data_dir);
        let address = match self.address {
            Some(address) => {
                lost.forget();
                address
            }
            None if self.only_remove_pods => Ipv4Addr::LOCALHOST.into(),
            None => follow_address(cluster.clone(), lost, shutdown).await?,
        };

        let shutdown = shutdown.clone();
        match renewal {
            Renewal::None => {}
            Renewal::ServerCertificate(access) => {
                tokio::spawn(
                    shutdown.run_until_cancelled_owned(serving::keep_address(access, address)),
                );
            }
            Renewal::Credentials(credentials) => {
                tokio::spawn(shutdown.run_until_cancelled_owned(essential(
                    "credentials",
                    credentials.keep(address),
                )));
            }
        }

        let mut config = AgentConfig::new(node_name, &self.data_dir, &self.run_dir, cluster);
        config.version = crate::version::VERSION;
        config.upgrade_handler = Some(UpgradeHandler(Arc::new(upgrades.handler())));
        config.cgroup_parent.clone_from(&self.cgroup_parent);
        config.data_plane_arguments =
            (!self.remove_pods_at_exit).then(|| data_plane::arguments(&self.log_level));
        config.listen = self.listen.unwrap_or(SocketAddr::new(address, PORT));
        config.address = address;
        config.address_for_pods = self.address_for_pods;
        config.bridge.clone_from(&self.bridge);
        config.pod_cidr = self.pod_cidr;
        config.lease_duration = Duration::from_secs(self.lease_s());
        config.follows_pace = self.lease_renew.is_none() && self.lease_duration.is_none();
        config.ingress_http = (!self.no_ingress).then_some(self.ingress_http_address);
        config.ingress_https = (!self.no_ingress).then_some(self.ingress_https_address);
        config.ingress_trusted_proxies = self.ingress_trusted_proxies.clone();

        // Other data directories are for several agents on one machine.
        let or_usual = |given: &Option<PathBuf>, usual: &str| {
            let usual = (self.data_dir.as_os_str() == AGENT_DIR).then(|| usual.into());
            given.clone().or(usual).map(std::path::absolute).transpose()
        };
        config.log_dir = or_usual(&self.log_dir, LOG_DIR).context("--log-dir")?;
        config.kubelet_dir = or_usual(&self.kubelet_dir, KUBELET_DIR).context("--kubelet-dir")?;

        config.shutdown_grace = Duration::from_secs(self.shutdown_grace_period.into());
        config.manifest_dir.clone_from(&self.pod_manifest_path);
        config.labels = self.node_labels.iter().cloned().collect();
        config.taints.clone_from(&self.register_with_taints);
        config.capacity.pods = Some(self.max_pods);
        let logs = LogLimits {
            file_size_max: self.container_log_max_size,
            files_max: self.container_log_max_files,
        };
        config.pod_limits = PodLimits {
            pids: Some(self.pod_max_pids),
            logs,
        };
        config.reserved.clone_from(&self.system_reserved);
        config
            .unsafe_sysctls
            .clone_from(&self.allowed_unsafe_sysctls);

        config.resolv_conf.clone_from(&self.resolv_conf);
        config.network = self.network;
        config.cni.config_dir = self.cni_conf_dir.clone().unwrap_or(config.cni.config_dir);
        config.cni.bin_dir = self.cni_bin_dir.clone().unwrap_or(config.cni.bin_dir);
        config.eviction_hard.clone_from(&self.eviction_hard);
        config.image_collection = Policy {
            high_percent: self.image_gc_high_threshold,
            low_percent: self.image_gc_low_threshold,
            age_min: self
                .minimum_image_ttl_duration
                .unwrap_or(Policy::DEFAULT.age_min),
        };
        config.lease_renew_interval =
            Duration::try_from_secs_f64(self.renew_s()).context("--lease-renew")?;
        Ok(config)
    }

    /// The node's name and credentials.
    async fn identity(&self) -> Result<(String, watch::Receiver<ClusterAccess>, Renewal)> {
        let host_name = net::host_name()?;
        if self.only_remove_pods {
            // No API server is contacted, so expired credentials do not matter.
            return Ok((
                self.node_name.clone().unwrap_or(host_name),
                footprint::no_access(),
                Renewal::None,
            ));
        }

        if let Some(path) = &self.kubeconfig {
            let (sender, access) = watch::channel(
                ClusterAccess::from_kubeconfig(path)
                    .await
                    .context("--kubeconfig")?,
            );
            return Ok((
                self.node_name.clone().unwrap_or(host_name),
                access,
                Renewal::ServerCertificate(sender),
            ));
        }

        let credentials = Credentials::open(
            &self.data_dir,
            &self.join,
            self.node_name.as_deref(),
            &host_name,
        )
        .await?;
        Ok((
            credentials.node_name.clone(),
            credentials.access(),
            Renewal::Credentials(Box::new(credentials)),
        ))
    }
}

/// What the agent renews while it runs.
enum Renewal {
    None,
    ServerCertificate(watch::Sender<ClusterAccess>),
    Credentials(Box<Credentials>),
}

/// The source address of connections to the API servers, once there is a route. When it changes,
/// the agent restarts.
async fn follow_address(
    cluster: watch::Receiver<ClusterAccess>,
    lost: LostAddress,
    shutdown: &CancellationToken,
) -> Result<IpAddr> {
    let find = move || {
        let urls: Vec<_> = cluster
            .borrow()
            .servers
            .iter()
            .map(|server| server.cluster_url.to_string())
            .collect();
        let mut found = Err(anyhow::anyhow!("there is no API server"));
        for url in urls {
            // Loopback is the last resort: the first server may be on this machine.
            match machine::address_towards(&url) {
                Ok(address) if !address.is_loopback() => return Ok(address),
                other => found = found.or(other),
            }
        }
        found
    };

    let mut is_logged = false;
    loop {
        match lost.returned().map_or_else(&find, Ok) {
            Ok(address) => {
                return restart_on_move(address, lost, move || find().ok(), shutdown.clone())
                    .map(|()| address);
            }
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(
                    "cannot determine this machine's address yet, waiting; --address sets it: {error:#}"
                );
            }
            Err(_) => tokio::time::sleep(ROUTE_POLL_INTERVAL).await,
        }
    }
}

fn trusted_range(text: &str) -> Result<Network, &'static str> {
    source_range(text.trim()).ok_or("expected an address, or a network such as 10.0.0.0/8")
}

#[cfg(test)]
mod tests {
    use super::{check_lease, default_lease_s};

    #[test]
    fn any_renewal_interval_works_without_a_duration() {
        assert_eq!([0.5, 2.0, 2.1, 10.0].map(default_lease_s), [4, 4, 9, 40]);
    }

    #[test]
    fn a_lease_outlasts_a_lost_renewal() {
        for (renew_s, duration_s, is_valid) in [
            (1.0, 20, true),
            (10.0, 20, true),
            (10.0, 19, false),
            (1.0, 0, false),
            (0.0, 20, false),
            (-1.0, 20, false),
        ] {
            assert_eq!(
                check_lease(renew_s, duration_s).is_ok(),
                is_valid,
                "{renew_s} {duration_s}"
            );
        }
    }
}
