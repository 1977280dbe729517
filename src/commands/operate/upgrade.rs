//! `kontiki upgrade`: takes a new program through the cluster, one machine at a time.
//!
//! [`source`] gets and verifies the package. [`cluster`] asks the servers and agents, and [`plan`]
//! and [`health`] judge their answers. Under the [`lock`], [`staging`] puts the program on the
//! machines, and [`rollout`] upgrades each through its [`trial`]. Run again, the command learns
//! from the machines what is left. [`crate::upgrade`] is the machines' side.

mod choice;
mod cluster;
mod download;
mod health;
mod lock;
mod plan;
mod rollout;
mod source;
mod staging;
mod trial;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures::future::OptionFuture;
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{local, net};
use kontiki_node_agent::config::flags;
use kontiki_rules::text::escaped;

use self::choice::Choice;
use self::cluster::Cluster;
use self::lock::{Lock, Stage};
use self::plan::{Course, Machine, Plan};
use self::rollout::Rollout;
use self::source::Package;
use self::staging::Staging;
use crate::commands::inspect::status::report::Member;
use crate::commands::inspect::status::survey::Access;
use crate::process::signals;
use crate::upgrade::limits::STEADY_DURATION;
use crate::upgrade::message::Direction;
use crate::upgrade::package::Digest;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A Debian package, a release's tarball, or the program itself.
    #[arg(value_name = "FILE|URL", required_unless_present = "rollback")]
    package: Option<String>,
    /// Its checksum [default: the one in FILE.sha256, or in SHA256SUMS beside it].
    #[arg(long, value_name = "HEX", value_parser = Digest::parse)]
    sha256: Option<Digest>,
    /// Go back to the program that the last upgrade has replaced.
    #[arg(long, conflicts_with_all = ["package", "sha256"])]
    rollback: bool,
    #[command(flatten)]
    choice: Choice,
    /// Check that each machine can run the program, but restart and install nothing.
    #[arg(long)]
    dry_run: bool,
    /// How long a machine may take to be healthy with the new program, before it returns to the old
    /// one.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = flags::duration)]
    timeout: Duration,
    /// Keep the first server and the first node on trial for this long, before anything else is
    /// upgraded.
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    watch: Option<Duration>,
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

/// Whether the restart of the server in `data_dir` would cost the quorum. Guards ask this. It is
/// false for an agent's directory, and for a server that does not answer.
pub fn is_needed_for_quorum(data_dir: &Path) -> bool {
    let access = Access::of(local::Server {
        data_dir: data_dir.to_owned(),
    });
    let ask = || {
        let own = access.own_id()?.to_string();
        let surveyed = net::current_thread().ok()?.block_on(access.members());
        let members = Member::all(&surveyed.ok()?);
        let own = members.iter().find(|member| member.id == own)?;
        Some(health::is_needed(own, &members))
    };
    ask().unwrap_or(false)
}

impl Arguments {
    async fn upgrade(&self) -> Result<()> {
        let get = |source| Package::get(source, self.sha256.as_ref());
        let package = OptionFuture::from(self.package.as_deref().map(get)).await;
        let package = package.transpose()?;
        let cluster = Cluster::connect(&self.access, &self.choice, self.direction()).await?;

        let interrupt = signals::shutdown()?;
        let hangup = signals::hangup()?;
        let lock = Lock::acquire(&cluster).await?;
        let staging = Staging::new(&cluster, package.as_ref());

        let interrupted = || Err(anyhow!("interrupted: run the command again to resume"));
        let outcome = tokio::select! {
            outcome = self.upgrade_locked(&cluster, &lock, &staging) => outcome,
            lost = lock.keep() => return Err(lost),
            () = interrupt.cancelled() => interrupted(),
            () = hangup => interrupted(),
        };

        // If another command has taken over, the staged programs are its own.
        if lock.is_lost().await {
            return outcome;
        }
        tokio::select! {
            () = staging.discard_all() => lock.release().await,
            _ = lock.keep() => {}
        }
        outcome
    }

    fn direction(&self) -> Direction {
        if self.rollback {
            Direction::Back
        } else {
            Direction::Forward
        }
    }

