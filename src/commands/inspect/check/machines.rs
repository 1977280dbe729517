//! Finds the machines that this one works with, and probes each on a port that it serves anyway.
//!
//! A server tests the members' peer ports and the agents of other nodes. A node without a server
//! tests the API servers.

use std::path::{Path, PathBuf};

use anyhow::Result;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::kubeconfig::Source;
use kontiki_admin::layout::{AGENT, CREDENTIALS, SERVER};
use kontiki_admin::{failover, local};
use kontiki_auth::pki::API_SERVER_NAME;

use super::probe::{Probed, probe};
use crate::commands::inspect::status::report::NodeRow;
use crate::commands::inspect::status::survey::{Access, SurveyedMember};

/// Further machines wait for their turn.
const PROBES_RUNNING_MAX: usize = 64;

/// Either may be missing.
pub struct Directories {
    pub server: PathBuf,
    pub agent: PathBuf,
}

/// Empty on a machine that is in no cluster.
#[derive(Default)]
pub struct Measured {
    pub machines: Vec<Probed>,
    pub members: Vec<SurveyedMember>,
    /// Why the nodes are not among the machines.
    pub nodes_error: Option<String>,
}

/// A machine's name, and how to call it.
pub type Target = (String, kube::Config);

impl Directories {
    /// `dir` is that of an agent, a server or `kontiki up`.
    pub fn around(dir: &Path) -> Self {
        let (server, agent) = if dir.join(SERVER).is_dir() {
            (dir.join(SERVER), dir.join(AGENT))
        } else if dir.join("member").is_dir() {
            (dir.to_owned(), dir.with_file_name(AGENT))
        } else {
            (dir.with_file_name(SERVER), dir.to_owned())
        };
        Self { server, agent }
    }

    pub async fn measure(&self) -> Result<Measured> {
        let mut measured = Measured::default();
        let credentials = self.agent.join(CREDENTIALS);

        let targets = if self.server.join("member").is_dir() {
            let access = Access::of(local::Server {
                data_dir: self.server.clone(),
            });
            measured.members = access.members().await?;
            let nodes = access.nodes(&measured.members).await;
            measured.nodes_error = nodes.as_ref().err().cloned();
            targets_of_server(&access, &measured.members, &nodes.unwrap_or_default()).await?
        } else if credentials.exists() {
            targets_of_agent(&credentials).await?
        } else {
            Vec::new()
        };

        let probes = futures::stream::iter(targets).map(|(name, config)| probe(name, config));
        measured.machines = probes.buffered(PROBES_RUNNING_MAX).collect().await;
        Ok(measured)
    }
}

async fn targets_of_server(
    access: &Access,
    members: &[SurveyedMember],
    nodes: &[Node],
) -> Result<Vec<Target>> {
    let mut targets = Vec::new();
    for SurveyedMember { member, .. } in members {
        if let Some(url) = member.peer_urls.first() {
            let name = if member.name.is_empty() {
                url
            } else {
                &member.name
            };
            targets.push((name.clone(), access.peer_config(url).await?));
        }
    }

    for (name, url) in nodes.iter().filter_map(agent_url) {
        // A machine with a server has been added by its peer port.
        if targets
            .iter()
            .any(|(_, known)| known.cluster_url.host() == url.host())
        {
            continue;
        }
        // Without the administrator's credentials: a refusal has a date too.
        let mut config = kube::Config::new(url);
        config.root_cert = access.server.api_config().await?.root_cert;
        targets.push((name, config));
    }
    Ok(targets)
}

/// Returns the node's name and the URL of its agent.
pub fn agent_url(node: &Node) -> Option<(String, http::Uri)> {
    let NodeRow { name, address, .. } = NodeRow::of(node);
    let endpoints = node.status.as_ref()?.daemon_endpoints.as_ref()?;
    let port = endpoints.kubelet_endpoint.as_ref()?.port.try_into().ok()?;

    let address = std::net::SocketAddr::new(address?.parse().ok()?, port);
    Some((name, format!("https://{address}").parse().ok()?))
}

pub async fn targets_of_agent(credentials: &Path) -> Result<Vec<Target>> {
    let kubeconfig = Source::at(Some(credentials)).choose()?;
    let mut config = kubeconfig.config().await?;
    config.tls_server_name = Some(API_SERVER_NAME.to_owned());

    let mut targets = Vec::new();
    for address in failover::servers_of(&kubeconfig.file).unwrap_or_default() {
        config.cluster_url = format!("https://{address}").parse()?;
        targets.push((address, config.clone()));
    }
    Ok(targets)
}
