//! Reaches each server and node agent directly, with the administrator's certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::pki::{API_SERVER_NAME, agent_server_name};
use serde::de::DeserializeOwned;

use super::health;
use super::plan::{Part, Reply, Role, Surveyed};
use crate::commands::inspect::check::machines::agent_url;
use crate::commands::inspect::status::report::{Member, NodeRow, Report};
use crate::commands::inspect::status::survey::{self, Access};
use crate::upgrade::limits::{
    FIRST_HEALTH_TIMEOUT, MACHINES_AT_ONCE, PROGRESS_TIMEOUT, WORK_TIMEOUT,
};
use crate::upgrade::message::{Answer, PATH, Request};

pub const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub struct Cluster<'a> {
    access: &'a Access,
    /// The API of the server on this machine.
    api: kube::Client,
    /// The client for each part. A node that runs another kubelet than Kontiki's has none.
    parts: BTreeMap<Part, Option<kube::Client>>,
}

#[derive(Debug)]
pub enum Failure {
    /// The request may have taken effect.
    Unanswered(String),
    /// The part is of a release without `kontiki upgrade`.
    NoRoute,
    /// The part has answered with an error.
    Refused(String),
}

impl<'a> Cluster<'a> {
    /// Finds all servers and nodes. Fails unless the cluster is healthy.
    pub async fn connect(access: &'a Access) -> Result<Self> {
        let local = access.server.api_config().await?;
        let mut cluster = Self {
            access,
            api: survey::client(local.clone())?,
            parts: BTreeMap::new(),
        };

        let report = cluster.await_health().await?;
        cluster.add_servers(&local, &report.members)?;

        let nodes = survey::list_nodes(local.clone()).await?;
        cluster.add_agents(&local, &nodes)?;
        Ok(cluster)
    }

    fn add_servers(&mut self, local: &kube::Config, members: &[Member]) -> Result<()> {
        // Like `kontiki status`, this expects the API on the same port of each server.
        let port = local.cluster_url.port_u16().unwrap_or(443);
        let mut hosts = BTreeSet::new();

        for member in members {
            let peer_url = member.peer_urls.first();
            let peer_url: http::Uri = peer_url.context("a server has no address")?.parse()?;
            let host = peer_url.host().unwrap_or_default();
            ensure!(
                hosts.insert(host.to_owned()),
                "several servers have the address {host}: upgrade them by hand"
            );

            let url = format!("https://{host}:{port}").parse()?;
            let client = client_for(local, url, API_SERVER_NAME.to_owned())?;
            let server = Part {
                role: Role::Server,
                name: member.name.clone(),
            };
            self.parts.insert(server, Some(client));
        }
        Ok(())
    }

