//! `kontiki recover`: makes a stopped server the only one of its cluster, after the quorum is lost
//! for good.
//!
//! It is etcd's `--force-new-cluster` as a command: no flag stays behind that could expel members
//! at a later start.

mod leftover_flag;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::stopped::{STILL_RUNNING, Stopped, listens};
use kontiki_admin::{local, net};
use kontiki_api::etcdserverpb as pb;
use kontiki_backup;
use kontiki_control::apiserver::identity;
use kontiki_rules::text::escaped;
use kontiki_store::command::Command;
use kontiki_store::member::Member;
use tokio::time::timeout;

pub use self::leftover_flag::{force_only_once, record_forcing};

/// How long a member that is alone gets to elect itself and write.
const ALONE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    server: local::Server,
    /// The server's directory for its log, if it has one [default: the one that it ran with].
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    #[command(flatten)]
    backup: kontiki_backup::Destination,
    #[command(flatten)]
    confirm: Confirm,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let stopped = Stopped::lock(&arguments.server.data_dir, arguments.wal_dir.as_deref())?;
    arguments.server.announce();
    eprintln!("Reading the server's data");

    // In a runtime of its own, whose end releases the state database.
    let agreed = net::current_thread()?.block_on(async {
        let member = stopped.start().await?;
        let agreed = arguments.ask_and_back_up(&member).await;
        member.shutdown().await;
        agreed
    });
    let Some(own) = agreed? else {
        println!("This server is the only member, so it has a quorum. Nothing was changed.");
        return Ok(());
    };

    net::current_thread()?.block_on(remove_others(&stopped, &own))?;

    println!(
        "Recovered: {} is the only member. Next:",
        escaped(&own.name)
    );
    println!("1. Start this server as usual, such as with `systemctl start kontiki`.");
    println!("2. On each other server that comes back, run `kontiki reset --server`.");
    println!(
        "3. Join servers again with the command that `kontiki token create --role server` prints here."
    );
    Ok(())
}

async fn remove_others(stopped: &Stopped, own: &pb::Member) -> Result<()> {
    let member = stopped.start_alone(own).await?;
    let alone = timeout(ALONE_TIMEOUT, async {
        // Until the list is saved, the next start would still call the others.
        while stopped.saved_members().len() != 1 || !is_alone(&member) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        end_epoch(&member).await;
    });
    let alone = alone.await;
    member.shutdown().await;
    alone.context("the other members have not been removed in time: run `kontiki recover` again")
}

/// The server then starts the next epoch, and nodes that have seen it refuse the servers that were
/// removed.
async fn end_epoch(member: &Member) {
    let request = pb::DeleteRangeRequest {
        key: identity::KEY.into(),
        ..Default::default()
    };
    if let Err(error) = member.propose(Command::DeleteRange(request)).await {
        eprintln!(
            "Warning: nodes will not tell the removed servers from this one, so keep those off: {error}"
        );
    }
}

impl Arguments {
    /// Returns this member's entry, or `None` if there is nothing to recover from.
    async fn ask_and_back_up(&self, member: &Member) -> Result<Option<pb::Member>> {
        // Raft may still count a member that has left the table. Then there is no leader.
        if is_alone(member) && member.read_barrier().await.is_ok() {
            return Ok(None);
        }

        let id = member.status().id.0;
        let (mut own, others): (Vec<_>, Vec<_>) = member
            .members()
            .into_iter()
            .partition(|listed| listed.id == id);
        let own = own.pop().context(
            "this server is not a member: it has been removed, or has never finished joining",
        )?;

        let revision = member.reader().revision();
        let mut plan = format!(
            "This makes {} the only member, and removes for good:\n",
            escaped(&own.name)
        );
        let answers =
            futures::future::join_all(others.iter().map(|other| listens(&other.peer_ur_ls))).await;
        for (other, is_up) in others.iter().zip(answers) {
            let state = if is_up { STILL_RUNNING } else { "no answer" };
            let name = escaped(&other.name);
            let urls = other.peer_ur_ls.join(",");
            plan += &format!("  {name} ({:x}) at {}: {state}\n", other.id, escaped(&urls));
        }
        plan += &format!(
            "This server has revision {revision}. Writes that reached only the others are lost, so of several \
             survivors\nrecover the one with the highest revision. A backup is taken first."
        );
        self.confirm.ask(&plan)?;

        let saved =
            kontiki_backup::before_recovery(member, &own.name, &self.server.data_dir, &self.backup)
                .await;
        saved.context("the backup has failed, so nothing was changed")?;
        Ok(Some(own))
    }
}

fn is_alone(member: &Member) -> bool {
    let id = member.status().id.0;
    matches!(&member.members()[..], [only] if only.id == id && !only.is_learner)
}
