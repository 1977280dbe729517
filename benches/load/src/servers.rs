//! The servers under test: running ones, or clusters of three members that the benchmark starts.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::TryFutureExt as _;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_etcd_client::locate::{Source, Store};
use kontiki_rules::text::escaped;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tonic::Status;

use crate::access::Access;
use crate::connection::{self, Connection};
use crate::disk::Disk;
use crate::distance::Distance;
use crate::fault::Fault;
use crate::isolation::{Isolation, Site};
use crate::measure::{Usage, micros};
use crate::netns::Link;
use crate::scrape::Scrape;
use crate::threads::{PinnedConnection, Threads};

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Poll interval while a member starts; also the accuracy of the load `restart`.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The first read on a follower also waits for its connection to the leader.
const READY_READ_TIMEOUT: Duration = Duration::from_secs(4);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// More than any load needs.
const QUOTA_BYTES: u64 = 8 << 30;
/// From statfs(2).
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// The settings of a cluster that is started.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub members: usize,
    pub quota_bytes: u64,
    /// For a member that starts again, with data.
    pub start_timeout: Duration,
}

impl Shape {
    const USUAL: Self = Self {
        members: 3,
        quota_bytes: QUOTA_BYTES,
        start_timeout: START_TIMEOUT,
    };
}

/// A server under test, as described in the results.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Description {
    pub name: String,
    /// As reported by the server. Kontiki reports that of the API that it serves.
    pub version: String,
    /// The program and its release, such as `Kontiki 1.2.0` or `etcd 3.7.4`.
    pub build: String,
    /// How the benchmark has come to a server that nobody named.
    pub found_as: Option<String>,
    pub endpoints: Vec<String>,
    /// The first member's command line, if the benchmark started it.
    pub command: Option<String>,
    /// The fault for which the server was started separately.
    pub only_for: Option<Fault>,
    /// Added between the members.
    pub round_trip_us: Option<u64>,
    /// Memory of the largest member before the first request.
    pub idle_bytes: Option<u64>,
}

impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", escaped(&self.build))?;
        match (&self.found_as, &self.command) {
            (Some(place), _) => write!(f, ", {place}"),
            (None, Some(_)) => write!(f, ", started for this run"),
            (None, None) => write!(f, " at {}", self.endpoints.join(",")),
        }
    }
}

pub(crate) struct Server {
    description: Description,
    access: Access,
    /// Empty for a server that was running already.
    members: Vec<Member>,
    dir: Option<PathBuf>,
    start_timeout: Duration,
    /// The first connection goes to a follower.
    pub prefers_follower: bool,
}

impl Server {
    /// A server that is running already.
    pub(crate) async fn at(name: &str, store: &Store) -> Result<Self> {
        let description = Description {
            name: name.to_owned(),
            endpoints: store.endpoints.clone(),
            found_as: match &store.source {
                Source::Found(place) => Some(place.clone()),
                Source::Flag | Source::Environment | Source::DefaultPort => None,
            },
            ..Description::default()
        };
        let mut server = Self {
            description,
            access: store.access.clone(),
            members: Vec::new(),
            dir: None,
            start_timeout: START_TIMEOUT,
            prefers_follower: false,
        };
        server.identify().await?;
        Ok(server)
    }

    /// Asks for the version and the build.
    async fn identify(&mut self) -> Result<()> {
        let connection =
            connection::connect_to_any(&self.access, self.description.endpoints.clone()).await?;
        let status = MaintenanceClient::new(connection)
            .status(pb::StatusRequest {})
            .await;
        let status = status.map_err(|status| {
            anyhow::anyhow!("{}: {}", self.description.endpoints[0], status.message())
        });
        let version = status?.into_inner().version;

        // During an upgrade, the members differ.
        let scrapes = self.scrape().await.into_iter().flatten();
        let mut builds: BTreeSet<String> =
            scrapes.map(|scrape| scrape.store_build(&version)).collect();
        if builds.is_empty() {
            builds.insert(Scrape::default().store_build(&version));
        }
        self.description.build = builds.into_iter().collect::<Vec<_>>().join(" and ");
        self.description.version = version;
        Ok(())
    }

