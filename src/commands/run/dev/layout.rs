//! Layout of a development cluster: names, ports, directories, bridges, and the arguments of each
//! child process.

use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_admin::etcd;
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki::store::{StoreFiles, StorePki};
use kontiki_auth::pki::{ClusterPki, ServerKeys, write_private};
use kontiki_control::storage::encryption::create_key;

use super::address::HeldAddress;
use super::{Arguments, directory};

pub struct Layout {
    root: PathBuf,
    /// Removed on exit.
    temporary: bool,
    node_grace_s: Option<u64>,
    pod_network: String,
    /// Where pods reach servers and agents. `None` without agents, which needs no root.
    address_for_pods: Option<IpAddr>,
    pub servers: Vec<Server>,
    pub agents: Vec<Agent>,
}

pub struct Server {
    pub name: String,
    data_dir: PathBuf,
    client_port: u16,
    peer_url: String,
    api_port: u16,
}

pub struct Agent {
    pub name: String,
    pub kubeconfig: PathBuf,
    data_dir: PathBuf,
    run_dir: PathBuf,
    bridge: String,
    cgroup_parent: String,
    /// Ports on which it serves Ingresses.
    ingress: Option<IngressPorts>,
}

#[derive(Clone, Copy)]
pub struct IngressPorts {
    http: u16,
    https: u16,
}

impl IngressPorts {
    pub fn http_url(self) -> String {
        match self.http {
            80 => "http://127.0.0.1".to_owned(),
            port => format!("http://127.0.0.1:{port}"),
        }
    }

    pub fn https_url(self) -> String {
        match self.https {
            443 => "https://127.0.0.1".to_owned(),
            port => format!("https://127.0.0.1:{port}"),
        }
    }
}

impl Server {
    pub fn client_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.client_port)
    }

    pub fn api_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.api_port)
    }
}

impl Layout {
    /// Assigns names, ports and addresses, and creates the directories.
    pub fn new(arguments: &Arguments) -> Result<Self> {
        let pid = std::process::id();
        let (root, temporary) = match &arguments.data_dir {
            Some(dir) => (std::path::absolute(dir).context("--data-dir")?, false),
            None => (
                std::env::temp_dir().join(format!("kontiki-dev-{pid}")),
                true,
            ),
        };
        let ports = Ports::choose(arguments)?;
        directory::claim(&root)?;
        let servers = (0..usize::from(arguments.servers)).map(|i| {
            let name = format!("server-{}", i + 1);
            Server {
                data_dir: root.join(&name),
                client_port: ports.client[i],
                peer_url: directory::peer_url(&root, &name, ports.peer[i]),
                api_port: ports.api[i],
                name,
            }
        });
        // Unique to this process, for development clusters side by side. Bridge names are limited
        // to 15 bytes.
        let agents = (0..usize::from(arguments.agents)).map(|i| {
            let name = format!("node-{}", i + 1);
            Agent {
                kubeconfig: root.join(format!("{name}.kubeconfig")),
                data_dir: root.join(&name),
                run_dir: PathBuf::from(format!("/run/kontiki-dev-{pid}/{name}")),
                bridge: format!("kt{pid}-{}", i + 1),
                cgroup_parent: format!("kontiki-dev-{pid}-{name}"),
                // One URL for all Ingresses.
                ingress: (i == 0).then_some(ports.ingress),
                name,
            }
        });
        let [.., high, low] = pid.to_be_bytes();
        let layout = Self {
            temporary,
            node_grace_s: arguments.node_grace,
            pod_network: format!("10.{}.{}.0/20", 128 + pid % 64, pid / 64 % 16 * 16),
            address_for_pods: (arguments.agents > 0).then(|| IpAddr::from([10, 192, high, low])),
            servers: servers.collect(),
            agents: agents.collect(),
            root,
        };
        fs::create_dir_all(layout.logs())
            .with_context(|| format!("cannot create {}", layout.logs().display()))?;
        Ok(layout)
    }

    pub fn hold_address(&self) -> Result<Option<HeldAddress>> {
        let name = format!("kt{}-0", std::process::id());
        let add = |address| {
            HeldAddress::add(&name, address)
                .with_context(|| format!("cannot add {address} to {name}"))
        };
        self.address_for_pods.map(add).transpose()
    }

