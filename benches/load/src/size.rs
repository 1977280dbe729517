//! `kontiki bench size`: fills a new cluster with gigabytes, and measures its upkeep under load.

mod data;
mod footprint;
mod record;
mod traffic;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kontiki_api::etcdserverpb as pb;
use kontiki_encodings::duration;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;

use self::data::Data;
use self::footprint::PeakDisk;
use self::record::Record;
use self::traffic::Traffic;
use crate::access::{Access, Connection};
use crate::report::{self, Outcome, Report};
use crate::runtime;
use crate::servers::{Server, Servers, Shape};
use crate::signals::Signals;

/// An "empty" store has these, so that reads find something.
const FIRST_KEYS: u32 = 1000;
/// Disk that a member may take for 100 bytes of values.
const KONTIKI_DISK_PERCENT: u64 = 60;
const ETCD_DISK_PERCENT: u64 = 170;
const QUOTA_SPARE_BYTES: u64 = 16 << 30;
const START_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Number of keys.
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u32).range(2000..))]
    keys: u32,
    /// Size of values in bytes. They compress as JSON does.
    #[arg(long, default_value_t = 1600)]
    value_size: u16,
    /// Start one member instead of three.
    #[arg(long)]
    single: bool,
    /// Measure this etcd program instead of Kontiki.
    #[arg(long, value_name = "FILE")]
    etcd_bin: Option<PathBuf>,
    /// Data directory of the members [default: the temporary directory].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Time for which latencies are measured.
    #[arg(long, default_value = "20s", value_parser = duration::parse)]
    duration: Duration,
    /// Time after the compaction at which the disk is measured again.
    #[arg(long, default_value = "10m", value_parser = duration::parse)]
    rest: Duration,
    #[command(flatten)]
    reporting: report::Flags,
}

pub(crate) fn run(arguments: &Arguments, version: &str) -> Result<()> {
    let bytes = u64::from(arguments.keys) * u64::from(arguments.value_size);
    let shape = Shape {
        members: if arguments.single { 1 } else { 3 },
        quota_bytes: bytes * 2 + QUOTA_SPARE_BYTES,
        start_timeout: START_TIMEOUT,
    };
    let dir = arguments.dir.clone().unwrap_or_else(std::env::temp_dir);
    let etcd = arguments.etcd_bin.as_deref();

    let percent = etcd.map_or(KONTIKI_DISK_PERCENT, |_| ETCD_DISK_PERCENT);
    footprint::ensure_free(&dir, bytes * shape.members as u64 * percent / 100)?;
    let report = Report::begin(&arguments.reporting, "size", version)?;
    report.introduce();

    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let mut servers = signals
            .interrupt(Servers::start_shaped(shape, &dir, etcd))
            .await?;
        let described = servers.describe();
        report.describe(&described);

        let record = Record::new(&report, &described[0].name);
        let mut run = Run {
            arguments,
            server: servers.get_mut(0),
            data: Data::new(arguments.keys, arguments.value_size.into()),
            record: &record,
        };
        let measured = signals.interrupt(run.all()).await;
        let error = measured.and(servers.stop().await).err();

        report.finish(Outcome {
            servers: &described,
            figures: record.into_figures(),
            failures: error.iter().map(|error| format!("{error:#}")).collect(),
            details: (),
            sections: String::new(),
        })
    })
}

struct Run<'a> {
    arguments: &'a Arguments,
    server: &'a mut Server,
    data: Data,
    record: &'a Record<'a>,
}

impl Run<'_> {
    async fn all(&mut self) -> Result<()> {
        let Arguments { keys, duration, .. } = *self.arguments;
        let peak = PeakDisk::start(self.server.data_dirs());
        self.record.titles();

        self.data.fill(&self.leader().await?, FIRST_KEYS).await?;
        self.step("empty", wait(duration)).await?;
        self.note_footprint("empty")?;

        let filling = Instant::now();
        self.data.fill(&self.leader().await?, keys).await?;
        self.record.time("fill", filling.elapsed());
        self.step("settling", wait(duration)).await?;
        self.step("full", wait(duration)).await?;
        self.note_footprint("full")?;

        self.read_all().await?;
        self.restart().await?;
        self.shrink().await?;
        self.record.peak(peak.bytes());
        Ok(())
    }

    async fn read_all(&self) -> Result<()> {
        let mut client = MaintenanceClient::new(self.leader().await?);
        let hash = async { Ok(client.hash_kv(pb::HashKvRequest::default()).await?) };
        self.step("hash", hash).await?;

        let download = async {
            let mut blobs = client.snapshot(pb::SnapshotRequest {}).await?.into_inner();
            while blobs.message().await?.is_some() {}
            Ok(())
        };
        self.step("snapshot", download).await
    }

    async fn restart(&mut self) -> Result<()> {
        let member = self.follower().await?;
        self.server.signal(member, Signal::KILL)?;
        if self.arguments.single {
            self.record
                .time("restart", self.server.restart(member).await?);
            return self.ensure_whole(member).await;
        }

        self.server.respawn(member).await?;
        self.step("restart", self.server.await_ready(member))
            .await?;

        let member = self.follower().await?;
        self.server.replace(member).await?;
        self.step("catch-up", self.server.await_ready(member))
            .await?;
        self.ensure_whole(member).await
    }

    async fn shrink(&self) -> Result<()> {
        let revision = self
            .step("delete half", self.data.delete_half(self.leader().await?))
            .await?;

        let mut client = KvClient::new(self.leader().await?);
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        self.step("compaction", async { Ok(client.compact(request).await?) })
            .await?;
        self.step("rest", wait(self.arguments.rest)).await?;
        self.note_footprint("rest")?;

        let mut client = MaintenanceClient::new(self.leader().await?);
        let defragment = async { Ok(client.defragment(pb::DefragmentRequest {}).await?) };
        self.step("defragment", defragment).await?;
        // Kontiki answers at once, and works in the background.
        self.step("after that", wait(self.arguments.duration)).await
    }

    /// Records how long `work` takes, and what clients of the leader see meanwhile.
    async fn step<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let traffic = Traffic::new(self.leader().await?, &self.data);
        let (output, seen) = traffic.beside(name, work).await?;
        self.record.step(name, &seen);
        Ok(output)
    }

    async fn ensure_whole(&self, member: usize) -> Result<()> {
        let found = data::count(self.connect(member).await?).await?;
        let keys = self.arguments.keys;
        ensure!(
            found == i64::from(keys),
            "a member has {found} of {keys} keys"
        );
        Ok(())
    }

    fn note_footprint(&self, step: &str) -> Result<()> {
        let memory = footprint::memory(&self.server.pids())?;
        let disk = footprint::disk(&self.server.data_dirs());
        self.record.footprint(step, memory, disk);
        Ok(())
    }

    /// Or the only member.
    async fn follower(&self) -> Result<usize> {
        Ok((self.server.leader().await? + 1) % self.server.members())
    }

    async fn leader(&self) -> Result<Connection> {
        self.connect(self.server.leader().await?).await
    }

    /// Without the usual timeout: upkeep takes minutes.
    async fn connect(&self, member: usize) -> Result<Connection> {
        Access::default()
            .connect(self.server.endpoint(member))
            .await
    }
}

async fn wait(time: Duration) -> Result<()> {
    tokio::time::sleep(time).await;
    Ok(())
}
