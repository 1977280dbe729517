//! Reaches each server and node agent directly, with the administrator's certificate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::pki::{API_SERVER_NAME, agent_server_name};
use serde::de::DeserializeOwned;

use super::health;
use super::plan::{Part, Reply, Role};
use crate::commands::inspect::check::machines::agent_url;
use crate::commands::inspect::status::report::{NodeRow, Report};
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
    /// `None` for a node that runs another kubelet than Kontiki's.
    parts: BTreeMap<Part, Option<kube::Client>>,
}

#[derive(Debug)]
pub enum Failure {
    /// The request may have taken effect.
    Unanswered(String),
    /// The part is of a release without `kontiki upgrade`.
    NoRoute,
    Refused(String),
}

impl<'a> Cluster<'a> {
    /// Fails unless the cluster is healthy.
    pub async fn connect(access: &'a Access) -> Result<Self> {
        let own = access.server.api_config().await?;
        let mut cluster = Self {
            access,
            api: survey::client(own.clone())?,
            parts: BTreeMap::new(),
        };
        let report = cluster.await_health().await?;

        let client_for = |url: http::Uri, server_name: String| {
            let mut config = own.clone();
            config.cluster_url = url;
            config.tls_server_name = Some(server_name);
            survey::client(config).map(Some)
        };

        // Like `kontiki status`, this expects the API on the same port of each server.
        let port = own.cluster_url.port_u16().unwrap_or(443);
        let mut hosts = Vec::new();
        for member in &report.members {
            let peer_url: http::Uri = member
                .peer_urls
                .first()
                .context("a server has no address")?
                .parse()?;
            let host = peer_url.host().unwrap_or_default().to_owned();
            ensure!(
                !hosts.contains(&host),
                "several servers have the address {host}: upgrade them by hand"
            );

            let client = client_for(
                format!("https://{host}:{port}").parse()?,
                API_SERVER_NAME.to_owned(),
            )?;
            cluster.parts.insert(
                Part {
                    role: Role::Server,
                    name: member.name.clone(),
                },
                client,
            );
            hosts.push(host);
        }

        let nodes: Vec<Node> = survey::list_nodes(own.clone()).await?;
        for node in &nodes {
            let NodeRow { name, release, .. } = NodeRow::of(node);
            let client = match release.and(agent_url(node)) {
                Some((_, url)) => client_for(url, agent_server_name(&name))?,
                None => None,
            };
            cluster.parts.insert(
                Part {
                    role: Role::Agent,
                    name,
                },
                client,
            );
        }
        Ok(cluster)
    }

    /// Asks every part what it runs. The servers come first.
    pub async fn survey(&self) -> Result<Vec<(Part, Reply)>> {
        let ask = async |(part, client): (&Part, &Option<kube::Client>)| {
            if client.is_none() {
                return Ok((part.clone(), Reply::Foreign));
            }
            match self.call(part, &Request::Describe, &[]).await {
                Ok(standing) => Ok((part.clone(), Reply::Standing(standing))),
                Err(Failure::NoRoute) => Ok((part.clone(), Reply::Older)),
                Err(failure) => Err(anyhow!("cannot ask {part}: {failure}")),
            }
        };

        let replies = futures::stream::iter(&self.parts).map(ask);
        replies.buffered(MACHINES_AT_ONCE).try_collect().await
    }

    pub async fn call<T: DeserializeOwned>(
        &self,
        part: &Part,
        request: &Request,
        payload: &[u8],
    ) -> Result<T, Failure> {
        let client = self.parts.get(part).and_then(Option::as_ref);
        let client = client.ok_or(Failure::NoRoute)?;
        let timeout = match request {
            Request::Progress | Request::Judge(_) => PROGRESS_TIMEOUT,
            _ => WORK_TIMEOUT,
        };

        let request = http::Request::post(PATH).body(request.encode(payload));
        let response = client.request_text(request.expect("the path is valid"));
        let text = match tokio::time::timeout(timeout, response).await {
            Ok(Ok(text)) => text,
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => {
                return Err(Failure::NoRoute);
            }
            Ok(Err(kube::Error::Api(status))) => return Err(Failure::Refused(status.message)),
            Ok(Err(error)) => {
                let cause = anyhow::Error::new(error).root_cause().to_string();
                return Err(Failure::Unanswered(cause));
            }
            Err(_) => return Err(Failure::Unanswered(format!("no answer within {timeout:?}"))),
        };

        let answer: Answer<T> = serde_json::from_str(&text)
            .unwrap_or_else(|error| Err(format!("its answer is unreadable: {error}")));
        answer.map_err(Failure::Refused)
    }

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

    /// The report of a healthy cluster.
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
        let client = self.parts.get(server).and_then(Option::as_ref);
        let request = http::Request::get("/readyz").body(Vec::new())?;
        let answer = client.context("it is no server")?.request_text(request);

        let answer = tokio::time::timeout(PROGRESS_TIMEOUT, answer).await;
        ensure!(
            matches!(answer, Ok(Ok(_))),
            "the API of {server} is not ready"
        );
        Ok(())
    }

    /// When the node has last renewed its Lease.
    pub async fn heartbeat(&self, node: &Part) -> Result<Option<Timestamp>> {
        let leases = kube::Api::<Lease>::namespaced(self.api.clone(), "kube-node-lease");
        let lease = tokio::time::timeout(PROGRESS_TIMEOUT, leases.get(&node.name)).await;

        let lease = lease.map_err(anyhow::Error::new).and_then(|it| Ok(it?));
        let lease = lease.with_context(|| format!("cannot read the Lease of {node}"))?;
        Ok(lease.spec.and_then(|spec| Some(spec.renew_time?.0)))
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
