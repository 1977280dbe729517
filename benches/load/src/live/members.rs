//! Finds the members of a running cluster, and the endpoints at which this machine reaches them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow};
use futures::future::join_all;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::cluster_client::ClusterClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::access::Access;
use crate::connection;

pub(super) struct Members {
    /// Of all members by ID, escaped for a terminal.
    pub names: BTreeMap<u64, String>,
    /// One for each voter that answers, with its ID.
    pub endpoints: Vec<(u64, String)>,
}

impl Members {
    pub(super) fn name(&self, id: u64) -> String {
        self.names
            .get(&id)
            .filter(|name| !name.is_empty())
            .cloned()
            .unwrap_or_else(|| format!("{id:x}"))
    }
}

/// Takes the `given` URLs first, and then those that the members advertise.
pub(super) async fn find(given: &[String], access: &Access) -> Result<Members> {
    let mut cluster = ClusterClient::new(connection::connect_to_any(access, given.to_vec()).await?);
    let list = cluster
        .member_list(pb::MemberListRequest { linearizable: true })
        .await;
    let list = list
        .map_err(|status| anyhow!("cannot list the members: {}", status.message()))?
        .into_inner();
    let cluster_id = list
        .header
        .context("the response has no header")?
        .cluster_id;

    let advertised = list
        .members
        .iter()
        .flat_map(|member| &member.client_ur_ls)
        .filter(|url| !given.contains(url));
    let urls: Vec<_> = given.iter().chain(advertised).collect();
    let answers = join_all(urls.iter().map(|url| identify(url, access))).await;

    // An advertised loopback URL leads to the member on this machine, or to another cluster.
    let mut endpoints: Vec<(u64, String)> = Vec::new();
    for (url, answer) in urls.into_iter().zip(answers) {
        let is_voter = |id| {
            list.members
                .iter()
                .any(|member| member.id == id && !member.is_learner)
        };
        match answer {
            Ok(header) if header.cluster_id == cluster_id && is_voter(header.member_id) => {
                if endpoints.iter().all(|(id, _)| *id != header.member_id) {
                    endpoints.push((header.member_id, url.clone()));
                }
            }
            _ if !given.contains(url) => {}
            Ok(_) => eprintln!("warning: leaving out {url}, which is no voter of this cluster"),
            Err(error) => eprintln!("warning: leaving out {url}: {error:#}"),
        }
    }
    endpoints
        .first()
        .context("no voter of the cluster answers")?;

    let names = list
        .members
        .iter()
        .map(|member| (member.id, member.name.escape_debug().to_string()));
    Ok(Members {
        names: names.collect(),
        endpoints,
    })
}

async fn identify(url: &str, access: &Access) -> Result<pb::ResponseHeader> {
    let status = MaintenanceClient::new(connection::connect(access, url).await?)
        .status(pb::StatusRequest {})
        .await?;
    status
        .into_inner()
        .header
        .context("the response has no header")
}
