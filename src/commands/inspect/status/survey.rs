//! Asks all members for their overview, and an API server for the nodes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures::future::{join_all, select_ok};
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::local;
use kontiki_auth::pki::API_SERVER_NAME;
use kontiki_auth::pki::store::StoreFiles;
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_store::cluster::join::ListedMember;
use kontiki_store::ids::{ClusterId, LogIndex};
use kontiki_store::io::disk::LocalDisk;
use kontiki_store::member::{OVERVIEW_PATH, Overview, member_file};
use kontiki_store::wal;
use kube::api::{Api, ListParams};
use kube::config::KubeConfigOptions;
use serde_json::json;

use super::note::Note;
use super::stall::Stall;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
const NODES_TIMEOUT: Duration = Duration::from_secs(10);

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
pub struct Asked {
    pub member: ListedMember,
    pub answer: Answer,
    pub stall: Option<Stall>,
}

#[derive(Clone, Debug)]
pub enum Answer {
    Overview(Box<Overview>),
    /// It runs, but its release has no overview.
    Older,
    /// At its address is a server of a later epoch of this cluster.
    Restored,
    /// With the reason.
    Silent(String),
}

impl Asked {
    pub fn overview(&self) -> Option<&Overview> {
        match &self.answer {
            Answer::Overview(overview) => Some(overview),
            Answer::Older | Answer::Restored | Answer::Silent(_) => None,
        }
    }

    pub fn is_up(&self) -> bool {
        !matches!(self.answer, Answer::Restored | Answer::Silent(_))
    }
}

/// The overview of the member that has applied the most.
pub fn newest(members: &[Asked]) -> Option<&Overview> {
    members
        .iter()
        .filter_map(Asked::overview)
        .max_by_key(|overview| overview.applied)
}

impl Access {
    /// For a server with the certificates that it has issued itself.
    pub fn of(server: local::Server) -> Self {
        Self {
            server,
            peer_trusted_ca_file: None,
            peer_cert_file: None,
            peer_key_file: None,
        }
    }

    /// The members, ordered by name.
    pub async fn members(&self) -> Result<Vec<Asked>> {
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

    async fn find_stalls(&self, asked: &mut [Asked], cluster: ClusterId) {
        let of_leader = asked
            .iter()
            .filter_map(Asked::overview)
            .filter(|overview| overview.leader == Some(overview.id))
            .map(|leader| leader.committed)
            .max();

        let mut examinations = Vec::new();
        for Asked {
            member,
            answer,
            stall,
        } in asked
        {
            let Answer::Overview(overview) = answer else {
                continue;
            };
            examinations.push(async move {
                let committed = || self.committed(member.clone(), cluster);
                *stall = Stall::of(overview, of_leader, committed).await;
            });
        }
        join_all(examinations).await;
    }

    async fn committed(&self, member: ListedMember, cluster: ClusterId) -> Option<LogIndex> {
        Some(self.ask(member, cluster).await.overview()?.committed)
    }

    async fn ask(&self, member: ListedMember, cluster: ClusterId) -> Asked {
        let mut answer = Answer::Silent("it has no address".to_owned());
        for url in &member.peer_urls {
            answer = match tokio::time::timeout(MEMBER_TIMEOUT, self.overview(url)).await {
                Ok(Ok(Some(overview)))
                    if (overview.id, overview.cluster) != (member.id, cluster) =>
                {
                    match self.is_succeeded_by(&overview) && overview.cluster != cluster {
                        true => Answer::Restored,
                        false => Answer::Silent("another member has its address".to_owned()),
                    }
                }
                Ok(Ok(Some(overview))) => Answer::Overview(Box::new(overview)),
                Ok(Ok(None)) => Answer::Older,
                Ok(Err(error)) => Answer::Silent(error.root_cause().to_string()),
                Err(_) => Answer::Silent(format!("no answer within {MEMBER_TIMEOUT:?}")),
            };
            if !matches!(answer, Answer::Silent(_)) {
                break;
            }
        }
        Asked {
            member,
            answer,
            stall: None,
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
    pub fn is_removed(&self, members: &[Asked]) -> bool {
        let dir = &self.server.data_dir;
        let log = std::fs::read_link(dir.join(kontiki_admin::layout::WAL_LINK))
            .unwrap_or_else(|_| dir.join("member/log"));
        let owner = wal::owner(&LocalDisk, &log).ok().flatten();
        owner.is_some_and(|owner| {
            members
                .iter()
                .all(|asked| asked.member.id.0 != owner.member)
        })
    }

    /// `None` if the member has no such page.
    async fn overview(&self, url: &str) -> Result<Option<Overview>> {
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
        let config = kontiki_kubeconfig::direct(kubeconfig, &KubeConfigOptions::default()).await?;
        match client(config)?
            .request_text(http::Request::get(OVERVIEW_PATH).body(Vec::new())?)
            .await
        {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// From the first API server that answers: that of this machine, or one beside a running
    /// member. Their caches answer without quorum too.
    pub async fn nodes(&self, members: &[Asked]) -> Result<Vec<Node>, String> {
        let list = async |config: kube::Config| -> Result<Vec<Node>> {
            Ok(Api::<Node>::all(client(config)?)
                .list(&ListParams::default().match_any())
                .await?
                .items)
        };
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
            match tokio::time::timeout(MEMBER_TIMEOUT, list(own.clone())).await {
                Ok(Ok(nodes)) => Ok(nodes),
                Ok(Err(error)) if others.is_empty() => Err(error),
                _ => Ok(select_ok(
                    others
                        .into_iter()
                        .chain([own])
                        .map(|config| Box::pin(list(config))),
                )
                .await?
                .0),
            }
        };
        let nodes = tokio::time::timeout(NODES_TIMEOUT, first).await;
        let nodes = nodes.unwrap_or_else(|_| Err(anyhow!("no answer within {NODES_TIMEOUT:?}")));
        nodes.map_err(|error| error.root_cause().to_string())
    }
}

fn client(mut config: kube::Config) -> Result<kube::Client> {
    config.default_retry = false;
    Ok(kube::Client::try_from(config)?)
}
