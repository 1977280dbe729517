//! A development cluster as a child process, and a client that leaves responses unparsed.

use std::collections::HashSet;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::{AsyncBufRead, AsyncBufReadExt as _};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kube::config::{KubeConfigOptions, Kubeconfig};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;

use crate::measure::Usage;

/// The benchmark fails if a watch stays silent for this long.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    client: kube::Client,
    pub servers: Vec<Process>,
    pub agents: Vec<Process>,
    _dev: Dev,
}

/// The output of `kontiki dev`.
#[derive(Deserialize)]
struct Ready {
    kubeconfig: PathBuf,
    servers: Vec<Process>,
    agents: Vec<Process>,
}

#[derive(Deserialize)]
pub(crate) struct Process {
    pid: u32,
    #[serde(default)]
    api_url: String,
}

/// Stops the cluster on drop.
struct Dev(Child);

pub(crate) struct Watch(Pin<Box<dyn AsyncBufRead>>);

impl Cluster {
    /// `flags` are for `kontiki dev`.
    pub(crate) async fn start(flags: &[&str]) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["dev", "--client-port=0", "--api-port=0", "--output=json"]).args(flags);
        let mut dev =
            Dev(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot run kontiki dev")?);
        let mut line = String::new();
        BufReader::new(dev.0.stdout.take().expect("the output is piped")).read_line(&mut line)?;
        ensure!(!line.is_empty(), "the cluster did not start");
        let Ready { kubeconfig, servers, agents } = serde_json::from_str(&line)?;
        let file = Kubeconfig::read_from(kubeconfig)?;
        let mut config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await?;
        config.cluster_url = servers[0].api_url.parse()?;
        Ok(Self { client: config.try_into()?, servers, agents, _dev: dev })
    }

    pub(crate) async fn get(&self, path: &str) -> Result<()> {
        let request = Request::get(path).body(Vec::new())?;
        self.client.request_text(request).await.map(drop).with_context(|| format!("GET {path}"))
    }

    pub(crate) async fn read<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.client.request(Request::get(path).body(Vec::new())?).await.with_context(|| format!("GET {path}"))
    }

    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<()> {
        self.write(Method::POST, path, "application/json", object).await
    }

    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        self.write(Method::PATCH, path, "application/merge-patch+json", patch).await
    }

    async fn write(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Result<()> {
        let request = Request::builder().method(&method).uri(path).header(CONTENT_TYPE, content_type);
        let request = request.body(serde_json::to_vec(body)?)?;
        self.client.request_text(request).await.map(drop).with_context(|| format!("{method} {path}"))
    }

    /// The watch starts with the existing objects.
    pub(crate) async fn watch(&self, path: &str, field_selector: &str) -> Result<Watch> {
        let request = Request::get(format!("{path}?watch=1&fieldSelector={field_selector}")).body(Vec::new())?;
        Ok(Watch(Box::pin(self.client.request_stream(request).await.with_context(|| format!("watch {path}"))?)))
    }
}

impl Watch {
    pub(crate) async fn event(&mut self) -> Result<String> {
        let mut line = String::new();
        tokio::time::timeout(EVENT_TIMEOUT, self.0.read_line(&mut line)).await.context("no watch event in time")??;
        ensure!(!line.is_empty() && !line.starts_with(r#"{"type":"ERROR""#), "the watch ended: {line}");
        Ok(line)
    }

    /// Waits until `count` different objects have met the condition.
    pub(crate) async fn until(&mut self, count: u32, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let mut seen = HashSet::new();
        while seen.len() < count as usize {
            let event: Value = serde_json::from_str(&self.event().await?)?;
            if condition(&event["object"]) {
                seen.insert(event["object"]["metadata"]["uid"].to_string());
            }
        }
        Ok(())
    }
}

impl Process {
    /// Pages that it shares with other processes, such as its code, count in part.
    pub(crate) fn proportional_memory(&self) -> Result<String> {
        let totals = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", self.pid))?;
        let megabytes = |key: &str| {
            let kib: f64 = totals.split_whitespace().skip_while(|word| *word != key).nth(1)?.parse().ok()?;
            Some(kib * 1024.0 / 1e6)
        };
        let (all, heap) = megabytes("Pss:").zip(megabytes("Pss_Anon:")).context("the kernel reports no PSS")?;
        Ok(format!("{all:.1} MB, of which {heap:.1} are anonymous"))
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        Usage::by(&[self.pid]).with_context(|| format!("process {} has exited", self.pid))
    }
}

/// The resident memory of each process.
pub(crate) fn memory(processes: &[Process]) -> Result<String> {
    let each = processes.iter().map(|process| Ok((process.usage()?.resident_bytes() / 1_000_000).to_string()));
    Ok(each.collect::<Result<Vec<_>>>()?.join(", ") + " MB")
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
