//! Runs the user's `--fault` and `--heal`, for `failover` and for `verify` on a running cluster.
//!
//! The callers' futures may be dropped at any point. So an [`Outage`] itself holds the command that
//! runs, and [`Outage::finish`] goes on from there.

mod console;
mod shell;

use std::fmt;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::time::timeout;

pub(crate) use self::console::Console;
use self::shell::Shell;

/// After an early end, `--fault` gets this long before it is killed.
const FAULT_GRACE: Duration = Duration::from_secs(3);
/// After an early end, the benchmark waits this long for `--heal`, and then leaves it running.
const HEAL_GRACE: Duration = Duration::from_secs(60);

/// One fault with its healing.
pub(crate) struct Outage<'a> {
    pub leader: String,
    pub fault: Step,
    pub heal: Option<Step>,
    heal_line: Option<&'a str>,
    console: &'a Console,
    /// The start of the history's clock.
    epoch: Instant,
    /// The command of the last step, until it has ended.
    running: Option<Shell>,
}

/// One run of one of the user's commands.
#[derive(Clone, Serialize)]
pub(crate) struct Step {
    pub name: Action,
    pub at_s: f64,
    pub until_s: f64,
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Fault,
    Heal,
}

impl<'a> Outage<'a> {
    /// Starts the command of the fault.
    pub(crate) fn begin(
        fault_line: &str,
        heal_line: Option<&'a str>,
        leader: String,
        console: &'a Console,
        epoch: Instant,
    ) -> Self {
        let mut outage = Self {
            leader,
            fault: Step::new(Action::Fault, epoch.elapsed()),
            heal: None,
            heal_line,
            console,
            epoch,
            running: None,
        };
        outage.start(Action::Fault, fault_line);
        outage
    }

    /// Waits for the command that runs, if there is one. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> Option<ExitStatus> {
        let status = self.running.as_mut()?.wait(self.console).await;
        self.running = None;

        self.end_step(match &status {
            Ok(status) => (!status.success()).then(|| status.to_string()),
            Err(error) => Some(error.to_string()),
        });
        status.ok()
    }

    /// Does nothing without `--heal`, or a second time. Cancel-safe.
    pub(crate) async fn heal(&mut self) {
        let Some(line) = self.heal_line else {
            return;
        };
        if self.heal.is_none() {
            self.heal = Some(Step::new(Action::Heal, self.epoch.elapsed()));
            self.start(Action::Heal, line);
        }

        // A signal can still hit a shell that has only just started, or one on a terminal.
        let status = self.wait().await;
        if status.is_some_and(|status| status.signal().is_some()) {
            self.start(Action::Heal, line);
            self.wait().await;
        }
    }

    /// Heals the fault, unless that is done. Let no signal interrupt this.
    pub(crate) async fn finish(&mut self) {
        // A fault that took effect after the healing would stay.
        if self.heal.is_none()
            && let Some(mut fault) = self.running.take()
        {
            let ended = timeout(FAULT_GRACE, fault.wait(self.console)).await;
            if ended.is_err() {
                fault.kill();
            }
            self.end_step(None);
        }

        if timeout(HEAL_GRACE, self.heal()).await.is_err() {
            let grace_s = HEAL_GRACE.as_secs();
            self.end_step(Some(format!("it still runs after {grace_s} s")));
        }
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        std::iter::once(&self.fault).chain(&self.heal)
    }

    fn start(&mut self, action: Action, line: &str) {
        match Shell::start(action, line, &self.leader) {
            Ok(shell) => self.running = Some(shell),
            Err(error) => self.end_step(Some(format!("cannot start sh: {error}"))),
        }
        self.console.say(format!("{action}: {line}"));
    }

    fn end_step(&mut self, error: Option<String>) {
        let step = self.heal.as_mut().unwrap_or(&mut self.fault);
        step.until_s = self.epoch.elapsed().as_secs_f64();
        step.error = error;
    }
}

impl Step {
    pub(crate) fn new(name: Action, at: Duration) -> Self {
        Self {
            name,
            at_s: at.as_secs_f64(),
            until_s: at.as_secs_f64(),
            error: None,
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
