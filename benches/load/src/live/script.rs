//! Runs `--fault` and `--heal` at their times, round after round.
//!
//! [`Script::play`] may be dropped at any point, and [`Script::finish`] goes on from there.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::Arguments;
use super::clients::Clients;
use super::observations::{Ending, Round};
use crate::commands::{Console, Outage};

/// When the two commands run, in fifths of a round.
const FAULT_AT: u32 = 1;
const HEAL_AT: u32 = 3;
/// A fault waits this long for a leader, and from the second round on for all members.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Script<'a> {
    arguments: &'a Arguments,
    clients: &'a Clients,
    console: &'a Console,
    /// Each with the start of its round.
    outages: Vec<(Duration, Outage<'a>)>,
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
            outages: Vec::new(),
        }
    }

    pub(super) async fn play(&mut self) -> Ending {
        let arguments = self.arguments;
        let clients = self.clients;
        let sleep_until = |time: Duration| sleep(time.saturating_sub(clients.now()));
        let Some(fault) = &arguments.fault else {
            sleep_until(arguments.duration).await;
            return Ending::Complete;
        };

        let epoch = Instant::now() - clients.now();
        let length = arguments.duration / arguments.repeat;
        let fifth = length / 5;
        for _ in 0..arguments.repeat {
            let began = clients.now();
            sleep(FAULT_AT * fifth).await;
            let Ok(leader) = timeout(RECOVERY_TIMEOUT, self.recovered_leader()).await else {
                return Ending::Unrecovered;
            };

            // A wait for the cluster shortens neither the fault nor the time after it.
            let start = clients.now().saturating_sub(FAULT_AT * fifth);
            let heal = arguments.heal.as_deref();
            let outage = Outage::begin(fault, heal, leader, self.console, epoch);
            let (_, outage) = self.outages.push_mut((began, outage));
            outage.wait().await;
            if heal.is_some() {
                // The fault gets time to show even after a slow command.
                sleep_until((start + HEAL_AT * fifth).max(clients.now() + fifth)).await;
                outage.heal().await;
            }

            // The cluster gets time to recover even after a slow command.
            sleep_until((start + length).max(clients.now() + fifth)).await;
            if outage.steps().any(|step| step.error.is_some()) {
                break;
            }
        }
        Ending::Complete
    }

    /// Heals the fault that is under way, if there is one. No signal interrupts this.
    pub(super) async fn finish(mut self) -> Vec<Round> {
        if let Some((_, outage)) = self.outages.last_mut() {
            outage.finish().await;
        }

        let round = |(began, outage): (Duration, Outage)| Round {
            began_s: began.as_secs_f64(),
            leader: outage.leader,
            fault: outage.fault,
            heal: outage.heal,
        };
        self.outages.into_iter().map(round).collect()
    }

    /// A further fault while a member is still away could cost the cluster its quorum.
    async fn recovered_leader(&self) -> String {
        let since = self.clients.now();
        loop {
            let has_recovered =
                self.outages.is_empty() || self.clients.have_all_written_since(since);
            if let Some(leader) = self.clients.leader().filter(|_| has_recovered) {
                return leader;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
