//! Asks all members for their overview, and an API server for the nodes.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use futures::future::{join_all, select_ok};
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::local;
use kontiki_auth::pki::API_SERVER_NAME;
use kontiki_auth::pki::store::StoreFiles;
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_store::cluster::join::ListedMember;
use kontiki_store::ids::{ClusterId, LogIndex, MemberId};
use kontiki_store::io::disk::LocalDisk;
use kontiki_store::member::{OVERVIEW_PATH, Overview, member_file};
use kontiki_store::wal;
use kube::api::{Api, ListParams};
use kube::config::KubeConfigOptions;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::note::Note;
use super::silence::Silence;
use super::stall::{Stall, stretched};

const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// Allows for one lost SYN.
const KNOCK_TIMEOUT: Duration = Duration::from_millis(1500);
/// TCP, TLS and HTTP.
const REQUEST_ROUND_TRIPS: u32 = 3;
/// A longer one stretches no timeout further.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
pub const NODES_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Access {
    #[command(flatten)]
    pub server: local::Server,
    /// The server's flag of this name, if it has certificates of your own.
    #[arg(long, global = true, value_name = "FILE", requires_all = ["peer_cert_file", "peer_key_file"])]
    peer_trusted_ca_file: Option<PathBuf>,
    /// Likewise.
    #[arg(long, global = true, value_name = "FILE")]
    peer_cert_file: Option<PathBuf>,
    /// Likewise.
    #[arg(long, global = true, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct SurveyedMember {
    pub member: ListedMember,
    pub answer: Answer,
    pub stall: Option<Stall>,
    /// The round trip from this machine, or zero if it is unknown.
    pub round_trip: Duration,
}

#[derive(Clone, Debug)]
pub enum Answer {
    Overview(Box<Overview>),
    /// The server runs, but its release has no overview.
    Older,
    /// At its address is a server of a later epoch of this cluster.
    Restored,
    /// The server does not answer, for this reason.
    Silent(Silence, String),
}

impl SurveyedMember {
    pub fn overview(&self) -> Option<&Overview> {
        match &self.answer {
            Answer::Overview(overview) => Some(overview),
            Answer::Older | Answer::Restored | Answer::Silent(..) => None,
        }
    }

    pub fn is_up(&self) -> bool {
        !matches!(self.answer, Answer::Restored | Answer::Silent(..))
    }
}

/// The overview of the member that has applied the most.
pub fn newest(members: &[SurveyedMember]) -> Option<&Overview> {
    members
        .iter()
        .filter_map(SurveyedMember::overview)
        .max_by_key(|overview| overview.applied)
}

impl Access {
    /// Makes the access for a server with the certificates that it has issued itself.
    pub fn of(server: local::Server) -> Self {
        Self {
            server,
            peer_trusted_ca_file: None,
            peer_cert_file: None,
            peer_key_file: None,
        }
    }

    /// The members, ordered by name.
    pub async fn members(&self) -> Result<Vec<SurveyedMember>> {
        let dir = &self.server.data_dir;
        let absent = || {
            format!(
                "no server's data in {}: run this as root on a server, or set --data-dir",
                dir.display()
            )
        };
        let saved = member_file::load(&dir.join("member"))
            .with_context(absent)?
            .with_context(absent)?;
        if saved
            .members
            .iter()
            .flat_map(|member| &member.peer_urls)
            .any(|url| !url.starts_with("https://"))
        {
            bail!(
                "the members tell their state only over mutual TLS, which their peer URLs lack: use etcdctl"
            );
        }

        let ask_all = async |members: Vec<ListedMember>| {
            join_all(
                members
                    .into_iter()
                    .map(|member| self.ask(member, saved.cluster)),
            )
            .await
        };
        let mut asked = ask_all(saved.members.clone()).await;
        // The list on this machine is as old as its server's last contact with the leader.
        if let Some(newer) = newest(&asked).map(|overview| overview.members.clone())
            && !newer.is_empty()
            && newer != saved.members
        {
            asked = ask_all(newer).await;
        }

        asked.sort_by(|one, other| one.member.name.cmp(&other.member.name));
        self.find_stalls(&mut asked, saved.cluster).await;
        Ok(asked)
    }

