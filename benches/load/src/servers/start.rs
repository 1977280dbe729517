//! Starts clusters of Kontiki or etcd on this machine.

mod api;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;
use tokio::process::Child;

use self::api::Api;
use super::member::{Member, spawn};
use super::{Description, START_TIMEOUT, Server};
use crate::access::Access;
use crate::distance::Distance;
use crate::isolation::{Isolation, Site};
use crate::measure::{Usage, micros};

/// More than any load needs.
const QUOTA_BYTES: u64 = 8 << 30;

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

/// What the members of a cluster run.
#[derive(Clone)]
pub(crate) struct Program {
    pub name: &'static str,
    pub path: PathBuf,
    /// The subcommand, and flags that all members get.
    pub words: Vec<OsString>,
    api: Api,
}

impl Program {
    pub(crate) const KONTIKI: &str = "kontiki";

    /// The store of the running program.
    pub(crate) fn own() -> Result<Self> {
        let own = std::env::current_exe().context("cannot locate this program's executable")?;
        Ok(Self::kontiki(&own))
    }

    pub(crate) fn kontiki(path: &Path) -> Self {
        Self {
            name: Self::KONTIKI,
            path: path.to_owned(),
            words: vec!["store".into()],
            api: Api::None,
        }
    }

    pub(crate) fn etcd(path: &Path) -> Self {
        Self {
            name: "etcd",
            path: path.to_owned(),
            words: Vec::new(),
            api: Api::None,
        }
    }
}

pub(crate) struct Servers {
    /// Each with its log.
    kube_apiservers: Vec<(Child, PathBuf)>,
    /// Of the members of the cluster that was started last.
    api_addresses: Vec<SocketAddr>,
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
            kube_apiservers: Vec::new(),
            api_addresses: Vec::new(),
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
        servers.add(&Program::own()?).await?;
        if let Some(etcd) = etcd {
            servers.add(&Program::etcd(etcd)).await?;
        }
        Ok(servers)
    }

    /// Starts one cluster, with the usual settings but for its size.
    pub(crate) async fn start_one(
        isolation: Isolation,
        dir: Option<&Path>,
        program: &Program,
        members: usize,
    ) -> Result<Self> {
        let mut servers = Self::none(isolation, dir)?;
        servers.shape.members = members;
        servers.add(program).await?;
        Ok(servers)
    }

    /// Starts a cluster of the program `etcd` if given, and otherwise of Kontiki.
    pub(crate) async fn start_shaped(
        shape: Shape,
        dir: &Path,
        etcd: Option<&Path>,
    ) -> Result<Self> {
        let program = match etcd {
            Some(etcd) => Program::etcd(etcd),
            None => Program::own()?,
        };

        let mut servers = Self::none(Isolation::Shared, Some(dir))?;
        servers.shape = shape;
        servers.add(&program).await?;
        Ok(servers)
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
            kube_apiservers: Vec::new(),
            api_addresses: Vec::new(),
            servers: Vec::new(),
            shape: Shape::USUAL,
            isolation,
            distance: None,
            dir: Some(dir),
        })
    }

    async fn add(&mut self, program: &Program) -> Result<()> {
        let name = program.name;
        let dir = self
            .dir
            .as_ref()
            .expect("there is a directory when members are started")
            .path()
            .join(name);
        std::fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let sites = self.isolation.sites(&dir, self.shape.members)?;
        self.api_addresses = sites.iter().map(|site| site.api).collect();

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
                api,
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
            let mut arguments: Vec<OsString> = program.words.clone();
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
            arguments.extend(words(&program.api.member_flags(api, &dir)));

            let log = dir.join(format!("m{i}.log"));
            let child = spawn(
                &program.path,
                &arguments,
                &log,
                link.as_ref(),
                disk.as_ref(),
            )?;
            members.push(Member {
                program: program.path.clone(),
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
        let kube_apiservers = self.kube_apiservers.iter_mut().map(|(child, _)| child);
        let children = members
            .map(|member| &mut member.child)
            .chain(kube_apiservers);
        let ended = children.map(Child::kill);
        futures::future::try_join_all(ended)
            .await
            .context("cannot stop a member")?;
        Ok(())
    }
}
