//! Decides whether a cluster can spare a machine. Pure.
//!
//! Not every warning of `kontiki status` counts: version skew is the rule during an upgrade, and a
//! certificate that expires next month does not make a restart dangerous. A node's failed part does
//! not count either, because the new release may be its cure.

use anyhow::{Result, ensure};

use super::plan::{Machine, Role};
use crate::commands::inspect::status::report::{Member, Report, Severity};
use crate::upgrade::limits::MEMBER_LAG_MAX;

/// With fewer voters, every restart of a server interrupts the cluster.
const FAULT_TOLERANT_VOTERS: usize = 3;

/// A reason why the cluster cannot spare a machine.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Obstacle {
    /// The name of the server or node that is at fault, if it is a single one.
    pub culprit: Option<String>,
    pub text: String,
}

pub fn obstacles(report: &Report) -> Vec<Obstacle> {
    let problems = report.problems.iter();
    let critical = problems.filter(|it| it.severity == Severity::Critical);
    let critical = critical.map(|problem| Obstacle {
        culprit: None,
        text: problem.message.clone(),
    });

    let servers = report.members.iter().filter_map(|member| {
        let trouble = match member.lag {
            _ if !member.is_up => "does not answer",
            _ if member.is_stalled => "stores no entries",
            Some(lag) if lag > MEMBER_LAG_MAX => "is behind the others",
            _ => return None,
        };
        Some(Obstacle {
            culprit: Some(member.label().to_owned()),
            text: format!("server {} {trouble}", member.label()),
        })
    });

    let unready = report.nodes.iter().flatten().filter(|node| !node.is_ready);
    let nodes = unready.map(|node| Obstacle {
        culprit: Some(node.name.clone()),
        text: format!("node {} is not ready", node.name),
    });
    critical.chain(servers).chain(nodes).collect()
}

/// Whether a majority of the voters answers, and would not without `server`.
pub fn is_needed(server: &Member, members: &[Member]) -> bool {
    let voters: Vec<_> = members.iter().filter(|member| member.is_voter).collect();
    let is_majority = |count: usize| count > voters.len() / 2;

    let up = voters.iter().filter(|member| member.is_up).count();
    let others = voters.iter().filter(|member| member.id != server.id);
    let others = others.filter(|member| member.counts_for_quorum()).count();

    voters.len() >= FAULT_TOLERANT_VOTERS
        && server.is_voter
        && server.is_up
        && is_majority(up)
        && !is_majority(others)
}

/// Fails if the machine's restart would cost the quorum.
pub fn ensure_spare(machine: &Machine, members: &[Member]) -> Result<()> {
    let is_own = |member: &&Member| {
        let mut servers = machine.parts().filter(|part| part.role == Role::Server);
        servers.any(|server| server.name == member.label())
    };

    let down = members
        .iter()
        .filter(|it| it.is_voter && !it.counts_for_quorum());
    let down: Vec<_> = down.map(Member::label).collect();

    for server in members.iter().filter(is_own) {
        ensure!(
            !is_needed(server, members),
            "a restart of server {} would cost the quorum: first start or replace {}, or choose \
             nodes with --only",
            server.label(),
            down.join(" and ")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each character is a member: `u` is up, `d` is down, `s` is stalled, and `l` is a learner.
    fn first_is_needed(states: &str) -> bool {
        let member = |(id, state): (usize, char)| {
            let member = json!({
                "name": "", "id": id.to_string(), "peerUrls": [], "state": "",
                "isVoter": state != 'l', "isUp": state != 'd', "isStalled": state == 's',
            });
            serde_json::from_value(member).unwrap()
        };
        let members: Vec<Member> = states.chars().enumerate().map(member).collect();
        is_needed(&members[0], &members)
    }

    #[test]
    fn a_server_is_needed_only_if_its_restart_would_end_a_quorum_that_could_be_kept() {
        for needed in ["uud", "uus", "uudl", "uuud", "uuudd"] {
            assert!(first_is_needed(needed), "{needed}");
        }
        for spare in ["u", "uu", "uuu", "duu", "udd", "luud", "uuuud"] {
            assert!(!first_is_needed(spare), "{spare}");
        }
    }
}
