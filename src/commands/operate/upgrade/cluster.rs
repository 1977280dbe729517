//! Reaches each server and node agent directly, with the administrator's certificate.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::pki::{API_SERVER_NAME, agent_server_name};
use kontiki_node_agent::health::{SELF_TEST_PATH, State};
use serde::de::DeserializeOwned;

use super::choice::Choice;
use super::health::{self, Obstacle};
use super::plan::{Machine, Part, Reply, Role, Surveyed};
use crate::commands::inspect::check::machines::agent_url;
use crate::commands::inspect::status::report::{Member, NodeRow, Report};
use crate::commands::inspect::status::survey::{self, Access};
use crate::upgrade::limits::{
    FIRST_HEALTH_TIMEOUT, MACHINES_AT_ONCE, PROGRESS_TIMEOUT, SELF_TEST_TIMEOUT, WORK_TIMEOUT,
};
use crate::upgrade::message::{Answer, Direction, PATH, Progress, Request};

pub const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub struct Cluster<'a> {
    access: &'a Access,
    /// The API of the server on this machine.
    api: kube::Client,
    /// The client for each part. A node that runs another kubelet than Kontiki's has none.
    parts: BTreeMap<Part, Option<kube::Client>>,
    /// The names of the servers and nodes that may be down.
    excused: RefCell<BTreeSet<String>>,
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
    /// Finds all servers and nodes.
    ///
    /// The machines of `--skip` may be down at any time. So may those that are down now, unless
    /// they are to be upgraded. A rollback excuses those too, because it may be their cure.
    pub async fn connect(
        access: &'a Access,
        choice: &Choice,
        direction: Direction,
    ) -> Result<Self> {
        let local = access.server.api_config().await?;
        let mut cluster = Self {
            access,
            api: survey::client(local.clone())?,
            parts: BTreeMap::new(),
            excused: RefCell::new(choice.skip.iter().cloned().collect()),
        };

        let (report, nodes) = patiently(async || {
            let (report, nodes) = cluster.report().await?;
            match nodes {
                Ok(nodes) => Ok((report, nodes)),
                Err(why) => bail!(report.problems.first().map_or(why, |it| it.message.clone())),
            }
        })
        .await?;
        cluster.add_servers(&local, &report.members)?;
        cluster.add_agents(&local, &nodes)?;

        let names: Vec<_> = cluster.parts.keys().map(|it| it.name.as_str()).collect();
        choice.check(&names)?;
        let down = health::obstacles(&report).into_iter();
        let down = down.filter_map(|obstacle| obstacle.culprit);
        let excused = down.filter(|name| direction == Direction::Back || !choice.includes(&[name]));
        cluster.excused.get_mut().extend(excused);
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
                name: member.label().to_owned(),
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
        // An interrupted command may have left a part in the middle of its restart.
        let ask = |part| patiently(async move || self.survey_part(part).await);
        futures::stream::iter(self.parts.keys())
            .map(ask)
            .buffered(MACHINES_AT_ONCE)
            .try_collect()
            .await
    }

    async fn survey_part(&self, part: &Part) -> Result<Surveyed> {
        let describe = async {
            // A description may take long, unlike the progress.
            self.progress(part).await?;
            self.call(part, &Request::Describe).await
        };
        let reply = match describe.await {
            Ok(description) => Reply::Described(description),
            Err(Failure::NoRoute) if self.client(part).is_none() => Reply::Foreign,
            Err(Failure::NoRoute) => Reply::Older,
            Err(_) if self.excused.borrow().contains(&part.name) => Reply::Silent,
            Err(failure) => bail!(Obstacle {
                culprit: Some(part.name.clone()),
                text: format!("cannot ask {part}: {failure}"),
            }),
        };
        Ok(Surveyed {
            part: part.clone(),
            reply,
        })
    }

    fn client(&self, part: &Part) -> Option<&kube::Client> {
        self.parts.get(part)?.as_ref()
    }

    /// Returns the clients of all API servers, beginning with this machine's.
    pub fn apis(&self) -> impl Iterator<Item = &kube::Client> + Clone {
        let servers = self
            .parts
            .iter()
            .filter(|(part, _)| part.role == Role::Server);
        std::iter::once(&self.api).chain(servers.filter_map(|(_, client)| client.as_ref()))
    }

    pub async fn progress(&self, part: &Part) -> Result<Progress, Failure> {
        self.call(part, &Request::Progress).await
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
        patiently(async || self.health().await).await
    }

    /// Returns the report of `kontiki status`. Fails with an [`Obstacle`] unless the cluster can
    /// spare a machine.
    pub async fn health(&self) -> Result<Report> {
        let (report, _) = self.report().await?;

        let excused = self.excused.borrow();
        let counts = |it: &Obstacle| it.culprit.as_ref().is_none_or(|it| !excused.contains(it));
        match health::obstacles(&report).into_iter().find(counts) {
            Some(obstacle) => Err(obstacle.into()),
            None => Ok(report),
        }
    }

    async fn report(&self) -> Result<(Report, Result<Vec<Node>, String>)> {
        let members = self.access.members().await?;
        let nodes = self.access.nodes(&members).await;

        let mut report = Report::of_servers(&members, None, Timestamp::now());
        report.add_nodes(nodes.clone(), None);
        Ok((report, nodes))
    }

    /// Ends the excuse of a machine whose turn has come.
    pub fn expect_health_of(&self, machine: &Machine) {
        let mut excused = self.excused.borrow_mut();
        for part in machine.parts() {
            excused.remove(&part.name);
        }
    }

    /// Returns the client of a server's API. Fails unless that API is ready.
    pub async fn ready_api(&self, server: &Part) -> Result<&kube::Client> {
        let client = self.client(server).context("it is no server")?;
        let request = http::Request::get("/readyz").body(Vec::new())?;

        let answer = tokio::time::timeout(PROGRESS_TIMEOUT, client.request_text(request)).await;
        ensure!(
            matches!(answer, Ok(Ok(_))),
            "the API of {server} is not ready"
        );
        Ok(client)
    }

    /// Has a node's agent try its parts. Returns `None` if its release has no self-test.
    pub async fn self_test(&self, node: &Part) -> Result<Option<State>> {
        let client = self.client(node).context("it is no node agent")?;
        let request = http::Request::get(SELF_TEST_PATH).body(Vec::new())?;

        let answer = tokio::time::timeout(SELF_TEST_TIMEOUT, client.request(request)).await;
        let answer = answer.with_context(|| format!("the self-test of {node} hangs"))?;
        match answer.map_err(Failure::from) {
            Ok(state) => Ok(Some(state)),
            Err(Failure::NoRoute) => Ok(None),
            Err(failure) => bail!("{node} does not run its self-test: {failure}"),
        }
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

/// Repeats a check of the cluster for up to [`FIRST_HEALTH_TIMEOUT`].
async fn patiently<T>(check: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        let why = match check().await {
            Ok(outcome) => return Ok(outcome),
            Err(why) => why,
        };

        if begun.elapsed() > FIRST_HEALTH_TIMEOUT {
            let culprit = why
                .downcast_ref()
                .and_then(|it: &Obstacle| it.culprit.as_ref());
            let skip = culprit.map(|name| format!(", or pass --skip {name}"));
            let skip = skip.unwrap_or_default();
            bail!("the cluster is not healthy: {why:#}. See `kontiki status`{skip}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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