    async fn find_stalls(&self, asked: &mut [SurveyedMember], cluster: ClusterId) {
        // A deposed leader may still name itself.
        let leader = asked
            .iter()
            .filter_map(SurveyedMember::overview)
            .filter(|overview| overview.leader == Some(overview.id))
            .max_by_key(|leader| leader.committed)
            .cloned();
        let leader = leader.as_ref();

        // The stalled member may be this machine's, and the leader far away.
        let round_trip = asked
            .iter()
            .map(|one| one.round_trip)
            .max()
            .unwrap_or_default();

        let mut examinations = Vec::new();
        for SurveyedMember {
            member,
            answer,
            stall,
            ..
        } in asked
        {
            let Answer::Overview(overview) = answer else {
                continue;
            };
            examinations.push(async move {
                let committed = || self.committed(member.clone(), cluster);
                *stall = Stall::of(overview, leader, round_trip, committed).await;
            });
        }
        join_all(examinations).await;
    }

    async fn committed(&self, member: ListedMember, cluster: ClusterId) -> Option<LogIndex> {
        Some(self.ask(member, cluster).await.overview()?.committed)
    }

    async fn ask(&self, member: ListedMember, cluster: ClusterId) -> SurveyedMember {
        let mut answer = Answer::Silent(Silence::Unreachable, "it has no address".to_owned());
        let mut round_trip = Duration::ZERO;
        for url in &member.peer_urls {
            let begun = Instant::now();
            answer = tokio::select! {
                answer = self.answer(url, &member, cluster) => answer,
                silence = give_up(url) => silence,
            };

            if !matches!(answer, Answer::Silent(..)) {
                round_trip = (begun.elapsed() / REQUEST_ROUND_TRIPS).min(ROUND_TRIP_MAX);
                break;
            }
        }

        SurveyedMember {
            member,
            answer,
            stall: None,
            round_trip,
        }
    }

    async fn answer(&self, url: &str, member: &ListedMember, cluster: ClusterId) -> Answer {
        match self.overview(url).await {
            Ok(Some(overview)) if (overview.id, overview.cluster) != (member.id, cluster) => {
                if self.is_succeeded_by(&overview) && overview.cluster != cluster {
                    Answer::Restored
                } else {
                    Answer::Silent(
                        Silence::Foreign,
                        "another member has its address".to_owned(),
                    )
                }
            }
            Ok(Some(overview)) => Answer::Overview(Box::new(overview)),
            Ok(None) => Answer::Older,
            Err(error) => {
                // A bare connection tells a closed port or a dead machine from a TLS failure.
                let why = error.root_cause().to_string();
                match tcp_probe(url).await {
                    Ok(_) => Answer::Silent(Silence::of_failure(&why), why),
                    Err(silence) => Answer::Silent(silence, why),
                }
            }
        }
    }

    fn is_succeeded_by(&self, other: &Overview) -> bool {
        let own = ClusterIdentity::read(&self.server.data_dir).ok().flatten();
        let other = Note::of(other)
            .cluster
            .and_then(|text| text.parse::<ClusterIdentity>().ok());
        own.zip(other)
            .is_some_and(|(own, other)| other.succeeds(&own))
    }

    /// Whether the member on this machine is known not to be among `members`.
    pub fn is_removed(&self, members: &[SurveyedMember]) -> bool {
        self.own_id()
            .is_some_and(|own| members.iter().all(|asked| asked.member.id != own))
    }

    /// The id of the member on this machine, according to its log.
    pub fn own_id(&self) -> Option<MemberId> {
        let dir = &self.server.data_dir;
        let log = std::fs::read_link(dir.join(kontiki_admin::layout::WAL_LINK))
            .unwrap_or_else(|_| dir.join("member/log"));
        let owner = wal::owner(&LocalDisk, &log).ok().flatten()?;
        Some(MemberId(owner.member))
    }

    /// Makes the settings for the pages of a peer port.
    pub async fn peer_config(&self, url: &str) -> Result<kube::Config> {
        let own = StoreFiles::in_folder(&self.server.data_dir.join("pki"));
        let file = |given: &Option<PathBuf>, own: &PathBuf| given.as_ref().unwrap_or(own).clone();
        let user = json!({
            "client-certificate": file(&self.peer_cert_file, &own.member),
            "client-key": file(&self.peer_key_file, &own.member),
        });
        let cluster = json!({"server": url, "certificate-authority": file(&self.peer_trusted_ca_file, &own.authority)});
        let kubeconfig = serde_json::from_value(json!({
            "clusters": [{"name": "", "cluster": cluster}],
            "users": [{"name": "", "user": user}],
            "contexts": [{"name": "", "context": {"cluster": "", "user": ""}}],
            "current-context": "",
        }))?;
        Ok(kontiki_kubeconfig::direct(kubeconfig, &KubeConfigOptions::default()).await?)
    }

