//! Decides whether a cluster can spare a machine. Pure.
//!
//! Not every warning of `kontiki status` counts: version skew is the rule during an upgrade, and a
//! certificate that expires next month does not make a restart dangerous.

use crate::commands::inspect::status::report::{Report, Severity};
use crate::upgrade::limits::MEMBER_LAG_MAX;

/// Returns the first reason why the cluster cannot spare a machine, as a sentence for the operator.
pub fn obstacle(report: &Report) -> Option<String> {
    let mut problems = report.problems.iter();
    if let Some(problem) = problems.find(|it| it.severity == Severity::Critical) {
        return Some(problem.message.clone());
    }

    for member in &report.members {
        let trouble = match member.lag {
            _ if !member.is_up => "does not answer",
            _ if member.is_stalled => "stores no entries",
            Some(lag) if lag > MEMBER_LAG_MAX => "is behind the others",
            _ => continue,
        };
        return Some(format!("server {} {trouble}", member.label()));
    }

    let unready = report.nodes.iter().flatten().find(|node| !node.is_ready)?;
    Some(format!("node {} is not ready", unready.name))
}
