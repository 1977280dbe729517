//! Finds the members of a running cluster, and the endpoints at which this machine reaches them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::{join_all, select_ok};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_etcd_client::locate::{Choice, Store};
use serde::Serialize;
use tokio::time::timeout;

use super::load::Room;
use crate::access::Access;
use crate::quota;
use crate::{Program, connection};

/// A member that takes longer to tell its status is left out.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Members {
    /// Of all members by ID, escaped for a terminal.
    names: BTreeMap<u64, String>,
    /// One for each voter that answers.
    pub endpoints: Vec<Endpoint>,
    pub missing: Vec<Missing>,
    /// The URLs that do not answer.
    pub silent: Vec<String>,
}

pub(super) struct Endpoint {
    pub id: u64,
    pub url: String,
    pub room: Room,
}

/// A voter that gets no clients.
#[derive(Clone, Serialize)]
pub(super) struct Missing {
    pub name: String,
    pub reason: String,
}

/// What a URL has led to.
struct Identity {
    header: pb::ResponseHeader,
    room: Room,
}

impl Members {
    pub(super) fn name(&self, id: u64) -> String {
        self.names
            .get(&id)
            .filter(|name| !name.is_empty())
            .cloned()
            .unwrap_or_else(|| format!("{id:x}"))
    }

    /// The names of those that have an endpoint.
    pub(super) fn reached(&self) -> Vec<String> {
        let ids = self.endpoints.iter().map(|endpoint| endpoint.id);
        ids.map(|id| self.name(id)).collect()
    }

    fn has_endpoint(&self, id: u64) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.id == id)
    }
}

/// Finds the store. Unlike other commands, it accepts a list of URLs whose first member is frozen.
pub(super) async fn locate(
    choice: &Choice,
    access: &Access,
    program: Program<'_>,
) -> Result<Store> {
    let answering = async {
        let store = choice.named(access).context("no store is named")?;
        list(&store.endpoints, access).await.map(|_| store)
    };

    // Only the second way explains a failure.
    tokio::select! {
        Ok(store) = answering => Ok(store),
        found = choice.require(access, program.stores) => found,
    }
}

/// Takes the `given` URLs first, and then those that the members advertise.
pub(super) async fn find(given: &[String], access: &Access) -> Result<Members> {
    let list = list(given, access).await?;
    let header = list.header.context("the response has no header")?;
    let voters: Vec<_> = list.members.iter().filter(|it| !it.is_learner).collect();

    let advertised = voters
        .iter()
        .flat_map(|member| &member.client_ur_ls)
        .filter(|url| !given.contains(url));
    let urls: Vec<_> = given.iter().chain(advertised).collect();
    let answers = join_all(urls.iter().map(|url| identify(url, access))).await;

    let names = list
        .members
        .iter()
        .map(|member| (member.id, member.name.escape_debug().to_string()));
    let mut members = Members {
        names: names.collect(),
        endpoints: Vec::new(),
        missing: Vec::new(),
        silent: Vec::new(),
    };

    // An advertised loopback URL leads to the member on this machine, or to another cluster.
    let is_voter = |found: &pb::ResponseHeader| {
        found.cluster_id == header.cluster_id && voters.iter().any(|it| it.id == found.member_id)
    };
    let mut errors = BTreeMap::new();
    for (url, answer) in urls.into_iter().zip(answers) {
        match answer {
            Ok(Identity { header, room }) if is_voter(&header) => {
                if !members.has_endpoint(header.member_id) {
                    members.endpoints.push(Endpoint {
                        id: header.member_id,
                        url: url.clone(),
                        room,
                    });
                }
            }
            Ok(_) if given.contains(url) => {
                eprintln!("warning: leaving out {url}, which is no voter of this cluster");
            }
            Ok(_) => {}
            Err(error) => {
                if given.contains(url) {
                    eprintln!("warning: leaving out {url}: {error:#}");
                }
                members.silent.push(url.clone());
                errors.insert(url, format!("{url}: {}", error.root_cause()));
            }
        }
    }
    ensure!(
        !members.endpoints.is_empty(),
        "no voter of the cluster answers"
    );

    let missing = |voter: &&pb::Member| {
        let error = voter.client_ur_ls.iter().find_map(|url| errors.get(url));
        let otherwise = "none of its URLs leads to it from this machine";
        Missing {
            name: members.name(voter.id),
            reason: error.map_or(otherwise, String::as_str).to_owned(),
        }
    };
    let unreached = voters.iter().filter(|it| !members.has_endpoint(it.id));
    members.missing = unreached.map(missing).collect();
    Ok(members)
}

/// Asks through all URLs at once, so that a silent member delays nothing.
async fn list(urls: &[String], access: &Access) -> Result<pb::MemberListResponse> {
    ensure!(!urls.is_empty(), "the list of URLs is empty");
    let ask = async |url: &String| {
        let mut cluster = ClusterClient::new(connection::connect(access, url).await?);
        let request = pb::MemberListRequest { linearizable: true };
        let list = cluster.member_list(request).await;
        list.map_err(|status| anyhow!("cannot list the members: {}", status.message()))
    };

    let (list, _) = select_ok(urls.iter().map(|url| Box::pin(ask(url)))).await?;
    Ok(list.into_inner())
}

async fn identify(url: &str, access: &Access) -> Result<Identity> {
    let asking = async {
        let mut client = MaintenanceClient::new(connection::connect(access, url).await?);
        anyhow::Ok(client.status(pb::StatusRequest {}).await?.into_inner())
    };
    let status = timeout(STATUS_TIMEOUT, asking).await;
    let status = status.ok().context("no answer in time")??;

    let quota_bytes = quota::bytes(&status, url, access).await;
    Ok(Identity {
        header: status.header.context("the response has no header")?,
        room: Room {
            used_bytes: status.db_size,
            quota_bytes: quota_bytes.try_into().unwrap_or(i64::MAX),
        },
    })
}
