//! What happened to one cluster, and what the checker finds in it.

use std::time::Duration;

use kontiki_history::Violation;
use serde::{Deserialize, Serialize};

use super::episode::{Effect, Injected};
use super::recording::Recording;
use super::signs;
use crate::servers::Description;
use crate::timeline::{self, Band, Chart, Leadership, Mark};

/// The anomaly of a round that has ended early.
const NO_RECOVERY: &str = "no-recovery";
/// The anomaly of a round whose `--fault` or `--heal` has failed.
const FAILED_COMMAND: &str = "failed-command";
/// The anomaly of a round with a fault that has hit nothing.
const MISSED_FAULT: &str = "missed-fault";

pub(super) struct Round {
    pub server: Description,
    pub seed: u64,
    /// What sets the round apart from others, such as its workload.
    pub setting: String,
    pub history: Recording,
    pub cluster: Cluster,
    /// Those of a cluster that was started.
    pub faults: Vec<Injected>,
    pub leaders: Vec<Leadership>,
    /// Why the round ended early, such as a cluster that did not serve again.
    pub error: Option<anyhow::Error>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Cluster {
    Started,
    /// With what the user's commands did to it, if there are any.
    Running(Option<Outage>),
}

/// The time from the start of `--fault` to the end of `--heal`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Outage {
    pub from: Duration,
    pub until: Duration,
    /// Which command has failed, and how.
    pub failure: Option<String>,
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

impl Cluster {
    pub(super) fn outage(&self) -> Option<&Outage> {
        match self {
            Self::Started => None,
            Self::Running(outage) => outage.as_ref(),
        }
    }

    fn failure(&self) -> Option<&String> {
        self.outage()?.failure.as_ref()
    }
}

impl Round {
    /// Whether the cluster may still have a fault.
    pub(super) fn has_ended_badly(&self) -> bool {
        self.error.is_some() || self.cluster.failure().is_some()
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let ended_early = self.error.iter().map(|error| Finding {
            anomaly: NO_RECOVERY.to_owned(),
            // It may end with a member's log, of which no line must pass for the command's own.
            explanation: format!("{error:#}").replace('\n', "\n  "),
            violation: None,
        });

        let failed_command = self.cluster.failure().map(|failure| Finding {
            anomaly: FAILED_COMMAND.to_owned(),
            explanation: failure.replace('\n', "\n  "),
            violation: None,
        });

        let missed = self.faults.iter().find(|it| it.effect == Effect::Missed);
        let missed_fault = missed.map(|missed| Finding {
            anomaly: MISSED_FAULT.to_owned(),
            explanation: format!(
                "the {} of member {} has hit nothing: the store has refused its writes, or its link has delayed no packet",
                missed.fault, missed.member
            ),
            violation: None,
        });

        let found = self.history.findings();
        found
            .into_iter()
            .chain(failed_command)
            .chain(missed_fault)
            .chain(ended_early)
            .collect()
    }

    /// The faults that have reached the cluster.
    pub(super) fn hits(&self) -> impl Iterator<Item = &Injected> {
        self.faults.iter().filter(|it| it.effect == Effect::Hit)
    }

    /// Whether `--fault` has run, but the clients have noticed nothing of it.
    pub(super) fn has_unseen_fault(&self) -> bool {
        let outage = self.cluster.outage();
        outage.is_some_and(|it| !signs::show(it, &self.history.charted(), &self.leaders))
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            faults: self.hits().count() + usize::from(self.cluster.outage().is_some()),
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

        let members = self.server.endpoints.len();
        let mut lanes: Vec<String> = (0..members).map(|it| format!("member {it}")).collect();
        let mut faults: Vec<Band> = self.faults.iter().map(band).collect();
        // Nobody knows which member the user's command hits.
        if let Some(outage) = self.cluster.outage() {
            lanes.push("--fault".to_owned());
            faults.push(Band {
                lane: members,
                label: String::new(),
                from: outage.from,
                until: outage.until,
            });
        }

        let mark = |finding: &Finding| {
            Some(Mark {
                label: finding.anomaly.clone(),
                at: finding.violation.as_ref()?.at,
            })
        };
        let mut marks: Vec<Mark> = findings.iter().filter_map(mark).collect();
        marks.sort_by_key(|mark| mark.at);

        let chart = Chart {
            title,
            summary: format!("{}. {}", self.setting, self.counts()),
            verdict: match findings {
                [] => "passed".to_owned(),
                _ => findings.iter().map(failed).collect(),
            },
            has_passed: findings.is_empty(),
            lanes,
            faults,
            leaders: self.leaders.clone(),
            history: &self.history.charted(),
            violation: findings.iter().find_map(|it| it.violation.as_ref()),
        };
        timeline::section(&chart, "fault", &marks)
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
