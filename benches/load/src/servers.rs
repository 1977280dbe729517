//! The servers under test: running ones, or clusters of three members that the benchmark starts.

mod member;
mod roll_call;
mod start;

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::select_ok;
use futures::{FutureExt as _, TryFutureExt as _};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_etcd_client::locate::{Source, Store};
use kontiki_rules::text::escaped;
use serde::Serialize;
use tonic::Status;

use self::member::Member;
pub(crate) use self::roll_call::Layout;
pub(crate) use self::start::{Program, Servers, Shape};
use crate::access::Access;
use crate::connection::{self, Connection};
use crate::fault::Fault;
use crate::scrape::Scrape;
use crate::threads::{PinnedConnection, Threads};

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// From statfs(2).
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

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
    /// Known after a roll call.
    pub layout: Option<Layout>,
    /// The members that a roll call has missed, by their names or else their URLs.
    pub missing: Vec<String>,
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
        let mut server = Self::unidentified(name, store);
        server.identify().await?;
        Ok(server)
    }

    /// Like [`Server::at`], but after a roll call, so without the members that do not serve.
    pub(crate) async fn serving_at(name: &str, store: &Store) -> Result<Self> {
        let mut server = Self::unidentified(name, store);
        server.call_roll().await?;
        server.identify().await?;
        Ok(server)
    }

    fn unidentified(name: &str, store: &Store) -> Self {
        let description = Description {
            name: name.to_owned(),
            endpoints: store.endpoints.clone(),
            found_as: match &store.source {
                Source::Found(place) => Some(place.clone()),
                Source::Flag | Source::Environment | Source::DefaultPort => None,
            },
            ..Description::default()
        };
        Self {
            description,
            access: store.access.clone(),
            members: Vec::new(),
            dir: None,
            start_timeout: START_TIMEOUT,
            prefers_follower: false,
        }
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
        let members = 0..self.description.endpoints.len();
        futures::future::join_all(members.map(|member| self.scrape_one(member))).await
    }

    pub(crate) async fn scrape_one(&self, member: usize) -> Option<Scrape> {
        let text = self.access.metrics(self.endpoint(member)).await.ok()?;
        Some(Scrape::parse(&text))
    }

    /// Whether the benchmark has started the members on a tmpfs.
    pub(crate) fn is_in_memory(&self) -> bool {
        let filesystem = self.dir().and_then(|dir| rustix::fs::statfs(dir).ok());
        filesystem.is_some_and(|found| found.f_type == TMPFS_MAGIC)
    }

    pub(crate) fn description(&self) -> &Description {
        &self.description
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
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

    /// Asks all members at once, so that a silent one holds nothing up.
    async fn find_leader(&self) -> Option<usize> {
        let claim = |member| async move {
            let (own, leader) = self.own_and_leader(member).await?;
            ensure!(leader != 0 && own == leader, "it does not lead");
            Ok(member)
        };
        let claims = (0..self.description.endpoints.len()).map(|member| claim(member).boxed());
        select_ok(claims).await.ok().map(|(member, _)| member)
    }

    /// The index of the endpoint that a single client uses.
    pub(crate) async fn first_contact(&self) -> usize {
        let leader = self.find_leader().await.unwrap_or(0);
        (leader + usize::from(self.prefers_follower)) % self.description.endpoints.len()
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
        let first = self.first_contact().await;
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
