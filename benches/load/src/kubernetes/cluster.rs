//! A cluster under test: one that a kubeconfig names, or `kontiki dev` as a child process.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kube::config::KubeConfigOptions;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;

use super::client::{Client, Verb};
use crate::measure::Usage;
use crate::scrape::Scrape;
use crate::servers::Description;

/// In the version of Kubernetes that Kontiki reports.
const KONTIKI_MARK: &str = "+kontiki";

pub(crate) struct Cluster {
    pub description: Description,
    pub client: Client,
    /// The processes of the control plane and its store; empty if they are unknown.
    pub servers: Vec<u32>,
    /// Only those that the benchmark has started.
    pub agents: Vec<u32>,
    dev: Option<Dev>,
}

/// The output of `kontiki dev`.
#[derive(Deserialize)]
struct Ready {
    kubeconfig: PathBuf,
    servers: Vec<Process>,
    agents: Vec<Process>,
}

#[derive(Deserialize)]
struct Process {
    pid: u32,
    #[serde(default)]
    api_url: String,
}

/// Stops the cluster on drop.
struct Dev(Child);

impl Cluster {
    /// `flags` are for `kontiki dev`. All requests go to the first server.
    pub(crate) async fn start(flags: &[String]) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["dev", "--client-port=0", "--api-port=0", "--output=json"])
            .args(flags);
        let mut dev = Dev(command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot run kontiki dev")?);

        let mut line = String::new();
        BufReader::new(dev.0.stdout.take().expect("the output is piped")).read_line(&mut line)?;
        ensure!(!line.is_empty(), "the cluster did not start");
        let Ready {
            kubeconfig,
            servers,
            agents,
        } = serde_json::from_str(&line)?;

        let mut config = read(&kubeconfig).await?;
        config.cluster_url = servers[0].api_url.parse()?;
        let pids = |processes: &[Process]| {
            processes
                .iter()
                .map(|process| process.pid)
                .collect::<Vec<_>>()
        };
        let mut cluster = Self::connect("kontiki", &config, &pids(&servers)).await?;
        cluster.description.command = Some(format!("kontiki dev {}", flags.join(" ")));
        Ok(Self {
            agents: pids(&agents),
            dev: Some(dev),
            ..cluster
        })
    }

    /// The cluster of the file's current context.
    pub(crate) async fn at(name: &str, kubeconfig: &Path, pids: &[u32]) -> Result<Self> {
        for pid in pids {
            Usage::by(&[*pid])
                .with_context(|| format!("process {pid} does not exist, or is another user's"))?;
        }
        Self::connect(name, &read(kubeconfig).await?, pids).await
    }

    async fn connect(name: &str, config: &kube::Config, pids: &[u32]) -> Result<Self> {
        let client = Client::new(config)?;
        let url = config.cluster_url.to_string();
        let version: Value = client
            .read("/version")
            .await
            .with_context(|| format!("cannot reach {url}"))?;

        let version = version["gitVersion"].as_str().unwrap_or("unknown");
        let version = version.replace(char::is_control, " ");

        let description = Description {
            name: name.to_owned(),
            build: build(&client, &version).await,
            version,
            endpoints: vec![url],
            ..Description::default()
        };
        Ok(Self {
            description,
            client,
            servers: pids.to_vec(),
            agents: Vec::new(),
            dev: None,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.description.name
    }

    /// Whether it ends with the benchmark.
    pub(crate) fn is_own(&self) -> bool {
        self.dev.is_some()
    }

    pub(crate) fn is_kontiki(&self) -> bool {
        self.description.version.contains(KONTIKI_MARK)
    }
}

async fn build(client: &Client, version: &str) -> String {
    if !version.contains(KONTIKI_MARK) {
        return format!("Kubernetes {version}");
    }

    let metrics = client
        .bytes(Verb::Get, "/metrics", Bytes::new())
        .await
        .unwrap_or_default();
    let build = Scrape::parse(&String::from_utf8_lossy(&metrics)).kontiki_build();
    build.unwrap_or_else(|| "Kontiki of an unknown release".to_owned())
}

async fn read(kubeconfig: &Path) -> Result<kube::Config> {
    let context = || format!("cannot use the kubeconfig {}", kubeconfig.display());
    let file = kontiki_kubeconfig::read(kubeconfig).with_context(context)?;
    kontiki_kubeconfig::direct(file, &KubeConfigOptions::default())
        .await
        .with_context(context)
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
