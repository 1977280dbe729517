//! The process of a member that the benchmark has started, and what faults do to it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tonic::Status;

use super::Server;
use crate::access::Access;
use crate::connection;
use crate::disk::{self, Disk};
use crate::netns::Link;

/// Poll interval while a member starts; also the accuracy of the load `restart`.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The first read on a follower also waits for its connection to the leader.
const READY_READ_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl Server {
    pub(crate) fn signal(&self, member: usize, signal: Signal) -> Result<()> {
        self.members[member].signal(signal)
    }

    pub(crate) fn pid(&self, member: usize) -> Result<Pid> {
        self.members[member].pid()
    }

    /// Fails if a member has exited, with the end of its log.
    pub(crate) fn ensure_running(&mut self) -> Result<()> {
        for (index, member) in self.members.iter_mut().enumerate() {
            if let Some(status) = member.child.try_wait()? {
                bail!(
                    "member {index} has crashed ({status}):\n{}",
                    tail(&member.log)
                );
            }
        }
        Ok(())
    }

    /// Waits until a member that was killed has exited, and drops what it has not synced.
    pub(crate) async fn lose_power(&mut self, member: usize) -> Result<()> {
        let child = &mut self.members[member].child;
        child.wait().await.context("cannot stop a member")?;
        self.disk(member)?.lose_power().await
    }

    pub(crate) fn link(&self, member: usize) -> Result<&Link> {
        self.members[member]
            .link
            .as_ref()
            .context("the members share a network")
    }

    pub(crate) fn disk(&self, member: usize) -> Result<&Disk> {
        self.members[member]
            .disk
            .as_ref()
            .context("the members share a disk")
    }

    /// Waits until a member that was signalled has exited, restarts it, and returns how long it
    /// took to serve again.
    pub(crate) async fn restart(&mut self, member: usize) -> Result<Duration> {
        let start = self.respawn(member).await?;
        self.await_ready(member).await?;
        Ok(start.elapsed())
    }

    /// Like [`Server::restart`], but returns at once, with the time of the start.
    pub(crate) async fn respawn(&mut self, member: usize) -> Result<Instant> {
        let ended = &mut self.members[member];
        if tokio::time::timeout(STOP_TIMEOUT, ended.child.wait())
            .await
            .is_err()
        {
            ended.child.kill().await.context("cannot stop a member")?;
        }

        let start = Instant::now();
        ended.child = spawn(
            &ended.program,
            &ended.arguments,
            &ended.log,
            ended.link.as_ref(),
            ended.disk.as_ref(),
        )?;
        Ok(start)
    }

    /// Removes a member from the cluster, and starts an empty member in its place.
    pub(crate) async fn replace(&mut self, member: usize) -> Result<()> {
        let (id, _) = self.own_and_leader(member).await?;
        let other = (member + 1) % self.members();
        let cluster = ClusterClient::new(self.connect_to(other).await?);

        // An attempt without an answer may have succeeded, and then the next one is refused.
        let remove = pb::MemberRemoveRequest { id };
        connection::persist(async || cluster.clone().member_remove(remove).await.map(drop))
            .await
            .or_else(|status| unless_done(status, "etcdserver: member not found"))
            .context("cannot remove a member")?;

        let removed = &mut self.members[member];
        // A removed member exits by itself.
        if removed.child.try_wait()?.is_none() {
            removed.child.kill().await.context("cannot stop a member")?;
        }
        removed.wipe()?;
        removed
            .arguments
            .push("--initial-cluster-state=existing".into());

        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![removed.peer_url.clone()],
            is_learner: false,
        };
        connection::persist(async || cluster.clone().member_add(add.clone()).await.map(drop))
            .await
            .or_else(|status| unless_done(status, "etcdserver: Peer URLs already exists"))
            .context("cannot add a member")?;

        // The new member may ask any of the others for the list of members.
        for other in (0..self.members()).filter(|other| *other != member) {
            self.await_ready(other).await?;
        }
        self.respawn(member).await.map(drop)
    }

    pub(crate) async fn await_ready(&self, member: usize) -> Result<()> {
        let ready = tokio::select! {
            ready = await_ready(&self.access, self.endpoint(member), self.start_timeout) => ready,
            () = await_exit(&self.members[member].child) => {
                Err(anyhow::anyhow!("{} has exited", self.members[member].program.display()))
            }
        };
        ready.with_context(|| format!("{}:\n{}", self.name(), tail(&self.members[member].log)))
    }
}

