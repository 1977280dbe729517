//! `kontiki kubeconfig`: credentials for administrators and node agents, signed by the cluster's certificate authority.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_control::limits::CERTIFICATE_LIFETIME;
use kontiki_control::pki::{ClusterPki, write_private};
use kube::api::{Api, ListParams};
use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::etcd::Access;
use crate::net;
use crate::server::DATA_DIR;

/// Asked for the keys on a machine without a server's default directory.
const LOCAL_STORE: &str = "http://127.0.0.1:2379";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Data directory of a server on this machine; holds the cluster's keys.
    #[arg(long, default_value = DATA_DIR)]
    data_dir: PathBuf,
    /// Read the keys from the store at these comma-separated client URLs instead. They are not written to this machine.
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    etcd_servers: Vec<String>,
    #[command(flatten)]
    access: Access,
    /// Comma-separated URLs of the API servers; each gets its own cluster and context.
    #[arg(long, value_delimiter = ',', default_value = "https://127.0.0.1:6443")]
    servers: Vec<String>,
    /// Create credentials for the node agent of this name instead of an administrator.
    #[arg(long)]
    node: Option<String>,
    /// Comma-separated addresses of the node, for clients that verify its certificate by address, such as Prometheus.
    #[arg(long, requires = "node", value_delimiter = ',')]
    node_addresses: Vec<IpAddr>,
    /// Write to this file, readable only by this user, instead of standard output.
    #[arg(long)]
    out: Option<PathBuf>,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let fetch = |endpoints: &[String]| net::current_thread()?.block_on(in_store(endpoints, &arguments.access));
    let pki = if !arguments.etcd_servers.is_empty() {
        fetch(&arguments.etcd_servers)?
    } else if arguments.data_dir == Path::new(DATA_DIR) && !arguments.data_dir.exists() {
        let context = format!("no server in {DATA_DIR}: give its --data-dir, or the store with --etcd-servers");
        fetch(&[LOCAL_STORE.to_owned()]).context(context)?
    } else {
        on_disk(&arguments.data_dir)?
    };
    let text = match &arguments.node {
        None => pki.admin_kubeconfig(&arguments.servers)?,
        Some(node) => pki.agent_kubeconfig_at(node, &arguments.node_addresses, &arguments.servers)?,
    };
    match &arguments.out {
        Some(path) => write_private(path, &text).with_context(|| format!("cannot write {}", path.display())),
        None => {
            print!("{text}");
            Ok(())
        }
    }
}

fn on_disk(data_dir: &Path) -> Result<ClusterPki> {
    kontiki_data_dir::format::check(data_dir)?;
    let found = ClusterPki::cached(&data_dir.join("pki"), CERTIFICATE_LIFETIME)?;
    found.with_context(|| {
        format!(
            "no cluster keys in {}: give a server's --data-dir, or the store with --etcd-servers",
            data_dir.display()
        )
    })
}

/// Reads the keys from the first endpoint that can be reached.
async fn in_store(endpoints: &[String], access: &Access) -> Result<ClusterPki> {
    let mut last = None;
    for endpoint in endpoints {
        match access.connect(endpoint.trim()).await {
            Ok(connection) => {
                let pki = ClusterPki::fetch(KvClient::new(connection), CERTIFICATE_LIFETIME).await;
                return pki.context("cannot read the cluster's keys");
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.context("--etcd-servers names no endpoint")?)
}

/// The current context of the file that [`read`] finds.
pub async fn load(path: Option<&Path>) -> Result<kube::Config> {
    kontiki_kubeconfig::direct(read(path)?, &KubeConfigOptions::default()).await.context("invalid kubeconfig")
}

/// Reads `path`, or else KUBECONFIG, or else the kubeconfig of a server on this machine.
pub fn read(path: Option<&Path>) -> Result<Kubeconfig> {
    if let Some(path) = path {
        return Kubeconfig::read_from(path).with_context(|| format!("--kubeconfig {}", path.display()));
    }
    if let Some(file) = Kubeconfig::from_env().context("KUBECONFIG")? {
        return Ok(file);
    }
    let own = Path::new(DATA_DIR).join("admin.kubeconfig");
    Kubeconfig::read_from(&own)
        .with_context(|| format!("cannot read {}; set --kubeconfig or KUBECONFIG", own.display()))
}

/// The number of ready nodes, as seen by the API server that sees the fewest. Fails unless all `servers` are ready.
pub async fn ready_nodes(path: &Path, servers: usize) -> Result<usize> {
    let file = Kubeconfig::read_from(path).context("cannot read the kubeconfig")?;
    if file.contexts.len() < servers {
        bail!("{} has {} API servers, expected {servers}", path.display(), file.contexts.len());
    }
    let mut ready = usize::MAX;
    for context in &file.contexts {
        let options = KubeConfigOptions { context: Some(context.name.clone()), ..KubeConfigOptions::default() };
        let config = kontiki_kubeconfig::direct(file.clone(), &options).await?;
        let client = kube::Client::try_from(config)?;
        client.request_text(http::Request::get("/readyz").body(Vec::new())?).await?;
        let nodes = Api::<Node>::all(client).list(&ListParams::default()).await?;
        ready = ready.min(nodes.items.iter().filter(|node| is_ready(node)).count());
    }
    Ok(ready)
}

fn is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
