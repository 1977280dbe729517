//! `kontiki status`: the state of the cluster, its problems, and the command that fixes each.
//!
//! It asks each member on its peer port, so it needs neither quorum nor a running server on this
//! machine. [`survey`] asks, [`report`] judges, [`text`] prints. [`note`] is the server's side.
//! [`applications`] adds what `kontiki why` finds.

mod applications;
mod bundle;
pub mod note;
pub mod report;
pub mod stall;
pub mod survey;
pub mod text;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::diff::print;
use kontiki_admin::net;
use kontiki_backup;

use self::report::{Report, Severity};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    access: survey::Access,
    /// Output format.
    #[arg(short, long, default_value = "text")]
    output: Format,
    /// Also write logs, versions and state to this .tar.gz file, for a bug report. It has no keys,
    /// tokens or objects.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum Format {
    Text,
    Json,
}

/// The exit code follows the convention of monitoring plugins: 0 is fine, 1 a warning, 2 critical.
pub fn run(arguments: &Arguments) -> ExitCode {
    match show(arguments) {
        Ok(Severity::Ok) => ExitCode::SUCCESS,
        Ok(Severity::Warning) => ExitCode::from(1),
        Ok(Severity::Critical) => ExitCode::from(2),
        Err(error) => {
            crate::print_error(&error);
            ExitCode::from(2)
        }
    }
}

fn show(arguments: &Arguments) -> Result<Severity> {
    let runtime = net::current_thread()?;
    let report = runtime.block_on(assess(&arguments.access));

    // Also without a report: that is when it is needed most.
    if let Some(file) = &arguments.bundle {
        runtime.block_on(bundle::write(
            file,
            &arguments.access.server,
            report.as_ref(),
        ))?;
        eprintln!(
            "Wrote {}. It has names and addresses: read it before you pass it on.",
            file.display()
        );
    }

    let report = report?;
    let found = runtime.block_on(applications::find(&arguments.access.server, &report));
    match arguments.output {
        Format::Text => print(applications::text(&report, &found, Timestamp::now())),
        Format::Json => {
            let mut all = serde_json::to_value(&report)?;
            all["applications"] = serde_json::to_value(found.ok())?;
            print(format!("{}\n", serde_json::to_string_pretty(&all)?));
        }
    }
    Ok(report.status)
}

async fn assess(access: &survey::Access) -> Result<Report> {
    let members = access.members().await?;
    let nodes = access.nodes(&members).await;
    let local_backup = kontiki_backup::summary(&access.server.data_dir).newest_unix_s;

    let mut report = Report::new(&members, nodes, local_backup, Timestamp::now());
    if access.is_removed(&members) {
        report.add_own_removal();
    }
    Ok(report)
}
