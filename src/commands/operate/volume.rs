//! `kontiki volume`: moves a local volume to another node.
//!
//! [`plan`] decides whether a move can work, [`moving`] carries it out, and [`leftovers`] removes
//! the copies that are no longer in use.

mod leftovers;
mod moving;
mod plan;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_admin::api::{self, list};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::net;
use kontiki_admin::text::print;
use kontiki_rules::text::escaped;
use kube::Client;

use self::moving::Mover;
use self::plan::Plan;
use crate::commands::inspect::status::volumes::stored_on;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Stop the pods of a claim, copy its local volume to another node, verify the copy, and switch
    /// to it. After a failure the volume stays where it was, and the command can be repeated.
    Move(MoveArguments),
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct MoveArguments {
    /// The name of the PersistentVolumeClaim.
    claim: String,
    /// The node that gets the volume.
    #[arg(long, value_name = "NODE")]
    to: String,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let Command::Move(arguments) = &arguments.command;
    let runtime = net::current_thread()?;
    let cluster = arguments.access.choose()?;
    cluster.announce();

    let (client, namespace) = runtime.block_on(arguments.access.connect_to(&cluster))?;
    let plan = runtime.block_on(prepare(&client, &namespace, arguments))?;
    let result = format!("The volume of {} is on {}.", plan.claim_key(), plan.target);

    if plan.source == plan.target {
        // An interrupted command may have switched the volume, and left the rest undone.
        runtime.block_on(Mover::new(client, plan).finish());
    } else {
        arguments.confirm.ask(&plan.text())?;
        // The server may have closed the first connection while the user was thinking.
        let client = runtime.block_on(cluster.client())?;
        runtime.block_on(Mover::new(client, plan).run())?;
    }
    print(format!("{}\n", escaped(&result)));
    Ok(())
}

/// Plans the move, and checks that both nodes can take part. It changes nothing.
async fn prepare(client: &Client, namespace: &str, arguments: &MoveArguments) -> Result<Plan> {
    let name = &arguments.claim;
    let name = name.strip_prefix("pvc/").unwrap_or(name);
    let path = api::object_path("v1/persistentvolumeclaims", namespace, name);
    let claim: PersistentVolumeClaim = api::get(client, &path).await?;

    let volume = bound_volume(client, &claim).await?;
    let nodes: Vec<Node> = list(client, "v1/nodes", "").await?;
    let pods: Vec<Pod> = list(client, "v1/pods", namespace).await?;
    let plan = Plan::new(&claim, &volume, &nodes, &pods, &arguments.to)?;

    for node in [&plan.source, &plan.target] {
        match stored_on(client, node).await {
            Err(failure) if failure.code == Some(404) => {
                bail!("node {node} cannot move volumes: upgrade it first")
            }
            answer => answer.with_context(|| format!("cannot ask node {node} for its volumes"))?,
        };
    }
    Ok(plan)
}

async fn bound_volume(client: &Client, claim: &PersistentVolumeClaim) -> Result<PersistentVolume> {
    let name = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_name.as_deref())
        .context("the claim has no volume yet")?;

    let path = api::object_path("v1/persistentvolumes", "", name);
    Ok(api::get(client, &path).await?)
}
