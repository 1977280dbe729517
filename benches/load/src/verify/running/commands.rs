//! Runs `--fault` and `--heal` at their times in a round, as `kontiki bench failover` does.
//!
//! [`Commands::play`] may be dropped at any point, and [`Commands::finish`] goes on from there.

use std::fmt;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::{sleep, sleep_until, timeout};

use super::Flags;
use super::console::Console;
use super::shell::Shell;
use super::store::Store;
use crate::verify::round::Outage;

/// How long a fault lasts, and the time after it, in fifths of a round.
const FAULT_FIFTHS: u32 = 2;
const RECOVERY_FIFTHS: u32 = 2;
/// After an early end, `--fault` gets this long before it is killed.
const FAULT_GRACE: Duration = Duration::from_secs(3);
/// After an early end, the benchmark waits this long for `--heal`, and then leaves it running.
const HEAL_GRACE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Fault,
    Heal,
}

pub(super) struct Commands<'a> {
    flags: &'a Flags,
    fifth: Duration,
    console: Console,
    /// When the history's clock began.
    epoch: Instant,
    leader: String,
    /// From the start of `--fault`.
    outage: Option<Outage>,
    has_begun_healing: bool,
    running: Option<(Action, Shell)>,
}

impl<'a> Commands<'a> {
    pub(super) fn new(flags: &'a Flags, length: Duration, is_text: bool) -> Self {
        Self {
            flags,
            fifth: length / 5,
            console: Console::open(is_text),
            epoch: Instant::now(),
            leader: String::new(),
            outage: None,
            has_begun_healing: false,
            running: None,
        }
    }

    /// Takes the time of a round, also without commands. `store` tells the leader.
    pub(super) async fn play(&mut self, epoch: Instant, store: Option<&Store>) -> Result<()> {
        self.epoch = epoch;
        sleep(self.fifth).await;

        if let Some(store) = store.filter(|_| self.flags.fault.is_some()) {
            self.leader = store.leader().await?;
        }
        let heal_at = Instant::now() + FAULT_FIFTHS * self.fifth;
        if let Some(line) = &self.flags.fault {
            self.outage = Some(Outage {
                from: epoch.elapsed(),
                until: epoch.elapsed(),
                failure: None,
            });
            self.start(Action::Fault, line);
            self.wait().await;
        }

        sleep_until(heal_at.into()).await;
        self.heal().await;
        sleep(RECOVERY_FIFTHS * self.fifth).await;
        Ok(())
    }

    /// Heals the fault that is under way, if there is one.
    pub(super) async fn finish(mut self) -> Option<Outage> {
        // A fault that took effect after the healing would stay.
        if let Some((_, mut fault)) = self.running.take_if(|(action, _)| *action == Action::Fault)
            && timeout(FAULT_GRACE, fault.wait(&self.console))
                .await
                .is_err()
        {
            fault.kill();
        }

        if timeout(HEAL_GRACE, self.heal()).await.is_err() {
            let grace_s = HEAL_GRACE.as_secs();
            self.fail(
                Action::Heal,
                format_args!("it still runs after {grace_s} s"),
            );
        }
        self.outage
    }

    /// Does nothing before a fault, or a second time. Cancel-safe.
    async fn heal(&mut self) {
        let (Some(line), Some(_)) = (&self.flags.heal, &self.outage) else {
            return;
        };
        if !std::mem::replace(&mut self.has_begun_healing, true) {
            self.start(Action::Heal, line);
        }

        // A signal can still hit a shell that has only just started, or one on a terminal.
        let status = self.wait().await;
        if status.is_some_and(|status| status.signal().is_some()) {
            self.start(Action::Heal, line);
            self.wait().await;
        }
    }

    fn start(&mut self, action: Action, line: &str) {
        self.console.say(format!("{action}: {line}"));
        match Shell::start(action, line, &self.leader) {
            Ok(shell) => self.running = Some((action, shell)),
            Err(error) => self.fail(action, format_args!("cannot start sh: {error}")),
        }
    }

    async fn wait(&mut self) -> Option<ExitStatus> {
        let (action, shell) = self.running.as_mut()?;
        let action = *action;
        let status = shell.wait(&self.console).await;
        self.running = None;

        self.outage.as_mut()?.until = self.epoch.elapsed();
        match &status {
            Ok(status) if status.success() => {}
            Ok(status) => self.fail(action, status),
            Err(error) => self.fail(action, error),
        }
        status.ok()
    }

    fn fail(&mut self, action: Action, why: impl fmt::Display) {
        if let Some(outage) = &mut self.outage {
            let earlier = outage.failure.take().into_iter();
            let all: Vec<String> = earlier
                .chain([format!("--{action} failed: {why}")])
                .collect();
            outage.failure = Some(all.join("; "));
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fault => "fault",
            Self::Heal => "heal",
        })
    }
}
