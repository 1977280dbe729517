//! Warns of members that are missing, and of two servers that differ in more than their programs.

use anyhow::Result;

use crate::report::Report;
use crate::servers::{Description, Servers};

/// Says what the first roll call has found.
pub(super) fn introduce(report: &Report<'_>, servers: &[Description]) {
    for server in servers.iter().filter(|server| !server.missing.is_empty()) {
        let names = server.missing.join(", ");
        let whose = whose(server, servers.len());
        let layout = server.layout.map(|it| {
            format!(
                "; the figures are of {} of {} members",
                it.serving, it.members
            )
        });
        let layout = layout.unwrap_or_default();
        report.warn(format!(
            "no answer from {names}{whose}, which the run leaves out{layout}"
        ));
    }

    if let [first, second] = servers
        && let Some((one, other)) = first.layout.zip(second.layout)
        && one != other
    {
        report.warn(format!(
            "the servers differ: {} has {one}, and {} has {other}",
            first.name, second.name
        ));
    }
}

/// Calls the roll again, and warns of members that have gone missing since they were `described`.
pub(super) async fn check(
    report: &Report<'_>,
    servers: &mut Servers,
    described: &mut [Description],
) -> Result<()> {
    let count = servers.len();
    for (which, before) in described.iter_mut().enumerate().take(count) {
        let server = servers.get_mut(which);
        server.call_roll().await?;

        let now = server.description();
        let lost = &now.missing[before.missing.len()..];
        if !lost.is_empty() {
            let names = lost.join(", ");
            report.warn(format!(
                "{names}{} stopped answering during the run",
                whose(now, count)
            ));
        }
        before.missing.clone_from(&now.missing);
        before.layout = now.layout;
    }
    Ok(())
}

/// A single server's name is of no interest.
fn whose(server: &Description, servers: usize) -> String {
    match servers {
        1 => String::new(),
        _ => format!(" in {}", server.name),
    }
}
