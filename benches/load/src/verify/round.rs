//! What happened to one cluster, and what the checker finds in it.

use kontiki_history::Violation;

use super::episode::Injected;
use super::recording::Recording;
use crate::servers::Description;
use crate::timeline::{self, Band, Chart, Leadership};

/// The anomaly of a round that has ended early.
const NO_RECOVERY: &str = "no-recovery";

pub(super) struct Round {
    pub server: Description,
    pub seed: u64,
    /// What sets the round apart from others, such as its workload.
    pub setting: String,
    pub history: Recording,
    pub faults: Vec<Injected>,
    pub leaders: Vec<Leadership>,
    /// Why the round ended early, such as a cluster that did not serve again.
    pub error: Option<anyhow::Error>,
}

/// One kind of violation in one round.
pub(super) struct Finding {
    pub anomaly: String,
    /// In lines, with the offending operations.
    pub explanation: String,
    /// What the chart marks.
    pub violation: Option<Violation>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub faults: usize,
    pub operations: usize,
    pub answered: usize,
    pub unknown: usize,
    pub watches: usize,
}

impl Round {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let ended_early = self.error.iter().map(|error| Finding {
            anomaly: NO_RECOVERY.to_owned(),
            explanation: format!("{error:#}"),
            violation: None,
        });

        let found = self.history.findings();
        found.into_iter().chain(ended_early).collect()
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            faults: self.faults.len(),
            ..self.history.counts()
        }
    }

    /// The timeline, as HTML.
    pub(super) fn section(&self, title: &str, findings: &[Finding]) -> String {
        let band = |injected: &Injected| Band {
            lane: injected.member,
            label: injected.fault.to_string(),
            from: injected.from,
            until: injected.until,
        };
        let failed = |finding: &Finding| format!("{}: {}\n", finding.anomaly, finding.explanation);

        timeline::sections(&[Chart {
            title,
            summary: format!("{}. {}", self.setting, self.counts()),
            verdict: match findings {
                [] => "passed".to_owned(),
                _ => findings.iter().map(failed).collect(),
            },
            has_passed: findings.is_empty(),
            lanes: (0..self.server.endpoints.len())
                .map(|member| format!("member {member}"))
                .collect(),
            faults: self.faults.iter().map(band).collect(),
            leaders: self.leaders.clone(),
            history: &self.history.charted(),
            violation: findings.iter().find_map(|it| it.violation.as_ref()),
        }])
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.faults += other.faults;
        self.operations += other.operations;
        self.answered += other.answered;
        self.unknown += other.unknown;
        self.watches += other.watches;
    }
}

impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "faults: {}, operations: {} ({} answered, {} of unknown outcome), watches: {}",
            self.faults, self.operations, self.answered, self.unknown, self.watches,
        )
    }
}