    async fn upgrade_locked(
        &self,
        cluster: &Cluster<'_>,
        lock: &Lock<'_>,
        staging: &Staging<'_>,
    ) -> Result<()> {
        if let Some(program) = &lock.abandoned {
            let abandoned = Plan::new(cluster.survey().await?, Some(program), &self.choice)?;
            self.end_trials(&self.rollout(cluster, lock, staging, &abandoned))
                .await?;

            // The machines' previous programs are from the upgrade before that one.
            if self.rollback && abandoned.machines_with(&Course::Done).is_empty() {
                if !self.dry_run {
                    lock.settle();
                }
                print("The abandoned upgrade has installed nothing, so nothing goes back.\n");
                return Ok(());
            }
        }

        let report = cluster.await_health().await?;
        let survey = cluster.survey().await?;
        let mut plan = Plan::new(survey, staging.package_program(), &self.choice)?;
        for machine in plan.machines_with(&Course::Upgrade) {
            health::ensure_spare(machine, &report.members)?;
        }

        // Only a machine that runs the program learns its release.
        if let Some(&first) = plan.machines_with(&Course::Upgrade).first() {
            plan.release = staging.stage_all(&[first], &plan.program).await?;
        }

        let waiting = plan.machines_with(&Course::Upgrade);
        let has_work = !waiting.is_empty() || !plan.machines_with(&Course::Resume).is_empty();
        if has_work && !self.dry_run {
            self.ask(plan.to_string()).await?;
        } else {
            print(&plan);
        }

        staging.stage_all(&waiting, &plan.program).await?;
        if self.dry_run {
            print("This was a dry run: nothing was changed.\n");
        } else {
            self.upgrade_all(&self.rollout(cluster, lock, staging, &plan))
                .await?;
            lock.settle();
            print(plan.conclusion());
        }

        print(plan.manual_steps());
        ensure!(
            has_work || !plan.machines_with(&Course::Done).is_empty(),
            "no machine can take part in the upgrade"
        );
        Ok(())
    }

    fn rollout<'a>(
        &self,
        cluster: &'a Cluster<'a>,
        lock: &'a Lock<'a>,
        staging: &'a Staging<'a>,
        plan: &'a Plan,
    ) -> Rollout<'a> {
        Rollout {
            cluster,
            lock,
            staging,
            plan,
            timeout: self.timeout,
        }
    }

    /// Ends the trials of an abandoned upgrade that this command cannot resume. A guard would not
    /// wait for a new `--watch`.
    async fn end_trials(&self, abandoned: &Rollout<'_>) -> Result<()> {
        let plan = abandoned.plan;
        let is_same = abandoned.staging.package_program() == Some(&plan.program);
        if self.dry_run || (is_same && self.watch.is_none()) {
            return Ok(());
        }

        for machine in plan.machines_with(&Course::Resume) {
            let name = escaped(&machine.name);
            self.ask(format!(
                "{name} is still on trial, and first returns to its installed program."
            ))
            .await?;
            abandoned.abort(machine).await?;
        }
        Ok(())
    }

    /// Asks on another thread, so that the lock is renewed and a signal is heard meanwhile.
    async fn ask(&self, plan: String) -> Result<()> {
        let confirm = self.confirm;
        let (answer, answered) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || answer.send(confirm.ask(&plan)));
        answered.await?
    }

    async fn upgrade_all(&self, rollout: &Rollout<'_>) -> Result<()> {
        let plan = rollout.plan;
        let mut has_changed_any = !plan.machines_with(&Course::Done).is_empty();
        let mut upgrade = async |machine: &Machine, watch| {
            let outcome = rollout.upgrade(machine, watch).await;
            let outcome = outcome.map_err(|why| self.stopped(machine, &why, has_changed_any));
            has_changed_any = true;
            outcome
        };

        // Running trials come first, because their guards do not wait. The interrupted command has
        // saved a backup.
        for machine in plan.machines_with(&Course::Resume) {
            upgrade(machine, None).await?;
        }

        let mut waiting = plan.machines_with(&Course::Upgrade);
        if !waiting.is_empty() {
            // A restore of this backup must not bring back an unfinished upgrade.
            rollout.lock.announce(Stage::Idle).await?;
            self.save_backup().await?;
        }

        let mut watched_roles = BTreeSet::new();
        while !waiting.is_empty() {
            // Each restart may have moved the leadership.
            let leader = rollout.cluster.await_health().await?.quorum.leader;
            let machine = plan::take_next(&mut waiting, leader.as_deref());

            let known = watched_roles.len();
            watched_roles.extend(machine.parts().map(|part| part.role));
            let has_new_role = watched_roles.len() > known;
            upgrade(machine, self.watch.filter(|_| has_new_role)).await?;
        }
        Ok(())
    }

    fn stopped(
        &self,
        machine: &Machine,
        why: &anyhow::Error,
        has_changed_any: bool,
    ) -> anyhow::Error {
        let advice = if has_changed_any && !self.rollback {
            "Other machines have the new program. Mend the cause and run the command again, or go \
             back with `kontiki upgrade --rollback`."
        } else {
            "Mend the cause before you run the command again."
        };
        let line = format!("the upgrade has stopped at {}: {why:#}", machine.name);
        anyhow!("{}\n{advice}", escaped(&line))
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

/// Prints a line about a machine. A reader that has left, as over a broken SSH connection, does not
/// stop the upgrade.
fn show(machine: &Machine, text: &str) {
    let line = format!("{}: {text}", machine.name);
    print(format_args!("{}\n", escaped(&line)));
}
