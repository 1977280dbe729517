//! A report as text for a terminal. Pure. What members and nodes have said is escaped.

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::text::{age, size, table, titled_table};
use kontiki_rules::text::escaped;
use kontiki_store::maintenance::usage::Usage;

use super::report::{Member, MemberState, NodeRow, Quorum, Report, Severity};

/// More nodes are only counted; the problems name those that matter.
const NODE_ROWS_MAX: usize = 20;
const GROWTH_SHOWN_BYTES: u64 = 1 << 20;
const NO_NODES: &str = "NONE, so no pod can run; `kontiki token create` says how to add one";
pub(super) const NO_PROBLEMS: &str = "No problems.\n";

pub fn report(report: &Report, now: Timestamp) -> String {
    let mut parts = vec![members(&report.members)];
    parts.extend(
        report
            .nodes
            .as_deref()
            .filter(|all| (1..=NODE_ROWS_MAX).contains(&all.len()))
            .map(nodes),
    );

    // Servers alone are a valid cluster, so this is no problem that would change the exit status.
    let ready = |all: &Vec<NodeRow>| {
        if all.is_empty() {
            return NO_NODES.to_owned();
        }
        format!(
            "{} of {} ready",
            all.iter().filter(|it| it.is_ready).count(),
            all.len()
        )
    };
    let date = |time: Option<Timestamp>| {
        time.map_or("unknown".to_owned(), |time| time.strftime("%F").to_string())
    };
    let ago = |time: Timestamp| format!("{time} ({} ago)", age(now.as_second() - time.as_second()));
    let expiry = format!(
        "the servers' on {}, the CA's on {}",
        date(report.certificate_expiry),
        date(report.authority_expiry)
    );

    parts.push(table(&[
        ["Servers:".to_owned(), quorum(&report.quorum)],
        [
            "Nodes:".to_owned(),
            report.nodes.as_ref().map_or("unknown".to_owned(), ready),
        ],
        [
            "Last backup:".to_owned(),
            report.last_backup.map_or("none".to_owned(), ago),
        ],
        ["Certificates expire:".to_owned(), expiry],
    ]));

    let leader = report
        .members
        .iter()
        .find(|member| member.state == MemberState::Leader);
    parts.extend(leader.and_then(|leader| usage(leader.usage.as_ref()?)));

    parts.extend(
        report
            .unchecked()
            .map(|text| format!("{}\n", escaped(&text))),
    );

    let problems = report.problems.iter().map(|problem| {
        let severity = if problem.severity == Severity::Critical {
            "CRITICAL"
        } else {
            "WARNING"
        };
        format!(
            "{severity}: {}\n  Fix: {}\n",
            escaped(&problem.message),
            escaped(&problem.remedy)
        )
    });
    parts.push(if report.problems.is_empty() {
        NO_PROBLEMS.to_owned()
    } else {
        problems.collect()
    });
    parts.join("\n")
}

/// Nothing for a store that is small and steady.
fn usage(usage: &Usage) -> Option<String> {
    let growth = usage.growth_bytes.unsigned_abs();
    if usage.prefixes.is_empty() && growth < GROWTH_SHOWN_BYTES {
        return None;
    }

    let sign = if usage.growth_bytes < 0 { '-' } else { '+' };
    let mut rows = vec![[
        "Growth in the last hour:".to_owned(),
        format!("{sign}{}", size(growth)),
    ]];
    for prefix in &usage.prefixes {
        rows.push([format!("Below {}:", prefix.name), size(prefix.bytes)]);
    }
    Some(table(&rows))
}

fn quorum(quorum: &Quorum) -> String {
    let further = match quorum.survives_failures {
        _ if !quorum.has_quorum => "no quorum".to_owned(),
        0 => "the cluster survives no further failure".to_owned(),
        1 => "the cluster survives 1 more failure".to_owned(),
        count => format!("the cluster survives {count} more failures"),
    };
    let stalled = match quorum.voters_stalled {
        0 => String::new(),
        count => format!(", {count} stalled"),
    };

    format!(
        "{} of {} up{stalled}; {further}",
        quorum.voters_up, quorum.voters
    )
}

pub fn members(members: &[Member]) -> String {
    let row = |member: &Member| {
        let known = [
            Some(member.name.clone()).filter(|name| !name.is_empty()),
            Some(member.id.clone()),
            Some(member.peer_urls.join(",")),
            Some(member.state.name().to_owned()),
            member.lag.map(|lag| lag.to_string()),
            member.release.clone(),
            member.database_bytes.map(size),
        ];
        known.map(or_dash)
    };
    titled_table(
        [
            "SERVER", "ID", "ADDRESS", "STATE", "LAG", "RELEASE", "DATABASE",
        ],
        members.iter().map(row),
    )
}

fn nodes(nodes: &[NodeRow]) -> String {
    let row = |node: &NodeRow| {
        let state = if node.is_ready { "Ready" } else { "NotReady" };
        [
            node.name.clone(),
            or_dash(node.address.clone()),
            state.to_owned(),
            or_dash(node.release.clone()),
        ]
    };
    titled_table(
        ["NODE", "ADDRESS", "STATE", "RELEASE"],
        nodes.iter().map(row),
    )
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}
