//! `kontiki kubeconfig`: issues, lists and revokes credentials.

mod default_level;
mod grant;
mod issue;
mod revoke;
mod store;

use std::path::Path;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Node;
use kontiki_admin::{net, retries};
use kontiki_rules::keywords::{ConditionStatus, Keyword, NodeConditionType};
use kube::api::{Api, ListParams};
use kube::config::KubeConfigOptions;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    issue: issue::Arguments,
    #[command(flatten)]
    cluster: store::Cluster,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// List the kubeconfigs that this command has created.
    List(store::Cluster),
    /// End the access of kubeconfigs or a user at once, on all servers and nodes, with the tokens
    /// and certificates that they have requested.
    Revoke {
        #[command(flatten)]
        which: revoke::Arguments,
        #[command(flatten)]
        cluster: store::Cluster,
    },
}

pub fn run(arguments: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        match &arguments.command {
            None => issue::run(&arguments.issue, &arguments.cluster).await,
            Some(Command::List(cluster)) => revoke::list(cluster).await,
            Some(Command::Revoke { which, cluster }) => revoke::run(which, cluster).await,
        }
    })
}

/// The number of ready nodes, as seen by the API server that sees the fewest. Fails unless all
/// `servers` are ready.
pub async fn ready_nodes(path: &Path, servers: usize) -> Result<usize> {
    let file = kontiki_kubeconfig::read(path).context("cannot read the kubeconfig")?;
    if file.contexts.len() < servers {
        bail!(
            "{} has {} API servers, expected {servers}",
            path.display(),
            file.contexts.len()
        );
    }

    let mut ready = usize::MAX;
    for context in &file.contexts {
        let options = KubeConfigOptions {
            context: Some(context.name.clone()),
            ..KubeConfigOptions::default()
        };
        let config = kontiki_kubeconfig::direct(file.clone(), &options).await?;
        let client = retries::client(config)?;
        client
            .request_text(http::Request::get("/readyz").body(Vec::new())?)
            .await?;
        let nodes = Api::<Node>::all(client)
            .list(&ListParams::default())
            .await?;
        ready = ready.min(nodes.items.iter().filter(|node| is_ready(node)).count());
    }
    Ok(ready)
}

fn is_ready(node: &Node) -> bool {
    let conditions = node
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|condition| {
        NodeConditionType::Ready.is(&condition.type_) && ConditionStatus::True.is(&condition.status)
    })
}