fn unless_done(status: Status, already_done: &str) -> Result<()> {
    ensure!(status.message() == already_done, "{}", status.message());
    Ok(())
}

/// A member that the benchmark started. The order of the fields matters: link and disk must outlive
/// the process.
pub(super) struct Member {
    pub program: PathBuf,
    pub arguments: Vec<OsString>,
    pub data_dir: PathBuf,
    pub peer_url: String,
    pub log: PathBuf,
    pub child: Child,
    pub link: Option<Link>,
    pub disk: Option<Disk>,
}

/// Starts a member in the namespaces of its link and disk.
pub(super) fn spawn(
    program: &Path,
    arguments: &[OsString],
    log: &Path,
    link: Option<&Link>,
    disk: Option<&Disk>,
) -> Result<Child> {
    let file = File::options().create(true).append(true).open(log);
    let file = file.with_context(|| format!("cannot create {}", log.display()))?;

    let mut command = disk.map_or_else(
        || Command::new(program),
        |disk| disk.command(program).into(),
    );
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .kill_on_drop(true)
        // Its own process group, so that Ctrl-C does not reach the members: they are stopped in
        // order.
        .process_group(0);

    let runtime = Handle::current();
    let spawned = match link {
        None => command.spawn(),
        Some(link) => link.inside(|| {
            let _entered = runtime.enter();
            command.spawn()
        }),
    };
    spawned.with_context(|| format!("cannot start {}", program.display()))
}

impl Member {
    fn pid(&self) -> Result<Pid> {
        self.child
            .id()
            .and_then(|pid| Pid::from_raw(pid.cast_signed()))
            .context("the member has exited")
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(self.pid()?, signal).context("cannot signal a member")
    }

    fn wipe(&self) -> Result<()> {
        match &self.disk {
            // Only the disk's own namespace sees the directory.
            Some(disk) => disk::run(disk.command("rm").arg("-r").arg(&self.data_dir)),
            None => Ok(std::fs::remove_dir_all(&self.data_dir)?),
        }
    }

    pub(super) fn command(&self) -> String {
        let words = std::iter::once(self.program.as_os_str())
            .chain(self.arguments.iter().map(|word| &**word));
        words
            .map(OsStr::to_string_lossy)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// Waits for a linearizable read, which proves that the member serves and has a leader.
async fn await_ready(access: &Access, endpoint: &str, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        let tried = async {
            let get = pb::RangeRequest {
                key: "bench".into(),
                ..Default::default()
            };
            let connection = connection::connect(access, endpoint).await?;
            let read =
                tokio::time::timeout(READY_READ_TIMEOUT, KvClient::new(connection).range(get))
                    .await;
            read.context("no response in time")?
                .map_err(|status| anyhow::anyhow!("{}", status.message()))
        };
        match tried.await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => bail!("{endpoint} is not ready: {error:#}"),
            Err(_) => tokio::time::sleep(READY_POLL_INTERVAL).await,
        }
    }
}

/// Waits until a process has exited, and leaves its status for the owner of `child` to collect.
async fn await_exit(child: &Child) {
    use rustix::process::{WaitId, WaitIdOptions, waitid};

    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    while let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
        && !matches!(waitid(WaitId::Pid(pid), options), Ok(Some(_)))
    {
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
}

pub(super) fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}
