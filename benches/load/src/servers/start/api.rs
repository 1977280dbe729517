//! Starts clusters that serve the Kubernetes API: servers of Kontiki, or etcd with a kube-apiserver
//! beside each member, as kubeadm sets them up.
//!
//! Their stores have no TLS, so that faults reach them as they reach any other store.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use kontiki_auth::limits::CERTIFICATE_LIFETIME;
use kontiki_auth::pki::{ClusterPki, write_private};
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Program, Servers};
use crate::servers::START_TIMEOUT;
use crate::servers::member::{spawn, tail};

/// Three kube-apiservers take long on a small machine.
const API_START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The name in kube-apiserver's certificate.
const SERVER_NAME: &str = "kubernetes";

/// What serves the Kubernetes API of a cluster.
#[derive(Clone)]
pub(super) enum Api {
    None,
    /// The member itself.
    Embedded,
    /// This program, in the member's network.
    KubeApiserver(PathBuf),
}

impl Program {
    /// The servers of a program of Kontiki, instead of its store alone.
    pub(crate) fn with_embedded_api(self) -> Self {
        Self {
            words: vec!["server".into()],
            api: Api::Embedded,
            ..self
        }
    }

    pub(crate) fn with_kube_apiserver(self, path: &Path) -> Self {
        Self {
            api: Api::KubeApiserver(path.to_owned()),
            ..self
        }
    }
}

impl Api {
    /// The flags of a member that serves at `address`, in a cluster with the directory `dir`.
    pub(super) fn member_flags(&self, address: SocketAddr, dir: &Path) -> Vec<(&str, String)> {
        match self {
            Self::None | Self::KubeApiserver(_) => Vec::new(),
            Self::Embedded => vec![
                ("api-listen", address.to_string()),
                ("address", address.ip().to_string()),
                // Those of the machine are for its real cluster.
                ("manifests", dir.join("manifests").display().to_string()),
            ],
        }
    }
}

impl Servers {
    /// Waits until the only cluster serves the API, and returns an administrator's access to each
    /// member's server. The cluster's description then is that of its API.
    pub(crate) async fn await_api(&mut self, program: &Program) -> Result<Vec<kube::Config>> {
        let mut configs = Vec::new();
        let access = match &program.api {
            Api::None => unreachable!("only a program with an API is asked for it"),
            Api::Embedded => self.kontiki_access().await?,
            Api::KubeApiserver(path) => self.start_kube_apiservers(path)?,
        };

        let deadline = Instant::now() + API_START_TIMEOUT;
        for member in 0..self.api_addresses.len() {
            let mut config = access.clone();
            config.cluster_url = format!("https://{}", self.api_addresses[member]).parse()?;
            self.await_api_server(member, &config, deadline).await?;
            configs.push(config);
        }

        if let Api::KubeApiserver(_) = program.api {
            let version: Value = serde_json::from_str(&get(&configs[0], "/version").await?)?;
            let version = version["gitVersion"].as_str().unwrap_or("unknown");
            let description = &mut self.servers[0].description;
            description.build = format!("kube-apiserver {version} on {}", description.build);
            version.clone_into(&mut description.version);
        } else {
            self.servers[0].description.build += ", Kubernetes API";
        }
        Ok(configs)
    }

    /// Not a server's own admin.kubeconfig, which is revoked when that member is replaced.
    async fn kontiki_access(&mut self) -> Result<kube::Config> {
        let server = &mut self.servers[0];
        let mut folder = server.members[0].data_dir.join("pki");
        if server.members[0].disk.is_some() {
            // Only the member's mount namespace has its disk.
            let root = format!("/proc/{}/root", server.pid(0)?.as_raw_nonzero());
            folder = Path::new(&root).join(folder.strip_prefix("/")?);
        }

        let deadline = Instant::now() + START_TIMEOUT;
        let pki = loop {
            server.ensure_running()?;
            match ClusterPki::cached(&folder, CERTIFICATE_LIFETIME) {
                Ok(Some(pki)) => break pki,
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Ok(None) => bail!("the first server has no keys in {}", folder.display()),
                Err(error) => return Err(error).context("cannot read the cluster's keys"),
            }
        };

        let url = format!("https://{}", self.api_addresses[0]);
        let file = Kubeconfig::from_yaml(&pki.admin_kubeconfig(&[url])?)?;
        Ok(kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await?)
    }

    fn start_kube_apiservers(&mut self, program: &Path) -> Result<kube::Config> {
        let server = &self.servers[0];
        let dir = server.dir().expect("the benchmark has started the cluster");
        let (certificate, key, tokens) = (
            dir.join("api.crt"),
            dir.join("api.key"),
            dir.join("tokens.csv"),
        );

        let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
        let token = format!("{:032x}", rand::random::<u128>());
        fs::write(&certificate, identity.cert.pem())?;
        write_private(&key, &identity.signing_key.serialize_pem())?;
        write_private(&tokens, &format!("{token},verify,verify,system:masters\n"))?;

        for (index, address) in self.api_addresses.iter().enumerate() {
            let flags = [
                format!("--etcd-servers={}", server.endpoint(index)),
                format!("--bind-address={}", address.ip()),
                format!("--advertise-address={}", address.ip()),
                format!("--secure-port={}", address.port()),
                // With a reconciler, it refuses to advertise a loopback address.
                "--endpoint-reconciler-type=none".to_owned(),
                format!("--tls-cert-file={}", certificate.display()),
                format!("--tls-private-key-file={}", key.display()),
                format!("--token-auth-file={}", tokens.display()),
                "--authorization-mode=RBAC".to_owned(),
                "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
                "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
                format!("--service-account-key-file={}", certificate.display()),
                format!("--service-account-signing-key-file={}", key.display()),
            ];
            let log = dir.join(format!("kube-apiserver-{index}.log"));
            let link = server.members[index].link.as_ref();
            let child = spawn(program, &flags.map(OsString::from), &log, link, None)?;
            self.kube_apiservers.push((child, log));
        }

        let mut config = kube::Config::new(format!("https://{}", self.api_addresses[0]).parse()?);
        config.root_cert = Some(vec![identity.cert.der().to_vec()]);
        config.tls_server_name = Some(SERVER_NAME.to_owned());
        config.auth_info.token = Some(token.into());
        config.default_retry = false;
        Ok(config)
    }

    /// Fails if a member or a kube-apiserver has exited, with the end of its log.
    pub(crate) fn ensure_api_running(&mut self) -> Result<()> {
        self.servers[0].ensure_running()?;
        for (index, (child, log)) in self.kube_apiservers.iter_mut().enumerate() {
            if let Some(status) = child.try_wait()? {
                bail!(
                    "kube-apiserver {index} has exited ({status}):\n{}",
                    tail(log)
                );
            }
        }
        Ok(())
    }

    async fn await_api_server(
        &mut self,
        member: usize,
        config: &kube::Config,
        deadline: Instant,
    ) -> Result<()> {
        for path in ["/readyz", "/api/v1/namespaces/default"] {
            while let Err(error) = get(config, path).await {
                self.ensure_api_running()?;
                if Instant::now() > deadline {
                    return Err(error.context(format!("API server {member} is not ready")));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

async fn get(config: &kube::Config, path: &str) -> Result<String> {
    let client = kube::Client::try_from(config.clone())?;
    let request = http::Request::get(path).body(Vec::new())?;
    let answer = timeout(REQUEST_TIMEOUT, client.request_text(request)).await;
    Ok(answer.context("no response in time")??)
}
