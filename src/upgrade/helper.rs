//! `kontiki upgrade-helper`: the process that does an upgrade's work on a machine, and how the
//! endpoint starts it.
//!
//! Under systemd it is a transient unit. The unit of a server may not write to `/usr`, and systemd
//! would kill the helper together with a server that fails.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum as _;
use kontiki_backup::Exposed;

use super::files::{Entry, Files, Order};
use super::guard::QuorumCheck;
use super::message::Release;
use super::subprocess::{complaint, output_of};
use super::{guard, previous, stage};
use crate::process::logging;

pub(super) const COMMAND: &str = "upgrade-helper";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// What to do. Without a task, it describes this program.
    #[arg(requires = "data_dir")]
    task: Option<Task>,
    /// The data directory that holds the order.
    data_dir: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Stage,
    Discard,
    KeepPrevious,
    Guard,
    // This task starts a guard and exits, so that init reaps the guard. The service forgets its
    // children when it executes another program.
    Detach,
}

pub fn run(arguments: &Arguments, is_needed_for_quorum: QuorumCheck) -> Result<()> {
    let (Some(task), Some(data_dir)) = (arguments.task, arguments.data_dir.clone()) else {
        if let Some(files) = staged_by_parent() {
            check_settings(&files)?;
        }
        println!("{}", serde_json::to_string(&Release::own())?);
        return Ok(());
    };

    let files = Files { data_dir };
    let order: Order = files.read(Entry::Order)?.context("there is no order")?;

    match task {
        Task::Stage => {
            let release = stage::run(&files, &order)?;
            println!("{}", serde_json::to_string(&release)?);
        }
        Task::Discard => stage::discard(&files, &order.service.program)?,
        Task::KeepPrevious => previous::save(&order)?,
        Task::Detach => drop(command(Task::Guard, &files, &order).spawn()?),
        Task::Guard => {
            logging::text("info")?;
            guard::run(&files, &order, is_needed_for_quorum)?;
        }
    }
    Ok(())
}

/// Returns the files of the service for which this program is being staged, if it is.
///
/// Only the new program knows which settings it refuses. The installed one passes it no argument,
/// since a program of another release might not know that.
fn staged_by_parent() -> Option<Files> {
    let parent = std::os::unix::process::parent_id();
    let line = fs::read(format!("/proc/{parent}/cmdline")).ok()?;
    let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();

    match words[..] {
        [_, command, b"stage", data_dir, ..] if command == COMMAND.as_bytes() => Some(Files {
            data_dir: OsStr::from_bytes(data_dir).into(),
        }),
        _ => None,
    }
}

/// Fails if the service would not start with this program.
fn check_settings(files: &Files) -> Result<()> {
    let order: Order = files.read(Entry::Order)?.context("there is no order")?;

    // The service is a server, or `kontiki up` with a server below it.
    let dir = order.service.dir;
    for data_dir in [dir.join(kontiki_admin::layout::SERVER), dir] {
        // The installed program does not know the other remedy, and would not start with it.
        kontiki_backup::check_recorded(&data_dir).map_err(|Exposed(destination)| {
            anyhow!(
                "this release sends no unencrypted backups to {destination}: set \
                 backup-passphrase-file and restart the server, before you upgrade"
            )
        })?;
    }
    Ok(())
}

/// Runs a task to its end, and returns what it has printed.
pub(super) fn call(task: Task, files: &Files, order: &Order) -> Result<String> {
    files.write(Entry::Order, order)?;

    let mut helper = command(task, files, order);
    if is_systemd_needed(order) {
        return call_in_unit(&helper, files);
    }
    output_of(&mut helper)
}

/// `systemd-run --pipe --wait` needs D-Bus, which a machine may lack. The start of a oneshot unit
/// lasts until its end too, and files can carry its output.
fn call_in_unit(helper: &Command, files: &Files) -> Result<String> {
    let output = files.path(Entry::Output);
    let errors = files.path(Entry::Complaint);
    files.remove(Entry::Output)?;
    files.remove(Entry::Complaint)?;

    let flags = [
        "--property=Type=oneshot",
        &format!("--property=StandardOutput=file:{}", output.display()),
        &format!("--property=StandardError=file:{}", errors.display()),
    ];
    if let Err(error) = output_of(&mut in_unit(helper, &flags)) {
        let complaint = complaint(&fs::read(errors).unwrap_or_default());
        return Err(complaint.map_or(error, |complaint| anyhow!(complaint)));
    }
    fs::read_to_string(&output).with_context(|| format!("cannot read {}", output.display()))
}

/// Starts a guard that outlives the service. The guard may not hold its lock yet when this returns.
pub(super) fn start_guard(files: &Files, order: &Order) -> Result<()> {
    files.write(Entry::Order, order)?;

    if is_systemd_needed(order) {
        let guard = command(Task::Guard, files, order);
        return output_of(&mut in_unit(&guard, &[])).map(drop);
    }

    // The guard shares the service's output, and passes it on if it has to start the service.
    let status = command(Task::Detach, files, order).status();
    let status = status.context("cannot start the guard")?;
    ensure!(status.success(), "cannot start the guard ({status})");
    Ok(())
}

/// Whether the helper has to run in a unit of its own. Only root may create units.
fn is_systemd_needed(order: &Order) -> bool {
    rustix::process::geteuid().is_root() && order.service.unit().is_some()
}

fn command(task: Task, files: &Files, order: &Order) -> Command {
    let program = &order.service.program;
    let mut command = Command::new(match task {
        // The installed program may be of a release that lacks this task.
        Task::KeepPrevious => program.staged(),
        Task::Stage | Task::Discard | Task::Guard | Task::Detach => program.installed.clone(),
    });

    let task = task.to_possible_value().expect("no task is skipped");
    command
        .args([COMMAND, task.get_name()])
        .arg(&files.data_dir)
        .stdin(Stdio::null());
    command
}

fn in_unit(helper: &Command, flags: &[&str]) -> Command {
    let mut command = Command::new("systemd-run");
    command
        .args(["--quiet", "--collect", "--description=Kontiki upgrade"])
        .args(flags)
        .arg(helper.get_program())
        .args(helper.get_args());
    command
}