    /// Gives all servers the same keys, and writes the credentials of their clients.
    pub fn write_keys(&self) -> Result<()> {
        let folder = self.root.join("pki");
        let folders = Vec::from_iter(
            self.servers
                .iter()
                .map(|server| server.data_dir.join("pki")),
        );
        let held = folders
            .iter()
            .map(|folder| ServerKeys::read(folder))
            .collect::<Result<Vec<_>, _>>()?;
        // The servers' keys are newer if they have been rotated.
        match held.iter().flatten().next() {
            Some(keys) => keys.write(&folder)?,
            None if !self
                .servers
                .iter()
                .any(|server| server.data_dir.join("member").exists()) =>
            {
                create_key(&folder)?
            }
            None => {}
        }
        let keys = ServerKeys::open(&folder)?;
        for (server, _) in folders.iter().zip(&held).filter(|(_, held)| held.is_none()) {
            keys.write(server)?;
        }
        let store = StorePki::new(&keys, &folder, CERTIFICATE_LIFETIME)?;
        store.write_client()?;
        etcd::write_environment(&self.etcdctl(), &self.client_urls(), Some(&store.files()))?;
        let (pki, apis) = (
            self.pki()?,
            Vec::from_iter(self.servers.iter().map(Server::api_url)),
        );
        // No store runs yet. An epoch is the time of a deletion, and the servers have this
        // machine's clock.
        let epoch = k8s_openapi::jiff::Timestamp::now()
            .as_millisecond()
            .unsigned_abs();
        for agent in &self.agents {
            let identity =
                pki.issue_node(&agent.name, self.address_for_pods.as_slice(), epoch, None)?;
            let kubeconfig =
                kontiki_auth::pki::agent_kubeconfig(pki.ca_pem(), &agent.name, &identity, &apis);
            write_private(&agent.kubeconfig, &kubeconfig)?;
        }
        self.write_kubeconfig(None)
    }

    /// Writes the administrator's kubeconfig: a context for the proxy, which is current, and one
    /// for each server.
    pub fn write_kubeconfig(&self, proxy: Option<SocketAddr>) -> Result<()> {
        let proxy = proxy.map(|address| format!("https://{address}"));
        let urls: Vec<String> = proxy
            .into_iter()
            .chain(self.servers.iter().map(Server::api_url))
            .collect();
        Ok(write_private(
            &self.kubeconfig(),
            &self.pki()?.admin_kubeconfig(&urls)?,
        )?)
    }

    fn pki(&self) -> Result<ClusterPki> {
        ClusterPki::cached(&self.root.join("pki"), CERTIFICATE_LIFETIME)?
            .context("the cluster's keys are missing")
    }

    pub fn client_urls(&self) -> Vec<String> {
        self.servers.iter().map(Server::client_url).collect()
    }

    /// Where Ingresses are served.
    pub fn ingress(&self) -> Option<IngressPorts> {
        self.agents.iter().find_map(|agent| agent.ingress)
    }

    /// A shell file that sets `etcdctl`'s environment.
    pub fn etcdctl(&self) -> PathBuf {
        self.root.join("etcdctl.env")
    }

