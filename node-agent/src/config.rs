//! Configuration of the node agent.

pub mod flags;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Taint;
use kontiki_rules::network::{Network, Networks};
use serde_json::Value;
use tokio::sync::watch;

use self::flags::Reserved;
use crate::client::access::ClusterAccess;
use crate::eviction::images::Policy;
use crate::eviction::threshold::Thresholds;
use crate::io::files::Files;
use crate::limits::PODS_MAX_DEFAULT;
use crate::runtime::Cni;
use crate::runtime::plan::LogLimits;

#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// Name of this machine's Node object.
    pub node_name: String,
    /// The program's version, which the Node reports as that of its runtime.
    pub version: &'static str,
    /// Persistent data: pod volumes, container file systems and logs, in `pods/`, `scratch/` and
    /// `logs/`.
    pub data_dir: PathBuf,
    /// Sockets and journals of the runtime. Must be on a tmpfs.
    pub run_dir: PathBuf,
    /// Relative to the root of each cgroup hierarchy, e.g. `kontiki/node-1`.
    pub cgroup_parent: PathBuf,
    /// Changes when certificates are renewed and when servers come and go.
    pub cluster: watch::Receiver<ClusterAccess>,
    /// Address of the kubelet's API. Port 0 selects a free port, which the Node object reports.
    pub listen: SocketAddr,
    /// The Node's `InternalIP`, at which API servers reach this agent.
    pub address: IpAddr,
    /// The `InternalIP` instead, where `address` is on loopback and pods cannot reach it.
    pub address_for_pods: Option<IpAddr>,
    /// Name of the pod network's bridge, at most 15 bytes.
    pub bridge: String,
    /// Replaces the ranges that the cluster has assigned to this node.
    pub pod_cidr: Option<Networks>,
    /// How the pods of other nodes are reached.
    pub network: Mode,
    /// These settings are for [`Mode::Cni`].
    pub cni: Cni,
    /// The servers of cluster DNS, instead of the address of its Service.
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Replaces the machine's resolver configuration, for pods and for cluster DNS.
    pub resolv_conf: Option<PathBuf>,
    /// Where Ingresses are served over HTTP and HTTPS, while there are any.
    pub ingress_http: Option<SocketAddr>,
    pub ingress_https: Option<SocketAddr>,
    /// The proxies in front of Ingresses whose `X-Forwarded-For` and `X-Forwarded-Proto` are
    /// believed.
    pub ingress_trusted_proxies: Vec<Network>,
    pub capacity: CapacityOverrides,
    pub pod_limits: PodLimits,
    /// How much of each resource must stay available. Otherwise pods are evicted.
    pub eviction_hard: Thresholds,
    pub image_collection: Policy,
    /// Additional labels of the Node object.
    pub labels: BTreeMap<String, String>,
    /// The taints of a new Node object. An agent cannot change them later.
    pub taints: Vec<Taint>,
    pub reserved: Vec<Reserved>,
    /// Names or patterns that pods may set besides the safe ones.
    pub unsafe_sysctls: Vec<String>,
    pub lease_renew_interval: Duration,
    /// Time without a renewal after which the node's lease expires.
    pub lease_duration: Duration,
    /// Whether a slower [pace](kontiki_rules::heartbeat) that the cluster announces replaces these
    /// two.
    pub follows_pace: bool,
    pub status_interval: Duration,
    /// Such as `/var/log`. `None` keeps container logs in the data directory.
    pub log_dir: Option<PathBuf>,
    /// Such as `/var/lib/kubelet`. `None` is `kubelet` in the data directory.
    pub kubelet_dir: Option<PathBuf>,
    /// How long pods get to stop when the machine shuts down. Zero leaves them to the init system.
    pub shutdown_grace: Duration,
    /// The manifests of static pods.
    pub manifest_dir: Option<PathBuf>,
    /// Program and leading arguments of the shim. Defaults to this program.
    pub shim_command: Option<Vec<String>>,
    /// With these arguments, the shim's program runs a [`DataPlane`](crate::agent::DataPlane), and
    /// the node goes on serving while the agent restarts. `None` ends DNS and Ingresses with the
    /// agent.
    pub data_plane_arguments: Option<Vec<String>>,
    /// Without one, the agent does not serve `kontiki upgrade`.
    pub upgrade_handler: Option<UpgradeHandler>,
}