    fn add_agents(&mut self, local: &kube::Config, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            // Only Kontiki's agents report a release.
            let NodeRow { name, release, .. } = NodeRow::of(node);
            let client = match release.and(agent_url(node)) {
                Some((_, url)) => Some(client_for(local, url, agent_server_name(&name))?),
                None => None,
            };

            let agent = Part {
                role: Role::Agent,
                name,
            };
            self.parts.insert(agent, client);
        }
        Ok(())
    }

    /// Asks every part what it runs. The servers come first.
    pub async fn survey(&self) -> Result<Vec<Surveyed>> {
        futures::stream::iter(self.parts.keys())
            .map(|part| self.survey_part(part))
            .buffered(MACHINES_AT_ONCE)
            .try_collect()
            .await
    }

    async fn survey_part(&self, part: &Part) -> Result<Surveyed> {
        let reply = match self.call(part, &Request::Describe).await {
            Ok(description) => Reply::Described(description),
            Err(Failure::NoRoute) if self.client(part).is_none() => Reply::Foreign,
            Err(Failure::NoRoute) => Reply::Older,
            Err(failure) => bail!("cannot ask {part}: {failure}"),
        };
        Ok(Surveyed {
            part: part.clone(),
            reply,
        })
    }

    fn client(&self, part: &Part) -> Option<&kube::Client> {
        self.parts.get(part)?.as_ref()
    }

    pub async fn call<T: DeserializeOwned>(
        &self,
        part: &Part,
        request: &Request,
    ) -> Result<T, Failure> {
        self.call_with_payload(part, request, &[]).await
    }

    pub async fn call_with_payload<T: DeserializeOwned>(
        &self,
        part: &Part,
        request: &Request,
        payload: &[u8],
    ) -> Result<T, Failure> {
        let client = self.client(part).ok_or(Failure::NoRoute)?;
        let timeout = match request {
            Request::Progress | Request::Judge(_) => PROGRESS_TIMEOUT,
            _ => WORK_TIMEOUT,
        };

        let post = http::Request::post(PATH).body(request.encode(payload));
        let response = client.request_text(post.expect("the path is valid"));
        let text = tokio::time::timeout(timeout, response)
            .await
            .map_err(|_| Failure::Unanswered(format!("no answer within {timeout:?}")))??;

        let answer: Answer<T> = serde_json::from_str(&text)
            .unwrap_or_else(|error| Err(format!("its answer is unreadable: {error}")));
        answer.map_err(Failure::Refused)
    }

    /// Waits up to [`FIRST_HEALTH_TIMEOUT`] for [`Self::health`] to succeed.
    pub async fn await_health(&self) -> Result<Report> {
        let begun = Instant::now();
        loop {
            match self.health().await {
                Ok(report) => return Ok(report),
                Err(why) if begun.elapsed() > FIRST_HEALTH_TIMEOUT => {
                    bail!("the cluster is not healthy: {why:#}. See `kontiki status`")
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the report of `kontiki status`. Fails unless the cluster can spare a machine.
    pub async fn health(&self) -> Result<Report> {
        let members = self.access.members().await?;
        let mut report = Report::of_servers(&members, None, Timestamp::now());
        report.add_nodes(self.access.nodes(&members).await, None);

        match health::obstacle(&report) {
            Some(why) => bail!("{why}"),
            None => Ok(report),
        }
    }

    /// Fails unless the server's API is ready.
    pub async fn check_api(&self, server: &Part) -> Result<()> {
        let client = self.client(server).context("it is no server")?;
        let request = http::Request::get("/readyz").body(Vec::new())?;

        let answer = tokio::time::timeout(PROGRESS_TIMEOUT, client.request_text(request)).await;
        ensure!(
            matches!(answer, Ok(Ok(_))),
            "the API of {server} is not ready"
        );
        Ok(())
    }

    /// Returns the time at which the node has last renewed its Lease.
    pub async fn heartbeat(&self, node: &Part) -> Result<Option<Timestamp>> {
        let leases = kube::Api::<Lease>::namespaced(self.api.clone(), "kube-node-lease");
        let unreadable = || format!("cannot read the Lease of {node}");

        let lease = tokio::time::timeout(PROGRESS_TIMEOUT, leases.get(&node.name))
            .await
            .with_context(unreadable)?
            .with_context(unreadable)?;
        Ok(lease.spec.and_then(|spec| Some(spec.renew_time?.0)))
    }
}

/// Makes a client with the credentials of `local`, for the server or agent at `url`.
fn client_for(local: &kube::Config, url: http::Uri, server_name: String) -> Result<kube::Client> {
    let mut config = local.clone();
    config.cluster_url = url;
    config.tls_server_name = Some(server_name);
    survey::client(config)
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if status.code == 404 => Self::NoRoute,
            kube::Error::Api(status) => Self::Refused(status.message),
            error => Self::Unanswered(anyhow::Error::new(error).root_cause().to_string()),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Unanswered(why) | Self::Refused(why) => why,
            Self::NoRoute => "it takes no part in upgrades",
        })
    }
}

impl std::error::Error for Failure {}
