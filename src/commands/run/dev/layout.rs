//! Layout of a development cluster: names, directories, bridges, credentials, and the arguments of
//! each child process.

use std::ffi::OsString;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kontiki_admin::etcd;
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki::store::{StoreFiles, StorePki};
use kontiki_auth::pki::{ClusterPki, ServerKeys, write_private};
use kontiki_control::storage::encryption::create_key;

use super::address::HeldAddress;
use super::child::Program;
use super::ports::{IngressPorts, ServerPorts};
use super::ready::{Etcdctl, Ingress, Process, Ready};
use super::rootless::Rootless;
use super::shape::{Record, Shape};
use super::supervisor::{Launch, Mode};
use super::{caller, contexts, directory};

pub struct Layout {
    root: PathBuf,
    shape: Shape,
    /// The context that no other cluster has.
    context: String,
    pod_network: String,
    /// Where pods reach servers and agents. `None` without agents, which needs no root.
    address_for_pods: Option<IpAddr>,
    ingress: IngressPorts,
    /// This directory is on a tmpfs.
    run_dir: PathBuf,
    pub servers: Vec<Server>,
    pub agents: Vec<Agent>,
}

pub struct Server {
    pub name: String,
    data_dir: PathBuf,
    ports: ServerPorts,
    peer_url: String,
}

pub struct Agent {
    pub name: String,
    kubeconfig: PathBuf,
    data_dir: PathBuf,
    pub bridge: String,
    pub cgroup_parent: String,
}

impl Server {
    pub fn client_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.ports.client)
    }

    pub fn api_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.ports.api)
    }
}

impl Layout {
    pub fn new(
        Launch { root, mode, .. }: &Launch,
        Record { shape, ports, .. }: &Record,
        rootless: Option<&Rootless>,
    ) -> Self {
        let servers = ports.servers.iter().zip(1..).map(|(ports, number)| {
            let name = format!("server-{number}");
            Server {
                data_dir: root.join(&name),
                ports: *ports,
                peer_url: directory::peer_url(root, &name, ports.peer),
                name,
            }
        });

        // Unique to this process, for development clusters side by side. Bridge names are limited
        // to 15 bytes.
        let pid = std::process::id();
        let [.., high, low] = pid.to_be_bytes();
        let agents = (1..=shape.agent_count()).map(|number| {
            let name = format!("node-{number}");
            Agent {
                kubeconfig: root.join(format!("{name}.kubeconfig")),
                data_dir: root.join(&name),
                bridge: format!("kt{pid}-{number}"),
                cgroup_parent: format!("kontiki-dev-{pid}-{name}"),
                name,
            }
        });
        let run = rootless.map_or(Path::new("/run"), Rootless::run_dir);

        Self {
            context: match mode {
                Mode::Named(name) => contexts::name(name),
                Mode::Foreground(_) | Mode::OneCommand => contexts::name(&fingerprint(root)),
            },
            // One of the 1,024 networks of this size in 10.128.0.0/10.
            pod_network: format!("10.{}.{}.0/20", 128 + pid % 64, pid / 64 % 16 * 16),
            address_for_pods: (shape.agent_count() > 0).then(|| IpAddr::from([10, 192, high, low])),
            ingress: ports.ingress,
            run_dir: run.join(format!("kontiki-dev-{pid}")),
            servers: servers.collect(),
            agents: agents.collect(),
            root: root.clone(),
            shape: shape.clone(),
        }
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
        let folders: Vec<_> = self
            .servers
            .iter()
            .map(|server| server.data_dir.join("pki"))
            .collect();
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
        self.write_store_access(&store.files())?;

        let pki = self.pki()?;
        let apis: Vec<_> = self.servers.iter().map(Server::api_url).collect();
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
        self.write_kubeconfig(None, false)
    }

    /// Under sudo, the caller gets copies: the folder of the keys stays root's.
    fn write_store_access(&self, issued: &StoreFiles) -> Result<()> {
        let files = self.store_files();
        for (from, to) in [
            (&issued.authority, &files.authority),
            (&issued.client, &files.client),
        ] {
            if from != to {
                caller::create_dir(to.parent().unwrap_or(to))?;
                write_private(to, &std::fs::read_to_string(from)?)?;
                caller::give(to)?;
            }
        }

        etcd::write_environment(&self.etcdctl(), &self.client_urls(), Some(&files))?;
        caller::give(&self.etcdctl())
    }

    /// Writes the administrator's kubeconfig: the context `kontiki` for the proxy, and one for each
    /// server. Once `is_ready`, a copy of the first has a name of its own, and is current.
    pub fn write_kubeconfig(&self, proxy: Option<SocketAddr>, is_ready: bool) -> Result<()> {
        let proxy = proxy.map(|address| format!("https://{address}"));
        let urls: Vec<_> = proxy
            .into_iter()
            .chain(self.servers.iter().map(Server::api_url))
            .collect();

        let mut text = self.pki()?.admin_kubeconfig(&urls)?;
        if is_ready {
            text = contexts::with_own(&text, &self.context)?;
        }
        write_private(&self.kubeconfig(), &text)?;
        caller::give(&self.kubeconfig())
    }

    fn pki(&self) -> Result<ClusterPki> {
        ClusterPki::cached(&self.root.join("pki"), CERTIFICATE_LIFETIME)?
            .context("the cluster's keys are missing")
    }

