//! Runs `--fault` and `--heal` at their times in a round, as `kontiki bench failover` does.
//!
//! [`Commands::play`] may be dropped at any point, and [`Commands::finish`] goes on from there.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::{sleep, sleep_until};

use super::Flags;
use super::store::Store;
use crate::commands::{Console, Outage, Step};
use crate::verify::round;

/// How long a fault lasts, and the time after it, in fifths of a round.
const FAULT_FIFTHS: u32 = 2;
const RECOVERY_FIFTHS: u32 = 2;

pub(super) struct Commands<'a> {
    flags: &'a Flags,
    fifth: Duration,
    console: &'a Console,
    outage: Option<Outage<'a>>,
}

impl<'a> Commands<'a> {
    pub(super) fn new(flags: &'a Flags, length: Duration, console: &'a Console) -> Self {
        Self {
            flags,
            fifth: length / 5,
            console,
            outage: None,
        }
    }

    /// Takes the time of a round, also without commands. `store` tells the leader.
    pub(super) async fn play(&mut self, epoch: Instant, store: Option<&Store>) -> Result<()> {
        sleep(self.fifth).await;

        let leader = match store.filter(|_| self.flags.fault.is_some()) {
            Some(store) => store.leader().await?,
            None => String::new(),
        };
        let heal_at = Instant::now() + FAULT_FIFTHS * self.fifth;
        if let Some(fault) = &self.flags.fault {
            let heal = self.flags.heal.as_deref();
            let outage = Outage::begin(fault, heal, leader, self.console, epoch);
            self.outage.insert(outage).wait().await;
        }

        // The fault gets time to show even after a slow command.
        sleep_until(heal_at.max(Instant::now() + self.fifth).into()).await;
        if let Some(outage) = &mut self.outage {
            outage.heal().await;
        }
        sleep(RECOVERY_FIFTHS * self.fifth).await;
        Ok(())
    }

    /// Heals the fault that is under way, if there is one.
    pub(super) async fn finish(self) -> Option<round::Outage> {
        let mut outage = self.outage?;
        outage.finish().await;

        let failed =
            |step: &Step| Some(format!("--{} failed: {}", step.name, step.error.as_ref()?));
        let failures: Vec<String> = outage.steps().filter_map(failed).collect();
        let last = outage.heal.as_ref().unwrap_or(&outage.fault);
        Some(round::Outage {
            from: Duration::from_secs_f64(outage.fault.at_s),
            until: Duration::from_secs_f64(last.until_s),
            failure: (!failures.is_empty()).then(|| failures.join("; ")),
        })
    }
}
