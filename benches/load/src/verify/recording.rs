//! The history of a store or of the Kubernetes API, each with its own checker.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};

use anyhow::{Result, ensure};
use kontiki_history::{
    Guarantee, History, Operation, Outcome, Request, Response, Violation, kubernetes,
};
use serde::{Deserialize, Serialize};

use super::round::{Counts, Finding};
use crate::api_load;

/// The anomaly of a history that the checker can neither accept nor reject.
const NO_VERDICT: &str = "no-verdict";

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Recording {
    Store(History),
    /// Of a store in which others make revisions and compactions too.
    SharedStore(History),
    Api(kubernetes::History),
}

impl Recording {
    /// Fails for a history that no clients have recorded.
    pub(super) fn validate(&self) -> Result<()> {
        match self {
            Self::Store(history) | Self::SharedStore(history) => history.validate()?,
            Self::Api(history) => ensure!(!history.operations.is_empty(), "it has no operations"),
        }
        Ok(())
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        match self {
            Self::Store(history) => store_findings(history),
            Self::SharedStore(history) => shared_store_findings(history),
            Self::Api(history) => api_findings(history),
        }
    }

    /// All but the faults.
    pub(super) fn counts(&self) -> Counts {
        match self {
            Self::Store(history) | Self::SharedStore(history) => {
                let outcomes = || history.operations.iter().map(|it| &it.outcome);
                Counts {
                    faults: 0,
                    operations: history.operations.len(),
                    answered: outcomes()
                        .filter(|it| matches!(it, Outcome::Done(_)))
                        .count(),
                    unknown: outcomes().filter(|it| it.is_unknown()).count(),
                    watches: history.watches.len(),
                }
            }
            Self::Api(history) => {
                let outcomes = || history.operations.iter().map(|it| &it.outcome);
                Counts {
                    faults: 0,
                    operations: history.operations.len(),
                    answered: outcomes().filter(|it| api_load::is_served(it)).count(),
                    unknown: outcomes().filter(|it| it.is_unknown()).count(),
                    watches: history.watches.len(),
                }
            }
        }
    }

    /// What a chart draws. Of the API's requests, it has only the times and whether they failed.
    pub(super) fn charted(&self) -> Cow<'_, History> {
        let history = match self {
            Self::Store(history) | Self::SharedStore(history) => return Cow::Borrowed(history),
            Self::Api(history) => history,
        };

        let dot = |operation: &kubernetes::Operation| Operation {
            client: operation.client,
            member: operation.server,
            invoked: operation.invoked,
            completed: operation.completed,
            request: Request::List,
            outcome: if api_load::is_served(&operation.outcome) {
                Outcome::Done(Response::Compacted)
            } else {
                Outcome::Unknown(String::new())
            },
        };
        Cow::Owned(History {
            operations: history.operations.iter().map(dot).collect(),
            ..History::default()
        })
    }
}

fn store_findings(history: &History) -> Vec<Finding> {
    let explained = |found: kontiki_history::Finding| {
        let mut explanation = found.violation.to_string();
        for index in &found.violation.operations {
            let _ = write!(explanation, "\n  #{index} {}", history.operations[*index]);
        }
        Finding {
            anomaly: found.anomaly.to_string(),
            explanation,
            violation: Some(found.violation),
        }
    };
    let found = kontiki_history::findings(history);
    found.into_iter().map(explained).collect()
}

fn shared_store_findings(history: &History) -> Vec<Finding> {
    let outcomes = || history.operations.iter().map(|it| &it.outcome);
    if !outcomes().any(|it| matches!(it, Outcome::Done(Response::Written { .. }))) {
        let mut operations = history.operations.iter();
        let example = operations.find(|it| it.outcome.is_unknown());
        let example = example.map_or_else(String::new, |it| format!("\n  {it}"));
        return no_verdict(format_args!("no write has succeeded{example}"));
    }

    // A change that no watch has delivered would pass for another client's.
    let watched = history.watched_until();
    if let Some(seen) = outcomes().filter_map(Outcome::revision).max()
        && seen > watched
    {
        return no_verdict(format_args!(
            "clients saw r{seen}, but the watches cover the history only up to r{watched}"
        ));
    }

    let mut own = history.clone();
    own.replicas.retain(|replica| replica.revision <= watched);
    let mut findings = store_findings(&own.without_foreign_revisions());
    for finding in &mut findings {
        finding.explanation += "\n  these revisions count only the changes of the round's own keys";
    }
    findings
}

fn no_verdict(why: impl Display) -> Vec<Finding> {
    vec![Finding {
        anomaly: NO_VERDICT.to_owned(),
        explanation: format!("no verdict: {why}"),
        violation: None,
    }]
}

fn api_findings(history: &kubernetes::History) -> Vec<Finding> {
    if let Some(refusal) = forbidden_changes(history) {
        return no_verdict(format_args!("no update or patch is allowed\n  {refusal}"));
    }

    let violations = match kubernetes::check(history) {
        Ok(violations) => violations,
        Err(gap) => {
            return no_verdict(format_args!(
                "{gap}; a compaction may have removed the rest"
            ));
        }
    };

    let finding = |(violation, explanation): (&kubernetes::Violation, String)| Finding {
        anomaly: violation.guarantee.to_string(),
        explanation,
        // The chart takes only the time from it.
        violation: Some(Violation {
            guarantee: Guarantee::Linearizability,
            explanation: String::new(),
            operations: Vec::new(),
            at: violation.at,
        }),
    };
    let explained = api_load::explain(history, &violations);
    explained.into_iter().map(finding).collect()
}

/// An example, if a policy has refused changes and let none through.
fn forbidden_changes(history: &kubernetes::History) -> Option<&kubernetes::Operation> {
    use kubernetes::Request::{Append, SetCount, Update};

    let operations = history.operations.iter();
    let mut changes = operations
        .filter(|it| matches!(it.request, Update { .. } | SetCount { .. } | Append { .. }));
    if changes.clone().any(|it| it.outcome.version().is_some()) {
        return None;
    }

    // Webhooks and admission policies refuse with any of these.
    let is_refusal = |code| matches!(code, 400 | 403 | 422);
    changes.find(
        |it| matches!(&it.outcome, kubernetes::Outcome::Failed(status) if is_refusal(status.code)),
    )
}
