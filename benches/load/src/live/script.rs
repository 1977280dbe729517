//! Runs `--fault` and `--heal` at their times, round after round.
//!
//! [`Script::play`] may be dropped at any point. So the script itself holds the command that runs,
//! and [`Script::finish`] goes on from there.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Arguments;
use super::clients::Clients;
use super::console::Console;
use super::observations::{Action, Ending, Round, Step};
use super::shell::Shell;

/// When the two commands run, in fifths of a round.
const FAULT_AT: u32 = 1;
const HEAL_AT: u32 = 3;
/// A fault waits this long for a leader, and from the second round on for all members.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After an early end, `--fault` gets this long before it is killed.
const FAULT_GRACE: Duration = Duration::from_secs(3);
/// After an early end, the benchmark waits this long for `--heal`, and then leaves it running.
const HEAL_GRACE: Duration = Duration::from_secs(60);

pub(super) struct Script<'a> {
    arguments: &'a Arguments,
    clients: &'a Clients,
    console: &'a Console,
    rounds: Vec<Round>,
    /// The command of the last step, until it has ended.
    running: Option<Shell>,
}

impl<'a> Script<'a> {
    pub(super) fn new(
        arguments: &'a Arguments,
        clients: &'a Clients,
        console: &'a Console,
    ) -> Self {
        Self {
            arguments,
            clients,
            console,
            rounds: Vec::new(),
            running: None,
        }
    }

    pub(super) async fn play(&mut self) -> Ending {
        let arguments = self.arguments;
        let Some(fault) = &arguments.fault else {
            self.sleep_until(arguments.duration).await;
            return Ending::Complete;
        };

        let length = arguments.duration / arguments.repeat;
        let fifth = length / 5;
        for _ in 0..arguments.repeat {
            let began = self.clients.now();
            sleep(FAULT_AT * fifth).await;
            let Ok(leader) = timeout(RECOVERY_TIMEOUT, self.recovered_leader()).await else {
                return Ending::Unrecovered;
            };

            // A wait for the cluster shortens neither the fault nor the time after it.
            let start = self.clients.now().saturating_sub(FAULT_AT * fifth);
            self.begin_round(began, leader, fault);
            self.wait().await;
            if arguments.heal.is_some() {
                self.sleep_until(start + HEAL_AT * fifth).await;
                self.heal().await;
            }

            // The cluster gets time to recover even after a slow command.
            self.sleep_until((start + length).max(self.clients.now() + fifth))
                .await;
            let mut steps = self.rounds.iter().flat_map(Round::steps);
            if steps.any(|step| step.error.is_some()) {
                break;
            }
        }
        Ending::Complete
    }

    /// Heals the fault that is under way, if there is one. No signal interrupts this.
    pub(super) async fn finish(mut self) -> Vec<Round> {
        // A fault that took effect after the healing would stay.
        if let Some(round) = self.rounds.last_mut().filter(|round| round.heal.is_none())
            && let Some(mut fault) = self.running.take()
        {
            if timeout(FAULT_GRACE, fault.wait(self.console))
                .await
                .is_err()
            {
                fault.kill();
            }
            round.fault.until_s = self.clients.now().as_secs_f64();
        }

        if timeout(HEAL_GRACE, self.heal()).await.is_err() {
            let grace_s = HEAL_GRACE.as_secs();
            self.end_step(Some(format!("it still runs after {grace_s} s")));
        }
        self.rounds
    }

    async fn sleep_until(&self, time: Duration) {
        sleep(time.saturating_sub(self.clients.now())).await;
    }

    /// A further fault while a member is still away could cost the cluster its quorum.
    async fn recovered_leader(&self) -> String {
        let since = self.clients.now();
        loop {
            let has_recovered =
                self.rounds.is_empty() || self.clients.have_all_written_since(since);
            if let Some(leader) = self.clients.leader().filter(|_| has_recovered) {
                return leader;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn begin_round(&mut self, began: Duration, leader: String, line: &str) {
        self.rounds.push(Round {
            began_s: began.as_secs_f64(),
            leader,
            fault: Step::new(Action::Fault, self.clients.now()),
            heal: None,
        });
        self.start(Action::Fault, line);
    }

    /// Does nothing before a fault, or a second time. Cancel-safe.
    async fn heal(&mut self) {
        let arguments = self.arguments;
        let (Some(line), Some(round)) = (&arguments.heal, self.rounds.last_mut()) else {
            return;
        };
        if round.heal.is_none() {
            round.heal = Some(Step::new(Action::Heal, self.clients.now()));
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
        let leader = self.rounds.last().map_or("", |round| &round.leader);
        match Shell::start(action, line, leader) {
            Ok(shell) => self.running = Some(shell),
            Err(error) => self.end_step(Some(format!("cannot start sh: {error}"))),
        }
        self.console.say(format!("{action}: {line}"));
    }

    async fn wait(&mut self) -> Option<ExitStatus> {
        let status = self.running.as_mut()?.wait(self.console).await;
        self.running = None;

        self.end_step(match &status {
            Ok(status) => (!status.success()).then(|| status.to_string()),
            Err(error) => Some(error.to_string()),
        });
        status.ok()
    }

    fn end_step(&mut self, error: Option<String>) {
        if let Some(round) = self.rounds.last_mut() {
            let step = round.heal.as_mut().unwrap_or(&mut round.fault);
            step.until_s = self.clients.now().as_secs_f64();
            step.error = error;
        }
    }
}
