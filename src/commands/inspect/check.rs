//! `kontiki check`: says what this machine lacks to run a cluster.
//!
//! On a machine of a cluster it also tests the others: [`machines`] finds them, [`probe`] measures,
//! and [`verdict`] judges.

pub mod machines;
mod probe;
mod verdict;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use kontiki_admin::{local, net};
use kontiki_node_agent::check::{Finding, Severity, examine_running};

use self::machines::Directories;

#[derive(clap::Args, Clone, Debug)]
pub struct Arguments {
    /// The node agent's directory for pod volumes and images, or that of `kontiki up` or a server.
    #[arg(long, default_value = kontiki_admin::layout::AGENT_DIR)]
    data_dir: PathBuf,
    /// The node agent's bridge.
    #[arg(long, default_value = "kontiki0")]
    bridge: String,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let data_dir = std::path::absolute(&arguments.data_dir).context("--data-dir")?;
    let directories = Directories::around(&data_dir);

    // A port that our own server or agent holds is not a conflict.
    let own = [&directories.server, &directories.agent].map(|dir| local::holder(dir));
    let is_own_port = |port| {
        let holder = net::holder(port).map(u32::cast_signed);
        own.iter()
            .flatten()
            .any(|pid| Some(pid.as_raw_pid()) == holder)
    };
    let machine = examine_running(&directories.agent, &arguments.bridge, &is_own_port);
    for (subject, findings) in &machine {
        print(subject, findings, "ok");
    }

    let cluster = match net::current_thread()?.block_on(directories.measure()) {
        Ok(measured) => verdict::judge(&measured),
        Err(error) => vec![verdict::untested(&error)],
    };
    for verdict in &cluster {
        print(verdict.subject, &verdict.findings, &verdict.summary);
    }

    if machine.iter().any(|(_, findings)| has_error(findings)) {
        bail!("this machine cannot run pods yet");
    }
    if cluster.iter().any(|verdict| has_error(&verdict.findings)) {
        bail!("the cluster's machines cannot work together");
    }
    Ok(())
}

fn print(subject: &str, findings: &[Finding], otherwise: &str) {
    if findings.is_empty() {
        println!("{subject:<12} {otherwise}");
    }
    for finding in findings {
        println!("{subject:<12} {finding}");
    }
}

fn has_error(findings: &[Finding]) -> bool {
    findings.iter().any(|it| it.severity == Severity::Error)
}
