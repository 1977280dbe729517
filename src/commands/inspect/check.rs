//! `kontiki check`: says what this machine lacks to run a cluster.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use kontiki_node_agent::check::{Severity, examine};

#[derive(clap::Args, Clone, Debug)]
pub struct Arguments {
    /// The node agent's directory for pod volumes and images.
    #[arg(long, default_value = kontiki_admin::layout::AGENT_DIR)]
    data_dir: PathBuf,
    /// The node agent's bridge.
    #[arg(long, default_value = "kontiki0")]
    bridge: String,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let data_dir = std::path::absolute(&arguments.data_dir).context("--data-dir")?;
    let report = examine(&data_dir, &arguments.bridge);
    for (subject, findings) in &report {
        if findings.is_empty() {
            println!("{subject:<12} ok");
        }
        findings
            .iter()
            .for_each(|finding| println!("{subject:<12} {finding}"));
    }
    if report
        .iter()
        .flat_map(|(_, findings)| findings)
        .any(|finding| finding.severity == Severity::Error)
    {
        bail!("this machine cannot run pods yet");
    }
    Ok(())
}