    /// The metrics of each endpoint that serves them.
    pub(crate) async fn scrape(&self) -> Vec<Option<Scrape>> {
        let scrape = async |endpoint: &String| {
            let text = self.access.metrics(endpoint).await.ok()?;
            Some(Scrape::parse(&text))
        };
        futures::future::join_all(self.description.endpoints.iter().map(scrape)).await
    }

    /// Whether the benchmark has started the members on a tmpfs.
    pub(crate) fn is_in_memory(&self) -> bool {
        let filesystem = self.dir().and_then(|dir| rustix::fs::statfs(dir).ok());
        filesystem.is_some_and(|found| found.f_type == TMPFS_MAGIC)
    }

    pub(crate) fn description(&self) -> &Description {
        &self.description
    }

    pub(crate) fn name(&self) -> &str {
        &self.description.name
    }

    /// The members' processes, if the benchmark started them.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.child.id())
            .collect()
    }

    /// A directory on the members' disk, if the benchmark started them.
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    pub(crate) fn members(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn endpoint(&self, member: usize) -> &str {
        &self.description.endpoints[member]
    }

    pub(crate) fn data_dirs(&self) -> Vec<PathBuf> {
        self.members
            .iter()
            .map(|member| member.data_dir.clone())
            .collect()
    }

    /// A connection to one member.
    pub(crate) async fn connect_to(&self, member: usize) -> Result<Connection> {
        connection::connect(&self.access, &self.description.endpoints[member]).await
    }

    /// Waits for a leader, and returns its index.
    pub(crate) async fn leader(&self) -> Result<usize> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            if let Some(member) = self.find_leader().await {
                return Ok(member);
            }
            ensure!(Instant::now() < deadline, "{} has no leader", self.name());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn find_leader(&self) -> Option<usize> {
        for member in 0..self.description.endpoints.len() {
            let Ok((own, leader)) = self.own_and_leader(member).await else {
                continue;
            };
            if leader != 0 && own == leader {
                return Some(member);
            }
        }
        None
    }

    /// The IDs of a member and of the leader that it knows, or 0.
    pub(crate) async fn own_and_leader(&self, member: usize) -> Result<(u64, u64)> {
        let mut client = MaintenanceClient::new(self.connect_to(member).await?);
        let status = client.status(pb::StatusRequest {}).await?.into_inner();
        Ok((
            status
                .header
                .context("the response has no header")?
                .member_id,
            status.leader,
        ))
    }

    pub(crate) fn signal(&self, member: usize, signal: Signal) -> Result<()> {
        self.members[member].signal(signal)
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

    /// Removes a follower from the cluster, and starts an empty member in its place.
    pub(crate) async fn replace(&mut self, member: usize) -> Result<()> {
        let (id, _) = self.own_and_leader(member).await?;
        let cluster = ClusterClient::new(self.connect_to(self.leader().await?).await?);
        let remove = pb::MemberRemoveRequest { id };
        connection::persist(async || cluster.clone().member_remove(remove).await).await?;

        let removed = &mut self.members[member];
        removed.child.kill().await.context("cannot stop a member")?;
        std::fs::remove_dir_all(&removed.data_dir)?;
        removed
            .arguments
            .push("--initial-cluster-state=existing".into());

        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![removed.peer_url.clone()],
            is_learner: false,
        };
        connection::persist(async || cluster.clone().member_add(add.clone()).await).await?;
        // The new member may ask any of the others for the list of members.
        for other in (0..self.members()).filter(|other| *other != member) {
            self.await_ready(other).await?;
        }
        self.respawn(member).await.map(drop)
    }

    pub(crate) async fn await_ready(&self, member: usize) -> Result<()> {
        let ready = await_ready(&self.access, self.endpoint(member), self.start_timeout).await;
        ready.with_context(|| format!("{}:\n{}", self.name(), tail(&self.members[member].log)))
    }

    /// Opens `count` connections, spread over the endpoints and starting with the leader's, so that
    /// a single client reaches the leader directly on every server.
    pub(crate) async fn connect(&self, count: u32) -> Result<Vec<Connection>> {
        let routes = self.routes(count).await;
        futures::future::try_join_all(
            routes.map(|route| connect_when_up(self.access.clone(), route)),
        )
        .await
    }

    /// Like [`Server::connect`], but spreads the connections over `threads`.
    pub(crate) async fn connect_pinned(
        &self,
        threads: &Threads,
        count: u32,
    ) -> Result<Vec<PinnedConnection>> {
        let connections = self
            .routes(count)
            .await
            .enumerate()
            .map(|(turn, route)| async move {
                let thread = threads.thread(turn);
                let connected = thread.spawn(connect_when_up(self.access.clone(), route));
                let connection = connected.await.expect("connecting does not panic")?;
                Ok(PinnedConnection { connection, thread })
            });
        futures::future::try_join_all(connections).await
    }

    /// For each connection, all endpoints in the order in which it tries them.
    async fn routes(&self, count: u32) -> impl Iterator<Item = Vec<String>> {
        let leader = self.find_leader().await.unwrap_or(0);
        let first = leader + usize::from(self.prefers_follower);
        let endpoints = &self.description.endpoints;
        let route = |first| {
            endpoints
                .iter()
                .cycle()
                .skip(first)
                .take(endpoints.len())
                .cloned()
                .collect()
        };
        (first..first + count as usize).map(route)
    }
}

