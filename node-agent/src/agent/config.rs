//! Configuration of the node agent.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use k8s_openapi::api::core::v1::Taint;
use kontiki_rules::network::Network;
use kube::config::{KubeConfigOptions, Kubeconfig};
use tokio::sync::watch;

use super::AgentError;
use super::flags::Reserved;
use crate::io::files::Files;
use crate::limits::PODS_MAX_DEFAULT;
use crate::network::routes::Networks;
use crate::network::routes::table::Mode;
use crate::node::eviction::images::Policy;
use crate::node::eviction::threshold::Thresholds;
use crate::runtime::Cni;
use crate::runtime::plan::LogLimits;

#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// Name of this machine's Node object.
    pub node_name: String,
    /// Persistent data: pod volumes, container file systems and logs, in `pods/`, `scratch/` and `logs/`.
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
    /// For [`Mode::Cni`].
    pub cni: Cni,
    /// The servers of cluster DNS, instead of the address of its Service.
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    /// Replaces the machine's resolver configuration, for pods and for cluster DNS.
    pub resolv_conf: Option<PathBuf>,
    /// Where Ingresses are served over HTTP and HTTPS, while there are any.
    pub ingress_http: Option<SocketAddr>,
    pub ingress_https: Option<SocketAddr>,
    /// The proxies in front of Ingresses whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
    pub ingress_trusted_proxies: Vec<Network>,
    pub capacity: CapacityOverrides,
    pub pod_limits: PodLimits,
    /// How much of each resource must stay available. Otherwise pods are evicted.
    pub eviction_hard: Thresholds,
    pub image_collection: Policy,
    /// Additional labels of the Node object.
    pub labels: BTreeMap<String, String>,
    /// Of a new Node object. An agent cannot change them later.
    pub taints: Vec<Taint>,
    pub reserved: Vec<Reserved>,
    /// Names or patterns that pods may set besides the safe ones.
    pub unsafe_sysctls: Vec<String>,
    pub lease_renew_interval: Duration,
    /// Time without a renewal after which the node's lease expires.
    pub lease_duration: Duration,
    /// Whether a slower [pace](kontiki_rules::heartbeat) that the cluster announces replaces these two.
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
            cni: Cni { config_dir: "/etc/cni/net.d".into(), bin_dir: "/opt/cni/bin".into() },
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: None,
            ingress_http: None,
            ingress_https: None,
            ingress_trusted_proxies: Vec::new(),
            capacity: CapacityOverrides { pods: Some(PODS_MAX_DEFAULT), ..CapacityOverrides::default() },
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
            node_name,
        }
    }

    pub fn files(&self) -> Files {
        let files = Files::new(self.data_dir.clone(), self.run_dir.clone());
        let files = self.log_dir.as_deref().into_iter().fold(files, Files::with_logs_in);
        self.kubelet_dir.as_deref().into_iter().fold(files, Files::with_kubelet_dir)
    }
}

/// The cluster's API servers, and the TLS identity of the agent's server.
#[derive(Debug, Clone)]
pub struct ClusterAccess {
    /// One per API server. When a connection fails, the next server is tried at once.
    pub servers: Vec<kube::Config>,
    /// The agent's server certificate and key, and the authority that signs its clients' certificates, as PEM.
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
    pub client_authority: Vec<u8>,
}

impl ClusterAccess {
    /// Takes every cluster entry as an API server of the same cluster, and the current context's user as the identity.
    pub async fn from_kubeconfig(path: &Path) -> Result<Self, AgentError> {
        let invalid = |what: String| AgentError::Config { what: format!("{}: {what}", path.display()) };
        let file = Kubeconfig::read_from(path).map_err(|error| invalid(error.to_string()))?;
        let context_name = file.current_context.clone();
        let context =
            file.contexts.iter().find(|context| Some(&context.name) == context_name.as_ref()).or(file.contexts.first());
        let context =
            context.and_then(|context| context.context.clone()).ok_or_else(|| invalid("no context".to_owned()))?;
        let mut names: Vec<String> = file.clusters.iter().map(|cluster| cluster.name.clone()).collect();
        // Clients start with the first server, which should be the current context's.
        names.sort_by_key(|name| *name != context.cluster);
        let mut servers = Vec::with_capacity(names.len());
        for name in names {
            let options =
                KubeConfigOptions { context: context_name.clone(), cluster: Some(name), user: context.user.clone() };
            servers.push(
                kontiki_kubeconfig::direct(file.clone(), &options).await.map_err(|error| invalid(error.to_string()))?,
            );
        }
        let user = file
            .auth_infos
            .iter()
            .find(|user| Some(&user.name) == context.user.as_ref())
            .and_then(|user| user.auth_info.clone());
        let user = user.ok_or_else(|| invalid("the context's user is not in the file".to_owned()))?;
        let fields = serde_json::to_value(&user).map_err(|error| invalid(error.to_string()))?;
        let client_authority =
            servers.first().and_then(|server| server.root_cert.as_ref()).map(|chain| pem("CERTIFICATE", chain));
        Ok(Self {
            servers,
            certificate: pem_field(&fields, "client-certificate").map_err(invalid)?,
            key: pem_field(&fields, "client-key").map_err(invalid)?,
            client_authority: client_authority.ok_or_else(|| invalid("no certificate authority".to_owned()))?,
        })
    }
}

/// A kubeconfig's `<name>-data` (base64) or `<name>` (a path), as PEM.
fn pem_field(user: &serde_json::Value, name: &str) -> Result<Vec<u8>, String> {
    if let Some(data) = user.get(format!("{name}-data")).and_then(serde_json::Value::as_str) {
        return base64::engine::general_purpose::STANDARD.decode(data).map_err(|error| format!("{name}-data: {error}"));
    }
    let path = user.get(name).and_then(serde_json::Value::as_str).ok_or_else(|| format!("no {name}"))?;
    std::fs::read(path).map(kontiki_encodings::text::unmarked).map_err(|error| format!("{path}: {error}"))
}

fn pem(label: &str, ders: &[Vec<u8>]) -> Vec<u8> {
    let mut out = String::new();
    for der in ders {
        out.push_str(&format!("-----BEGIN {label}-----\n"));
        let text = base64::engine::general_purpose::STANDARD.encode(der);
        for line in text.as_bytes().chunks(64) {
            out.push_str(&String::from_utf8_lossy(line));
            out.push('\n');
        }
        out.push_str(&format!("-----END {label}-----\n"));
    }
    out.into_bytes()
}