/// Answers the messages that administrators send to `/kontiki/v1/upgrade`.
#[derive(Clone)]
pub struct UpgradeHandler(pub Arc<dyn Fn(Bytes) -> BoxFuture<'static, Value> + Send + Sync>);

impl std::fmt::Debug for UpgradeHandler {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("UpgradeHandler")
    }
}

/// Capacity to report instead of the detected one.
#[derive(Debug, Clone, Copy, Default)]
pub struct CapacityOverrides {
    pub cpu_milli: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub pods: Option<u32>,
}

/// What the node imposes on every new pod.
#[derive(Debug, Clone, Copy, Default)]
pub struct PodLimits {
    /// Processes and threads. `None` is the runtime's default.
    pub pids: Option<u64>,
    pub logs: LogLimits,
}

impl AgentConfig {
    pub(crate) fn internal_address(&self) -> IpAddr {
        self.address_for_pods.unwrap_or(self.address)
    }

    /// Defaults for a node of this name, on loopback addresses.
    pub fn new(
        node_name: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        run_dir: impl Into<PathBuf>,
        cluster: watch::Receiver<ClusterAccess>,
    ) -> Self {
        let node_name = node_name.into();
        let data_dir = data_dir.into();
        Self {
            version: env!("CARGO_PKG_VERSION"),
            cgroup_parent: Path::new("kontiki").join(&node_name),
            // Persistent volumes are known to the cluster by their path.
            data_dir: std::path::absolute(&data_dir).unwrap_or(data_dir),
            run_dir: run_dir.into(),
            cluster,
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            address: IpAddr::from([127, 0, 0, 1]),
            address_for_pods: None,
            bridge: "kontiki0".to_owned(),
            pod_cidr: None,
            network: Mode::default(),
            cni: Cni {
                config_dir: "/etc/cni/net.d".into(),
                bin_dir: "/opt/cni/bin".into(),
            },
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: None,
            ingress_http: None,
            ingress_https: None,
            ingress_trusted_proxies: Vec::new(),
            capacity: CapacityOverrides {
                pods: Some(PODS_MAX_DEFAULT),
                ..CapacityOverrides::default()
            },
            pod_limits: PodLimits::default(),
            eviction_hard: Thresholds::default(),
            image_collection: Policy::DEFAULT,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            reserved: Vec::new(),
            unsafe_sysctls: Vec::new(),
            lease_renew_interval: Duration::from_secs(1),
            lease_duration: Duration::from_secs(4),
            follows_pace: true,
            status_interval: Duration::from_secs(300),
            log_dir: None,
            kubelet_dir: None,
            shutdown_grace: Duration::ZERO,
            manifest_dir: None,
            shim_command: None,
            data_plane_arguments: None,
            upgrade_handler: None,
            node_name,
        }
    }

    pub fn files(&self) -> Files {
        let mut files = Files::new(self.data_dir.clone(), self.run_dir.clone());
        if let Some(dir) = &self.log_dir {
            files = files.with_logs_in(dir);
        }
        if let Some(dir) = &self.kubelet_dir {
            files = files.with_kubelet_dir(dir);
        }
        files
    }
}

/// `kontiki node-agent --network`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Direct routes to machines on the same link, and tunnels to others: WireGuard if both have
    /// it, else VXLAN.
    #[default]
    Auto,
    /// The node has only direct routes, to machines on the same link. Routers must know the way to
    /// others.
    Routes,
    /// Tunnels to all machines.
    Vxlan,
    /// Encrypted tunnels to all machines.
    WireGuard,
    /// Something else takes care of the routes.
    None,
    /// CNI plugins connect the pods.
    Cni,
}

impl FromStr for Mode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "routes" => Ok(Self::Routes),
            "vxlan" => Ok(Self::Vxlan),
            "wireguard" => Ok(Self::WireGuard),
            "cni" => Ok(Self::Cni),
            "none" => Ok(Self::None),
            _ => Err("must be auto, routes, vxlan, wireguard, cni or none"),
        }
    }
}