async fn connect_when_up(access: Access, endpoints: Vec<String>) -> Result<Connection> {
    let connect = || connection::connect_to_any(&access, endpoints.clone());
    Ok(
        connection::persist(|| {
            connect().map_err(|error| Status::unavailable(format!("{error:#}")))
        })
        .await?,
    )
}

/// A member that the benchmark started. The order of the fields matters: link and disk must outlive
/// the process.
struct Member {
    program: PathBuf,
    arguments: Vec<OsString>,
    data_dir: PathBuf,
    peer_url: String,
    log: PathBuf,
    child: Child,
    link: Option<Link>,
    disk: Option<Disk>,
}

/// Starts a member in the namespaces of its link and disk.
fn spawn(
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
    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self
            .child
            .id()
            .and_then(|pid| Pid::from_raw(pid.cast_signed()))
            .context("the member has exited")?;
        kill_process(pid, signal).context("cannot signal a member")
    }

    fn command(&self) -> String {
        let words = std::iter::once(self.program.as_os_str())
            .chain(self.arguments.iter().map(|word| &**word));
        words
            .map(OsStr::to_string_lossy)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

pub(crate) struct Servers {
    servers: Vec<Server>,
    shape: Shape,
    isolation: Isolation,
    /// Between the members.
    distance: Option<Distance>,
    /// Removed on drop.
    dir: Option<TempDir>,
}

impl Servers {
    pub(crate) fn running(servers: Vec<Server>) -> Self {
        Self {
            servers,
            shape: Shape::USUAL,
            isolation: Isolation::Shared,
            distance: None,
            dir: None,
        }
    }

    /// Starts three members of Kontiki, and three of the program `etcd` if given, with their
    /// default settings.
    pub(crate) async fn start(
        isolation: Isolation,
        dir: Option<&Path>,
        etcd: Option<&Path>,
        round_trip: Option<Duration>,
    ) -> Result<Self> {
        let mut servers = Self::none(isolation, dir)?;
        servers.distance = round_trip.map(Distance::new).transpose()?;
        servers.add_kontiki().await?;
        if let Some(etcd) = etcd {
            servers.add("etcd", etcd, &[]).await?;
        }
        Ok(servers)
    }

    /// Starts three members of the program `etcd` if given, and otherwise of Kontiki.
    pub(crate) async fn start_one(
        isolation: Isolation,
        dir: Option<&Path>,
        etcd: Option<&Path>,
    ) -> Result<Self> {
        Self::none(isolation, dir)?.with_one(etcd).await
    }

    /// [`Servers::start_one`] with other settings.
    pub(crate) async fn start_shaped(
        shape: Shape,
        dir: &Path,
        etcd: Option<&Path>,
    ) -> Result<Self> {
        let none = Self::none(Isolation::Shared, Some(dir))?;
        Self { shape, ..none }.with_one(etcd).await
    }

    async fn with_one(mut self, etcd: Option<&Path>) -> Result<Self> {
        match etcd {
            Some(etcd) => self.add("etcd", etcd, &[]).await?,
            None => self.add_kontiki().await?,
        }
        Ok(self)
    }

    fn none(isolation: Isolation, dir: Option<&Path>) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix("kontiki-bench-");
        let dir = match dir {
            Some(dir) => builder
                .tempdir_in(dir)
                .with_context(|| format!("cannot use {}", dir.display()))?,
            None => builder
                .tempdir()
                .context("cannot use the temporary directory")?,
        };
        Ok(Self {
            servers: Vec::new(),
            shape: Shape::USUAL,
            isolation,
            distance: None,
            dir: Some(dir),
        })
    }

    async fn add_kontiki(&mut self) -> Result<()> {
        let own = std::env::current_exe().context("cannot locate this program's executable")?;
        self.add("kontiki", &own, &["store"]).await
    }

    async fn add(&mut self, name: &str, program: &Path, first: &[&str]) -> Result<()> {
        let dir = self
            .dir
            .as_ref()
            .expect("there is a directory when members are started")
            .path()
            .join(name);
        std::fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let sites = self.isolation.sites(&dir, self.shape.members)?;

        let url = |address: SocketAddr| format!("http://{address}");
        let endpoints: Vec<String> = sites.iter().map(|site| url(site.clients)).collect();
        let advertise = |site: &Site| {
            self.distance
                .as_ref()
                .map_or(Ok(site.peers), |far| far.relay_to(site.peers))
        };
        let advertised: Vec<SocketAddr> = sites.iter().map(advertise).collect::<Result<_>>()?;
        let cluster: Vec<String> = advertised
            .iter()
            .enumerate()
            .map(|(i, peers)| format!("m{i}={}", url(*peers)))
            .collect();

        let mut members = Vec::new();
        for (
            i,
            Site {
                clients,
                peers,
                data_dir,
                link,
                disk,
            },
        ) in sites.into_iter().enumerate()
        {
            let words = |flags: &[(&str, String)]| -> Vec<OsString> {
                flags
                    .iter()
                    .flat_map(|(flag, value)| [format!("--{flag}").into(), value.into()])
                    .collect()
            };
            let mut arguments: Vec<OsString> = first.iter().map(OsString::from).collect();
            arguments.extend(words(&[
                ("name", format!("m{i}")),
                ("data-dir", data_dir.display().to_string()),
                ("listen-client-urls", url(clients)),
                ("advertise-client-urls", url(clients)),
                ("listen-peer-urls", url(peers)),
                ("initial-advertise-peer-urls", url(advertised[i])),
                ("initial-cluster", cluster.join(",")),
                ("quota-backend-bytes", self.shape.quota_bytes.to_string()),
            ]));

            let log = dir.join(format!("m{i}.log"));
            let child = spawn(program, &arguments, &log, link.as_ref(), disk.as_ref())?;
            members.push(Member {
                program: program.to_owned(),
                arguments,
                data_dir,
                peer_url: url(advertised[i]),
                log,
                child,
                link,
                disk,
            });
        }

        let command = Some(members[0].command());
        let description = Description {
            name: name.to_owned(),
            endpoints,
            command,
            ..Description::default()
        };
        let mut server = Server {
            description,
            access: Access::default(),
            members,
            dir: Some(dir),
            start_timeout: START_TIMEOUT,
            prefers_follower: false,
        };

        for i in 0..self.shape.members {
            server.await_ready(i).await?;
        }
        server.start_timeout = self.shape.start_timeout;
        server.description.round_trip_us = self.distance.as_ref().map(|far| micros(far.round_trip));
        server.description.idle_bytes =
            Usage::by(&server.pids()).map(|usage| usage.resident_bytes());
        // After that, since the first scrape takes memory.
        server.identify().await?;
        self.servers.push(server);
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.servers.len()
    }

    pub(crate) fn get(&self, which: usize) -> &Server {
        &self.servers[which]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter()
    }

    pub(crate) fn get_mut(&mut self, which: usize) -> &mut Server {
        &mut self.servers[which]
    }

    pub(crate) fn describe(&self) -> Vec<Description> {
        self.servers
            .iter()
            .map(|server| server.description.clone())
            .collect()
    }

    /// Kills all members. Their data is no longer needed, and members of etcd that shut down
    /// together wait for each other.
    pub(crate) async fn stop(mut self) -> Result<()> {
        let members = self
            .servers
            .iter_mut()
            .flat_map(|server| &mut server.members);
        let ended = members.map(|member| member.child.kill());
        futures::future::try_join_all(ended)
            .await
            .context("cannot stop a member")?;
        Ok(())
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

fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}
