//! `kontiki upgrade`: takes a new program through the cluster, one machine at a time.
//!
//! [`source`] gets and verifies the package. [`cluster`] asks the servers and agents, [`plan`] and
//! [`health`] judge their answers, and [`rollout`] upgrades one machine. The command keeps no
//! state: run again, it learns from the machines what is left. [`crate::upgrade`] is the machines'
//! side.

mod cluster;
mod health;
mod plan;
mod rollout;
mod source;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::StreamExt as _;
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{local, net};
use kontiki_node_agent::config::flags;

use self::cluster::Cluster;
use self::plan::{Course, Machine, Plan};
use self::rollout::Rollout;
use self::source::Package;
use crate::commands::inspect::status::survey::Access;
use crate::upgrade::limits::{MACHINES_AT_ONCE, STEADY_DURATION};
use crate::upgrade::package::Digest;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A Debian package, a release's tarball, or the program itself.
    #[arg(value_name = "FILE|URL")]
    package: String,
    /// Its checksum [default: the one in FILE.sha256].
    #[arg(long, value_name = "HEX", value_parser = Digest::parse)]
    sha256: Option<Digest>,
    /// Check that each machine can run the program, but restart and install nothing.
    #[arg(long)]
    dry_run: bool,
    /// How long a machine may take to be healthy with the new program, before it returns to the old
    /// one.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = flags::duration)]
    timeout: Duration,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    intent: local::Intent,
    #[command(flatten)]
    access: Access,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    ensure!(
        arguments.timeout > STEADY_DURATION,
        "--timeout must be more than {STEADY_DURATION:?}, for which a machine has to stay healthy"
    );
    arguments.intent.check(&arguments.access.server)?;
    net::current_thread()?.block_on(arguments.upgrade())
}

impl Arguments {
    async fn upgrade(&self) -> Result<()> {
        let package = Package::get(&self.package, self.sha256.as_ref()).await?;
        let cluster = Cluster::connect(&self.access).await?;
        let plan = Plan::new(cluster.survey().await?, &package.program)?;
        let rollout = Rollout {
            cluster: &cluster,
            package: &package,
            timeout: self.timeout,
        };

        let resumed = plan.machines_with(&Course::Resume);
        let waiting = plan.machines_with(&Course::Upgrade);
        let has_work = !resumed.is_empty() || !waiting.is_empty();
        if has_work && !self.dry_run {
            self.confirm.ask(&plan.to_string())?
        } else {
            print(&plan)
        }

        if self.dry_run {
            stage_all(&rollout, &waiting).await?;
            discard_all(&rollout, &waiting).await;
            print("This was a dry run: nothing was changed.\n");
        } else {
            // Running trials come first, because their guards do not wait. The interrupted command
            // has saved a backup.
            for machine in resumed {
                rollout.upgrade(machine).await?;
            }
            self.upgrade_all(&rollout, waiting).await?;
            print(plan.conclusion());
        }

        print(plan.manual_steps());
        ensure!(
            has_work || !plan.machines_with(&Course::Done).is_empty(),
            "no machine can take part in the upgrade"
        );
        Ok(())
    }

    async fn upgrade_all(&self, rollout: &Rollout<'_>, mut waiting: Vec<&Machine>) -> Result<()> {
        if waiting.is_empty() {
            return Ok(());
        }
        stage_all(rollout, &waiting).await?;

        let outcome = self.upgrade_staged(rollout, &mut waiting).await;
        discard_all(rollout, &waiting).await;
        outcome
    }

    /// After a failure, `waiting` has the machines whose turn has not come.
    async fn upgrade_staged(
        &self,
        rollout: &Rollout<'_>,
        waiting: &mut Vec<&Machine>,
    ) -> Result<()> {
        self.save_backup().await?;

        while !waiting.is_empty() {
            // Each restart may have moved the leadership.
            let leader = rollout.cluster.await_health().await?.quorum.leader;
            let machine = plan::take_next(waiting, leader.as_deref());
            rollout.upgrade(machine).await?;
        }
        Ok(())
    }

    async fn save_backup(&self) -> Result<()> {
        let status = tokio::process::Command::new("/proc/self/exe")
            .args(["backup", "save", "--data-dir"])
            .arg(&self.access.server.data_dir)
            .status()
            .await
            .context("cannot run `kontiki backup save`")?;

        ensure!(
            status.success(),
            "no machine was restarted, because the backup has failed"
        );
        Ok(())
    }
}

/// Stages the program on every machine, or on none if a machine cannot run it.
async fn stage_all(rollout: &Rollout<'_>, machines: &[&Machine]) -> Result<()> {
    let stage = async |machine: &&Machine| {
        let refusal = rollout.stage(machine).await.err()?;
        Some(format!("\n  {}: {refusal:#}", machine.name))
    };
    let outcomes = futures::stream::iter(machines).map(stage);
    let outcomes: Vec<_> = outcomes.buffered(MACHINES_AT_ONCE).collect().await;

    let refusals: String = outcomes.into_iter().flatten().collect();
    if !refusals.is_empty() {
        discard_all(rollout, machines).await;
        bail!("nothing was changed, because these machines refuse the package:{refusals}");
    }
    Ok(())
}

async fn discard_all(rollout: &Rollout<'_>, machines: &[&Machine]) {
    let machines = futures::stream::iter(machines.iter().copied());
    let discard = |machine| rollout.discard(machine);
    machines
        .for_each_concurrent(MACHINES_AT_ONCE, discard)
        .await;
}
