//! A client of the store that writes keys in sequence and records the acknowledgements.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use serde::Deserialize;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// Longest time without an acknowledgement before the demonstration fails.
const TIMEOUT: Duration = Duration::from_secs(20);

/// PEM files for clients of the store.
#[derive(Clone, Deserialize)]
pub struct Credentials {
    cacert: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

/// The leader's client URL.
pub async fn leader(endpoints: &[String], credentials: &Credentials) -> Result<String> {
    for endpoint in endpoints {
        let status = MaintenanceClient::new(credentials.channel(endpoint)?)
            .status(pb::StatusRequest {})
            .await?
            .into_inner();
        if status
            .header
            .is_some_and(|header| header.member_id == status.leader)
        {
            return Ok(endpoint.clone());
        }
    }
    anyhow::bail!("no server is the leader")
}

pub struct Writer {
    count: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Vec<Duration>>,
}

/// Latency and gaps at the writer.
pub struct Report {
    pub acknowledged: usize,
    pub median: Duration,
    pub longest_gap: Duration,
}

fn key(n: usize) -> String {
    format!("demo/{n:08}")
}

impl Writer {
    /// Starts to write through one member.
    pub fn start(endpoint: &str, credentials: &Credentials) -> Result<Self> {
        let mut client = KvClient::new(credentials.channel(endpoint)?);
        let count = Arc::new(AtomicUsize::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let counter = count.clone();
        let stopped = stop.clone();

        let task = tokio::spawn(async move {
            let mut gaps = Vec::new();
            let mut last = Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                let n = counter.load(Ordering::Relaxed);
                let put = pb::PutRequest {
                    key: key(n).into(),
                    value: n.to_string().into(),
                    ..Default::default()
                };
                // Retry the same key until it is acknowledged.
                if client.put(put).await.is_ok() {
                    gaps.push(last.elapsed());
                    last = Instant::now();
                    counter.fetch_add(1, Ordering::Relaxed);
                }
            }
            gaps
        });
        Ok(Self { count, stop, task })
    }

    /// Waits for `writes` more acknowledgements.
    pub async fn await_writes(&self, writes: usize) -> Result<()> {
        let target = self.count.load(Ordering::Relaxed) + writes;
        let deadline = Instant::now() + TIMEOUT;
        while self.count.load(Ordering::Relaxed) < target {
            ensure!(
                Instant::now() < deadline,
                "no write was acknowledged within {} s",
                TIMEOUT.as_secs()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    pub async fn stop(self) -> Result<Report> {
        self.stop.store(true, Ordering::Relaxed);
        let mut gaps = self.task.await.context("the writer panicked")?;
        gaps.sort_unstable();
        let median = gaps.get(gaps.len() / 2).copied().unwrap_or_default();
        let longest_gap = gaps.last().copied().unwrap_or_default();
        Ok(Report {
            acknowledged: gaps.len(),
            median,
            longest_gap,
        })
    }
}

impl Report {
    /// Counts acknowledged writes that are missing on the given members.
    pub async fn lost(&self, endpoints: &[String], credentials: &Credentials) -> Result<usize> {
        let mut lost = 0;
        for endpoint in endpoints {
            let range = pb::RangeRequest {
                key: key(0).into(),
                range_end: key(self.acknowledged).into(),
                count_only: true,
                ..Default::default()
            };
            let stored = KvClient::new(credentials.channel(endpoint)?)
                .range(range)
                .await?
                .into_inner()
                .count;
            lost += self.acknowledged - usize::try_from(stored)?.min(self.acknowledged);
        }
        Ok(lost)
    }
}

impl Credentials {
    fn channel(&self, endpoint: &str) -> Result<Channel> {
        let read = |path: &Path| {
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
        };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read(&self.cacert)?))
            .identity(Identity::from_pem(read(&self.cert)?, read(&self.key)?));
        Ok(Endpoint::from_shared(endpoint.to_owned())?
            .tls_config(tls)?
            .connect_timeout(Duration::from_secs(2))
            .tcp_nodelay(true)
            .connect_lazy())
    }
}
