//! The status of a cluster that has no server's data on this machine, or belongs to `kontiki dev`.
//!
//! An API server surveys the members, as it does for the web view, and authorizes the caller by
//! the path. The report is that server's view, so one that has a quorum is preferred.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_admin::kubeconfig::{self, Chosen, Source};
use kontiki_admin::{api, failover, local};
use kontiki_auth::pki::API_SERVER_NAME;
use serde::Deserialize;
use tokio::time::timeout;

use super::report::Report;
use super::survey::{NODES_TIMEOUT, client, list_nodes};
use crate::commands::run::dev;

const PATH: &str = "/kontiki/v1/status";
/// How long a report without a quorum waits for a better one.
const OTHER_VIEW_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Flags {
    #[command(flatten)]
    source: Source,
}

pub struct Cluster {
    kubeconfig: Chosen,
    dev: Option<dev::Ready>,
}

#[derive(Deserialize)]
struct Answer {
    report: Option<Report>,
    error: Option<String>,
}

impl Flags {
    /// `None` for the server on this machine.
    pub fn choose(&self, server: &local::Server, intent: local::Intent) -> Result<Option<Cluster>> {
        let dir = &server.data_dir;
        if intent.is_named() {
            if self.source.is_given() {
                bail!(
                    "--data-dir and a kubeconfig or --cluster both choose a cluster: pass only one"
                );
            }
            let root = std::path::absolute(dir)?.display().to_string();
            return dev::is_cluster(dir)
                .then(|| Cluster::of_dev(Some(&root)))
                .transpose();
        }
        if let Some(name) = self.source.dev_name() {
            return Cluster::of_dev(Some(name)).map(Some);
        }
        if self.source.is_given() {
            return Ok(Some(Cluster::of(self.source.choose()?)));
        }
        if let Ok(name) = std::env::var(dev::VARIABLE) {
            return Cluster::of_dev(Some(&name)).map(Some);
        }

        // A monitor on a server must not be told about another cluster, even if the data is lost.
        if dir.read_dir().is_ok() {
            return Ok(None);
        }
        let cluster = self.source.choose().map(Cluster::of);
        let cluster = cluster.or_else(|error| Cluster::of_dev(None).map_err(|_| error));
        cluster.map(Some).with_context(|| {
            format!(
                "no server's data in {}: run this as root on a server, or with a kubeconfig",
                dir.display()
            )
        })
    }
}

impl Cluster {
    fn of(kubeconfig: Chosen) -> Self {
        let context = kubeconfig.file.current_context.as_deref();
        Self {
            dev: context.and_then(dev::describe_context),
            kubeconfig,
        }
    }

    fn of_dev(name: Option<&str>) -> Result<Self> {
        let ready = dev::describe(name)?;
        Ok(Self {
            kubeconfig: Source::at(Some(&ready.kubeconfig)).choose()?,
            dev: Some(ready),
        })
    }

    /// The report, and the API server that has made it.
    pub async fn assess(&self) -> Result<(Report, kube::Config)> {
        kubeconfig::announce(&self.kubeconfig);
        let (mut report, config) = best_view(self.servers().await?).await?;

        let nodes = timeout(NODES_TIMEOUT, list_nodes(config.clone())).await;
        let nodes = nodes.unwrap_or_else(|_| Err(anyhow!("no answer within {NODES_TIMEOUT:?}")));
        if let Err(error) = &nodes
            && let Some(kube::Error::Api(refusal)) = error.downcast_ref()
            && refusal.code == 403
        {
            bail!("{}", refusal.message);
        }
        // This machine's program is no part of the cluster.
        report.add_nodes(nodes.map_err(|error| error.root_cause().to_string()), None);

        if let Some(dev) = &self.dev {
            report.add_injected_faults(&dev.faults());
        }
        Ok((report, config))
    }

    /// The context's server, and the cluster's others as far as they are known.
    async fn servers(&self) -> Result<Vec<kube::Config>> {
        let urls: Vec<String> = match &self.dev {
            Some(dev) => dev
                .servers
                .iter()
                .filter_map(|server| server.api_url.clone())
                .collect(),
            None => failover::servers_of(&self.kubeconfig.file)
                .iter()
                .flatten()
                .map(|address| format!("https://{address}"))
                .collect(),
        };

        let mut servers = vec![self.kubeconfig.config().await?];
        for url in urls {
            let mut other = servers[0].clone();
            other.cluster_url = url.parse()?;
            other.tls_server_name = Some(API_SERVER_NAME.to_owned());
            if servers
                .iter()
                .all(|known| known.cluster_url != other.cluster_url)
            {
                servers.push(other);
            }
        }
        Ok(servers)
    }
}

async fn best_view(servers: Vec<kube::Config>) -> Result<(Report, kube::Config)> {
    let mut views: FuturesUnordered<_> = servers.into_iter().map(view).collect();
    let mut best = views.next().await.context("the kubeconfig has no server")?;

    loop {
        let wait_max = match &best {
            Ok((report, _)) if report.quorum.has_quorum => return best,
            Ok(_) => OTHER_VIEW_TIMEOUT,
            Err(_) => Duration::MAX,
        };
        let Ok(Some(next)) = timeout(wait_max, views.next()).await else {
            return best;
        };

        best = std::cmp::max_by_key(best, next, |view| {
            let quorum = &view.as_ref().ok()?.0.quorum;
            Some((quorum.has_quorum, quorum.voters_up))
        });
    }
}

async fn view(config: kube::Config) -> Result<(Report, kube::Config)> {
    let answer: Answer = match api::get(&client(config.clone())?, PATH).await {
        Ok(answer) => answer,
        Err(failure) => match failure.code {
            Some(401 | 403) => bail!("this needs an administrator's kubeconfig: {failure}"),
            Some(404) => bail!("this is no cluster of Kontiki, or one of an older release"),
            _ => bail!("{failure}; as root on a server, `kontiki status` needs no API"),
        },
    };
    let report = answer
        .report
        .with_context(|| answer.error.unwrap_or_default())?;
    Ok((report, config))
}
