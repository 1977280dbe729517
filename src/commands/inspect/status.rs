//! `kontiki status`: the state of the cluster, its problems, and the command that fixes each.
//!
//! It asks each member on its peer port, so it needs neither quorum nor a running server on this
//! machine. [`survey`] asks, [`report`] judges, [`text`] prints. [`note`] is the server's side.
//! [`applications`] adds what `kontiki why` finds, [`volumes`] what the nodes hold, and [`upgrade`]
//! an unfinished upgrade. Away from a server, [`remote`] has one do the asking.

mod applications;
mod bundle;
pub mod note;
mod remote;
pub mod report;
pub mod silence;
pub mod stall;
pub mod survey;
pub mod text;
pub mod upgrade;
pub mod volumes;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::diff::print;
use kontiki_admin::{local, net};
use kontiki_backup;

use self::report::{Report, Severity};
use self::volumes::Volumes;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(flatten)]
    intent: local::Intent,
    #[command(flatten)]
    access: survey::Access,
    #[command(flatten)]
    remote: remote::Flags,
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
    let assessed = runtime.block_on(assess(arguments));

    // Also without a report: that is when it is needed most.
    if let Some(file) = &arguments.bundle {
        runtime.block_on(bundle::write(
            file,
            &arguments.access.server,
            assessed.as_ref().map(|(report, _)| report),
        ))?;
        eprintln!(
            "Wrote {}. It has names and addresses: read it before you pass it on.",
            file.display()
        );
    }

    let (mut report, api) = assessed?;
    let usable = api
        .as_ref()
        .ok()
        .filter(|_| report.quorum.has_quorum)
        .cloned();
    let (found, mut volumes, upgrade) = runtime.block_on(futures::future::join3(
        applications::find(api, &report),
        Volumes::survey(usable.clone()),
        upgrade::find(usable),
    ));
    report.add(upgrade);
    if let Some(volumes) = &mut volumes {
        report.add(std::mem::take(&mut volumes.problems));
    }

    match arguments.output {
        Format::Text => {
            let now = Timestamp::now();
            let volumes = volumes.map(|volumes| volumes.text(now)).unwrap_or_default();
            print(applications::text(&report, &found, now) + &volumes);
        }
        Format::Json => {
            let mut all = serde_json::to_value(&report)?;
            all["applications"] = serde_json::to_value(found.ok())?;
            all["localVolumes"] = serde_json::to_value(volumes)?;
            print(format!("{}\n", serde_json::to_string_pretty(&all)?));
        }
    }
    Ok(report.status)
}

/// The report, and the API to ask about applications.
async fn assess(arguments: &Arguments) -> Result<(Report, Result<kube::Config>)> {
    let access = &arguments.access;
    if let Some(cluster) = arguments.remote.choose(&access.server, arguments.intent)? {
        let (report, api) = cluster.assess().await?;
        return Ok((report, Ok(api)));
    }

    let members = access.members().await?;
    let local_backup = kontiki_backup::summary(&access.server.data_dir).newest_unix_s;
    let mut report = Report::of_servers(&members, local_backup, Timestamp::now());

    // The API refuses its kubeconfig, which says nothing about the API's health.
    if access.is_removed(&members) {
        report.add_own_removal();
        return Ok((report, Err(anyhow!("a removed server may not use the API"))));
    }

    report.add_nodes(access.nodes(&members).await, Some(crate::version::VERSION));
    Ok((report, access.server.api_config().await))
}