    /// `None` if the member has no such page.
    async fn overview(&self, url: &str) -> Result<Option<Overview>> {
        match client(self.peer_config(url).await?)?
            .request_text(http::Request::get(OVERVIEW_PATH).body(Vec::new())?)
            .await
        {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Lists the nodes from the first API server that answers: that of this machine, or one beside
    /// a running member. Their caches answer without quorum too.
    pub async fn nodes(&self, members: &[SurveyedMember]) -> Result<Vec<Node>, String> {
        let first = async {
            let own = self.server.api_config().await?;
            let port = own.cluster_url.port_u16().unwrap_or(443);
            let beside = |url: &String| {
                let mut config = own.clone();
                config.cluster_url =
                    format!("https://{}:{port}", url.parse::<http::Uri>().ok()?.host()?)
                        .parse()
                        .ok()?;
                config.tls_server_name = Some(API_SERVER_NAME.to_owned());
                Some(config)
            };
            let running = members
                .iter()
                .filter(|asked| asked.is_up())
                .flat_map(|asked| &asked.member.peer_urls);
            let others: Vec<kube::Config> = running.filter_map(beside).collect();

            // This machine's server may only be slow, so it also takes part in the race.
            match timeout(MEMBER_TIMEOUT, list_nodes(own.clone())).await {
                Ok(Ok(nodes)) => Ok(nodes),
                Ok(Err(error)) if others.is_empty() => Err(error),
                _ => Ok(select_ok(
                    others
                        .into_iter()
                        .chain([own])
                        .map(|config| Box::pin(list_nodes(config))),
                )
                .await?
                .0),
            }
        };

        let nodes = timeout(NODES_TIMEOUT, first).await;
        let nodes = nodes.unwrap_or_else(|_| Err(anyhow!("no answer within {NODES_TIMEOUT:?}")));
        nodes.map_err(|error| error.root_cause().to_string())
    }
}

/// Connects to the host and port of a URL.
pub async fn connect(url: &str) -> io::Result<TcpStream> {
    let url: http::Uri = url.parse().map_err(io::Error::other)?;
    let address = format!(
        "{}:{}",
        url.host().unwrap_or_default(),
        url.port_u16().unwrap_or(443)
    );

    let connected = timeout(MEMBER_TIMEOUT, TcpStream::connect(address)).await;
    connected.map_err(|_| io::Error::other(format!("no answer within {MEMBER_TIMEOUT:?}")))?
}

/// Returns when a request that has just begun is overdue.
async fn give_up(url: &str) -> Answer {
    let begun = Instant::now();
    // Not for a member that answers in time, since it logs each probe.
    sleep(MEMBER_TIMEOUT - KNOCK_TIMEOUT).await;

    let (silence, wait_max) = match tcp_probe(url).await {
        Ok(round_trip) => (Silence::Hung, stretched(MEMBER_TIMEOUT, round_trip)),
        Err(silence) => (silence, MEMBER_TIMEOUT),
    };
    sleep(wait_max.saturating_sub(begun.elapsed())).await;
    Answer::Silent(silence, format!("no answer within {wait_max:.0?}"))
}

/// The round trip of a bare TCP connection, for which only the other machine's kernel has to work.
async fn tcp_probe(url: &str) -> Result<Duration, Silence> {
    let begun = Instant::now();
    match timeout(KNOCK_TIMEOUT, connect(url)).await {
        Ok(Ok(_)) => Ok(begun.elapsed().min(ROUND_TRIP_MAX)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Err(Silence::Stopped),
        Ok(Err(_)) | Err(_) => Err(Silence::Unreachable),
    }
}

pub async fn list_nodes(config: kube::Config) -> Result<Vec<Node>> {
    let nodes = Api::<Node>::all(client(config)?);
    Ok(nodes.list(&ListParams::default().match_any()).await?.items)
}

pub fn client(mut config: kube::Config) -> Result<kube::Client> {
    config.default_retry = false;
    Ok(kube::Client::try_from(config)?)
}
