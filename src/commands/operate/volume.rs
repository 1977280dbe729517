//! `kontiki volume`: lists the copies of local volumes, moves a volume, and restores a copy.
//!
//! For a move, [`plan`], [`checks`] and [`outlook`] decide whether it can work, [`moving`] carries
//! it out, and [`leftovers`] disposes of the copies that are no longer in use. [`restore`] shares
//! the switch with it.

mod checks;
mod leftovers;
mod list;
mod moving;
mod outlook;
mod plan;
mod restore;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{api, net};
use kontiki_rules::text::escaped;
use kube::Client;

use self::checks::Room;
use self::moving::Mover;
use self::outlook::Outlook;
use self::plan::{Origin, Plan};
use self::restore::{Request, Restoration};
use crate::commands::inspect::status::volumes::holdings::Holdings;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Show every directory of a local volume on the nodes, with its state and the command that
    /// applies to it; by default, those of all namespaces.
    List(api::Access),
    /// Stop the pods of a claim, copy its local volume to another node, verify the copy, and switch
    /// to it. After a failure the volume stays where it was, and the command can be repeated.
    Move(MoveArguments),
    /// Put a kept, unclaimed or conflicting copy into use, and set the claim's other copies aside
    /// for a day. Creates the claim if it is missing.
    Restore(RestoreArguments),
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct MoveArguments {
    /// The name of the PersistentVolumeClaim.
    claim: String,
    /// The node that gets the volume.
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Move the volume although the node lacks room for it, or cannot run its pods.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct RestoreArguments {
    /// The copy, as `kontiki volume list` shows it.
    #[arg(value_name = "NODE/DIRECTORY")]
    copy: String,
    /// The claim that gets a copy without a PersistentVolume; by default, the one that had it last.
    #[arg(long, value_name = "NAME")]
    claim: Option<String>,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    match &arguments.command {
        Command::List(access) => net::current_thread()?.block_on(async {
            let (client, _) = access.connect().await?;
            list::run(&client, access.namespace.as_deref()).await
        }),
        Command::Move(arguments) => move_volume(arguments),
        Command::Restore(arguments) => restore_copy(arguments),
    }
}

fn move_volume(arguments: &MoveArguments) -> Result<()> {
    let runtime = net::current_thread()?;
    let cluster = arguments.access.choose()?;
    cluster.announce();

    let (client, namespace) = runtime.block_on(arguments.access.connect_to(&cluster))?;
    let (plan, outlook) = runtime.block_on(prepare(&client, &namespace, arguments))?;
    let result = format!("The volume of {} is on {}.", plan.claim_key(), plan.target);

    if plan.source == plan.target {
        // An interrupted command may have switched the volume, and left the rest undone.
        runtime.block_on(Mover::new(client, plan).finish());
        say(&result);
        return Ok(());
    }

    arguments.confirm.ask(&text(&plan.steps()))?;
    runtime.block_on(async {
        // The server may have closed the first connection while the user was thinking.
        let client = cluster.client().await?;
        Mover::new(client.clone(), plan.clone()).run().await?;
        say(&result);
        outlook.await_pod(&client, &plan).await
    })
}

/// Plans the move, and checks that both nodes can take part. It changes nothing.
async fn prepare(
    client: &Client,
    namespace: &str,
    arguments: &MoveArguments,
) -> Result<(Plan, Outlook)> {
    let name = claim_name(&arguments.claim);
    let path = api::object_path("v1/persistentvolumeclaims", namespace, name);
    let claim: PersistentVolumeClaim = api::get(client, &path).await?;

    let volume = bound_volume(client, &claim).await?;
    let holdings = Holdings::read(client).await?;
    let pods: Vec<Pod> = api::list(client, "v1/pods", namespace).await?;
    let nodes = &holdings.nodes;
    let mut plan = Plan::new(&claim, &volume, nodes, &pods, &arguments.to, Origin::Copy)?;
    if plan.source == plan.target {
        holdings.on(&plan.target)?;
        return Ok((plan, Outlook::default()));
    }

    checks::ensure_undisputed(&holdings, &plan)?;
    let mut outlook = Outlook::of(client, &holdings, &plan, &pods).await;
    plan.notes.append(&mut outlook.notes);
    match checks::room(client, &holdings, &plan).await? {
        Room::Enough => {}
        Room::Unknown => plan
            .notes
            .push("Not check for room, which needs upgraded nodes".to_owned()),
        Room::Short(why) => outlook.obstacles.push(why),
    }

    let obstacles = outlook.obstacles.join("; ");
    ensure!(
        obstacles.is_empty() || arguments.force,
        "{obstacles}. Nothing was changed; pass --force to move the volume anyway"
    );
    plan.notes.extend(
        outlook
            .obstacles
            .iter()
            .map(|it| format!("GO ON ALTHOUGH {it}")),
    );
    Ok((plan, outlook))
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

fn restore_copy(arguments: &RestoreArguments) -> Result<()> {
    let runtime = net::current_thread()?;
    let cluster = arguments.access.choose()?;
    cluster.announce();

    let (client, namespace) = runtime.block_on(arguments.access.connect_to(&cluster))?;
    let claim = arguments.claim.as_deref();
    let claim = claim.map(|name| format!("{namespace}/{}", claim_name(name)));
    let request = Request {
        address: &arguments.copy,
        claim: claim.as_deref(),
    };

    let holdings = runtime.block_on(Holdings::read(&client))?;
    let restoration = runtime.block_on(Restoration::new(&client, &holdings, request))?;
    let steps = runtime.block_on(restoration.steps(&client))?;
    if !steps.is_empty() {
        arguments.confirm.ask(&text(&steps))?;
    }
    runtime.block_on(async { restoration.run(&cluster.client().await?).await })
}

fn claim_name(argument: &str) -> &str {
    argument.strip_prefix("pvc/").unwrap_or(argument)
}

/// The steps as the user confirms them.
fn text(steps: &[String]) -> String {
    let lines = steps.iter().map(|step| format!("  - {}\n", escaped(step)));
    format!("This will:\n{}", lines.collect::<String>())
}

fn say(line: &str) {
    print(format!("{}\n", escaped(line)));
}