    fn client_urls(&self) -> Vec<String> {
        self.servers.iter().map(Server::client_url).collect()
    }

    /// A shell file that sets `etcdctl`'s environment.
    fn etcdctl(&self) -> PathBuf {
        self.root.join("etcdctl.env")
    }

    /// Certificates for clients of the store.
    pub fn store_files(&self) -> StoreFiles {
        let folder = if caller::behind_sudo().is_some() {
            "client"
        } else {
            "pki"
        };
        StoreFiles::in_folder(&self.root.join(folder))
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join("admin.kubeconfig")
    }

    pub fn agent(&self, name: &str) -> Option<&Agent> {
        self.agents.iter().find(|agent| agent.name == name)
    }

    pub fn agent_dirs(&self) -> Vec<PathBuf> {
        self.agents
            .iter()
            .map(|agent| agent.data_dir.clone())
            .collect()
    }

    /// `processes` are the servers and then the agents. The web view and the time are left out.
    pub fn describe(&self, mut processes: Vec<Process>) -> Ready {
        let agents = processes.split_off(self.servers.len());
        let files = self.store_files();
        for (process, server) in processes.iter_mut().zip(&self.servers) {
            process.client_url = Some(server.client_url());
            process.api_url = Some(server.api_url());
        }

        Ready {
            kubeconfig: self.kubeconfig(),
            context: self.context.clone(),
            endpoints: self.client_urls(),
            etcdctl: Etcdctl {
                environment: self.etcdctl(),
                cacert: files.authority,
                cert: files.client.clone(),
                key: files.client,
            },
            servers: processes,
            ingress: (!agents.is_empty()).then(|| Ingress {
                http: self.ingress.http_url(),
                https: self.ingress.https_url(),
            }),
            agents,
            ui: String::new(),
            logs: self.root.join("logs"),
            ready_ms: 0,
            notes: Vec::new(),
        }
    }

    pub fn server_program(&self, server: &Server, cgroup: Option<PathBuf>) -> Program {
        let cluster: Vec<_> = self
            .servers
            .iter()
            .map(|server| format!("{}={}", server.name, server.peer_url))
            .collect();

        let mut words = ArgumentList::new("server", &self.shape.server_flag);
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
        words.pair("--api-listen", format!("127.0.0.1:{}", server.ports.api));
        words.pair("--address", "127.0.0.1");
        if let Some(address) = self.address_for_pods {
            words.pair(
                "--api-listen-for-pods",
                format!("{address}:{}", server.ports.api),
            );
        }

        words.pair("--pod-network", &self.pod_network);
        // Those of the machine are for its real cluster.
        words.pair("--manifests", self.root.join("manifests"));
        if let Some(grace_s) = self.shape.node_grace {
            words.pair("--node-grace", grace_s.to_string());
        }
        self.program(&server.name, words, cgroup)
    }

    pub fn agent_program(&self, agent: &Agent, cgroup: Option<PathBuf>) -> Program {
        let mut words = ArgumentList::new("node-agent", &self.shape.agent_flag);
        words.pair("--node-name", &agent.name);
        words.pair("--kubeconfig", &agent.kubeconfig);
        words.pair("--data-dir", &agent.data_dir);
        words.pair("--run-dir", self.run_dir.join(&agent.name));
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
        if let Some(grace_s) = self.shape.node_grace {
            words.pair("--lease-renew", (grace_s as f64 / 4.0).max(0.5).to_string());
            words.pair("--lease-duration", grace_s.to_string());
        }

        // One agent at a time has these ports.
        words.pair(
            "--ingress-http-address",
            format!("127.0.0.1:{}", self.ingress.http),
        );
        words.pair(
            "--ingress-https-address",
            format!("127.0.0.1:{}", self.ingress.https),
        );
        words.own.push("--remove-pods-at-exit".into());
        self.program(&agent.name, words, cgroup)
    }

    fn program(
        &self,
        name: &str,
        ArgumentList { mut own, given }: ArgumentList<'_>,
        cgroup: Option<PathBuf>,
    ) -> Program {
        own.push("--end-with-parent".into());
        Program {
            name: name.to_owned(),
            arguments: [&own, given].concat(),
            working_dir: self.shape.working_dir.clone(),
            cgroup,
            log: self.root.join(format!("logs/{name}.log")),
        }
    }

    pub fn remove_run_dir(&self) -> Result<()> {
        if self.agents.is_empty() {
            Ok(())
        } else {
            directory::remove(&self.run_dir)
        }
    }
}

/// Tells the clusters of two directories apart.
fn fingerprint(root: &Path) -> String {
    let mut hasher = DefaultHasher::new();
    root.hash(&mut hasher);
    format!("{:08x}", hasher.finish() >> 32)
}

struct ArgumentList<'a> {
    own: Vec<OsString>,
    /// The user's flags, which replace ours.
    given: &'a [OsString],
}

impl<'a> ArgumentList<'a> {
    fn new(subcommand: &str, given: &'a [OsString]) -> Self {
        Self {
            own: vec![subcommand.into()],
            given,
        }
    }

    fn pair(&mut self, flag: &str, value: impl Into<OsString>) {
        let names_flag = |word: &OsString| word.to_string_lossy().split('=').next() == Some(flag);
        if !self.given.iter().any(names_flag) {
            self.own.extend([flag.into(), value.into()]);
        }
    }
}
