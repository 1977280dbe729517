//! What a run has recorded, before anything is judged. Times count from the start of the clients.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_history::{History, Operation, Outcome, Request};
use serde::Serialize;

use super::load::Load;
use super::members::Missing;
use crate::commands::Step;
use crate::signals::Signals;

#[derive(Default)]
pub(super) struct Observations {
    /// The names of those that had clients.
    pub members: Vec<String>,
    pub missing: Vec<Missing>,
    pub load: Load,
    /// When the last request was due.
    pub ended: Duration,
    pub ending: Ending,
    pub history: History,
    pub elections: Vec<Election>,
    /// `None` without an application.
    pub polls: Option<Vec<Poll>>,
    pub rounds: Vec<Round>,
    /// The longest time for which the benchmark itself could send nothing.
    pub longest_stall: Duration,
    /// Why the keys are still there.
    pub leftovers: Option<String>,
}

/// Why a run has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Ending {
    #[default]
    Complete,
    Interrupted,
    /// By a signal, before the first `--fault`.
    Untested,
    /// The cluster was not fit for the next fault.
    Unrecovered,
    /// The store came too close to its quota.
    Filling,
    Panicked,
}

/// The first one is the leader at the start.
#[derive(Serialize)]
pub(super) struct Election {
    pub at_s: f64,
    /// When a member last named this leader.
    pub until_s: f64,
    pub term: u64,
    pub leader: String,
}

pub(super) struct Poll {
    pub sent: Duration,
    pub error: Option<String>,
}

/// One fault that a command has caused.
pub(super) struct Round {
    pub began_s: f64,
    /// The leader when the fault began.
    pub leader: String,
    pub fault: Step,
    pub heal: Option<Step>,
}

impl Ending {
    /// Turns a signal and a panic into an ending like any other, so that the healing follows.
    pub(super) async fn of(signals: &mut Signals, run: impl Future<Output = Self>) -> Self {
        let caught = AssertUnwindSafe(run).catch_unwind();
        let run = caught.map(|ending| Ok(ending.unwrap_or(Self::Panicked)));
        signals.interrupt(run).await.unwrap_or(Self::Interrupted)
    }
}

impl Round {
    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        std::iter::once(&self.fault).chain(&self.heal)
    }
}

pub(super) fn is_done(operation: &Operation) -> bool {
    matches!(operation.outcome, Outcome::Done(_))
}

pub(super) fn is_write(operation: &Operation) -> bool {
    matches!(operation.request, Request::Put { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_only_ends_the_run() {
        let mut signals = Signals::listen().unwrap();
        let ending = Ending::of(&mut signals, async { panic!("planted") }).await;

        assert_eq!(ending, Ending::Panicked);
    }
}