    /// Certificates for clients of the store.
    pub fn store_files(&self) -> StoreFiles {
        StoreFiles::in_folder(&self.root.join("pki"))
    }

    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join("admin.kubeconfig")
    }

    pub fn server_arguments(&self, server: &Server, arguments: &Arguments) -> Vec<OsString> {
        let cluster: Vec<String> = self
            .servers
            .iter()
            .map(|s| format!("{}={}", s.name, s.peer_url))
            .collect();
        let mut words = ArgumentList::new("server");
        words.pair("--name", &server.name);
        words.pair("--data-dir", &server.data_dir);
        words.pair("--listen-client-urls", server.client_url());
        words.pair("--advertise-client-urls", server.client_url());
        words.pair("--listen-peer-urls", &server.peer_url);
        words.pair("--initial-advertise-peer-urls", &server.peer_url);
        words.pair("--initial-cluster", cluster.join(","));
        words.pair(
            "--initial-cluster-token",
            format!("dev-{}", self.root.display()),
        );
        words.pair("--api-listen", format!("127.0.0.1:{}", server.api_port));
        words.pair("--address", "127.0.0.1");
        if let Some(address) = self.address_for_pods {
            words.pair(
                "--api-listen-for-pods",
                format!("{address}:{}", server.api_port),
            );
        }
        if !arguments
            .server_flags
            .iter()
            .any(|flag| flag.as_encoded_bytes().starts_with(b"--pod-network"))
        {
            words.pair("--pod-network", &self.pod_network);
        }
        if !arguments
            .server_flags
            .iter()
            .any(|flag| flag.as_encoded_bytes().starts_with(b"--manifests"))
        {
            // Those of the machine are for its real cluster.
            words.pair("--manifests", self.root.join("manifests"));
        }
        if let Some(grace_s) = self.node_grace_s {
            words.pair("--node-grace", grace_s.to_string());
        }
        words.flag("--end-with-parent");
        words.0.extend_from_slice(&arguments.server_flags);
        words.0
    }

    pub fn agent_arguments(&self, agent: &Agent, arguments: &Arguments) -> Vec<OsString> {
        let mut words = ArgumentList::new("node-agent");
        words.pair("--node-name", &agent.name);
        words.pair("--kubeconfig", &agent.kubeconfig);
        words.pair("--data-dir", &agent.data_dir);
        words.pair("--run-dir", &agent.run_dir);
        words.pair("--address", "127.0.0.1");
        if let Some(address) = self.address_for_pods {
            words.pair("--address-for-pods", address.to_string());
            words.pair("--listen", format!("{address}:0"));
        }
        words.pair("--bridge", &agent.bridge);
        words.pair("--cgroup-parent", &agent.cgroup_parent);
        // The disk is the developer's, whose other files should not stop pods or remove images.
        words.pair("--eviction-hard", "memory.available<100Mi");
        words.pair("--image-gc-high-threshold", "100");
        if let Some(grace_s) = self.node_grace_s {
            words.pair("--lease-renew", (grace_s as f64 / 4.0).max(0.5).to_string());
            words.pair("--lease-duration", grace_s.to_string());
        }
        match agent.ingress {
            Some(ports) => {
                words.pair(
                    "--ingress-http-address",
                    format!("127.0.0.1:{}", ports.http),
                );
                words.pair(
                    "--ingress-https-address",
                    format!("127.0.0.1:{}", ports.https),
                );
            }
            None => words.flag("--no-ingress"),
        }
        for image in &arguments.image {
            words.pair("--image", image);
        }
        words.flag("--remove-pods-at-exit");
        words.flag("--end-with-parent");
        words.0
    }

    /// Removes run directories, and the data unless the user gave a directory.
    pub fn remove(&self) -> Result<()> {
        for agent in &self.agents {
            remove_tree(&agent.run_dir)?;
            if let Some(parent) = agent.run_dir.parent() {
                // Succeeds with the last agent's directory.
                let _ = fs::remove_dir(parent);
            }
        }
        if self.temporary {
            remove_tree(&self.root)
        } else {
            Ok(())
        }
    }
}

/// Stops at mount points: a CSI driver may have left a volume mounted.
fn remove_tree(dir: &Path) -> Result<()> {
    kontiki_node_agent::io::removal::remove_tree(dir)
        .with_context(|| format!("cannot remove {}", dir.display()))
}

struct ArgumentList(Vec<OsString>);

impl ArgumentList {
    fn new(subcommand: &str) -> Self {
        Self(vec![subcommand.into()])
    }

    fn pair(&mut self, flag: &str, value: impl Into<OsString>) {
        self.0.push(flag.into());
        self.0.push(value.into());
    }

    fn flag(&mut self, flag: &str) {
        self.0.push(flag.into());
    }
}

struct Ports {
    client: Vec<u16>,
    peer: Vec<u16>,
    api: Vec<u16>,
    ingress: IngressPorts,
}

/// Tried in this order for Ingresses, before free ports.
const INGRESS_PORTS: [IngressPorts; 2] = [
    IngressPorts {
        http: 80,
        https: 443,
    },
    IngressPorts {
        http: 8080,
        https: 8443,
    },
];

impl Ports {
    fn choose(arguments: &Arguments) -> Result<Self> {
        let count = arguments.servers;
        let any = || kontiki_connections::ports::reserve().context("cannot find a free port");
        let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        let mut usual = INGRESS_PORTS
            .into_iter()
            .filter(|_| arguments.api_port != 0);
        let ingress = match usual.find(|ports| is_free(ports.http) && is_free(ports.https)) {
            Some(usual) => usual,
            None => IngressPorts {
                http: any()?,
                https: any()?,
            },
        };
        let mut ports = Self {
            client: Vec::new(),
            peer: Vec::new(),
            api: Vec::new(),
            ingress,
        };
        for i in 0..count {
            let (client, peer) = match arguments.client_port {
                0 => (any()?, any()?),
                first => (first + 2 * i, first + 2 * i + 1),
            };
            ports.client.push(client);
            ports.peer.push(peer);
            ports.api.push(if arguments.api_port == 0 {
                any()?
            } else {
                arguments.api_port + i
            });
        }
        Ok(ports)
    }
}
