//! Puts a package's program beside the installed file, and checks that this machine can run it.

use std::env::consts::ARCH;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::net;
use kontiki_data_dir::format;

use super::files::{Entry, Files, Order, unless_missing};
use super::helper;
use super::limits::PROBE_TIMEOUT;
use super::message::Release;
use super::owner::Owner;
use super::package::{Digest, extract_program};
use super::program::Program;

/// Stages the program of the uploaded package, and returns its release.
pub fn run(files: &Files, order: &Order) -> Result<Release> {
    let program = &order.service.program;
    let package = files.path(Entry::Package);
    let owner = Owner::of(&program.installed)?;
    if let Some(owner) = &owner {
        // An unfit package is refused now, and not after its trial.
        owner.installation(&package)?;
    }

    unpack(&package, program, &order.program)?;
    // Only an owner needs the package again.
    if owner.is_none() {
        files.remove(Entry::Package)?;
    }

    let release = release_of(&program.staged())?;
    check(&release, format::open(&files.data_dir)?)?;
    Ok(release)
}

/// Removes the staged program and the package, if they exist.
pub fn discard(files: &Files, program: &Program) -> Result<()> {
    let dir = program.staging_dir();
    if program.owns_staging_dir() {
        unless_missing(fs::remove_dir_all(&dir), &dir)?;
    }
    files.remove(Entry::Package)
}

fn unpack(package: &Path, program: &Program, wanted: &Digest) -> Result<()> {
    let dir = program.staging_dir();
    match fs::create_dir(&dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => created.with_context(|| format!("cannot create {}", dir.display()))?,
    }
    ensure!(
        program.owns_staging_dir(),
        "{} belongs to another user",
        dir.display()
    );

    // Another service of this machine may be running the staged file.
    let staged = program.staged();
    if Digest::of_file(&staged).is_ok_and(|present| present == *wanted) {
        return Ok(());
    }

    let part = staged.with_added_extension("part");
    let write = || {
        let mut file = File::create(&part)?;
        let digest = extract_program(package, &mut file)?;
        ensure!(digest == *wanted, "the package holds another program");

        let old = fs::metadata(&program.installed)?;
        file.set_permissions(old.permissions())?;
        file.sync_all()?;
        Ok(fs::rename(&part, &staged)?)
    };
    write().with_context(|| format!("cannot write {}", staged.display()))
}

/// Asks a program for its release. Running it finds a wrong architecture, missing libraries and a
/// `noexec` mount alike.
pub fn release_of(program: &Path) -> Result<Release> {
    net::current_thread()?.block_on(probe(program))
}

async fn probe(staged: &Path) -> Result<Release> {
    let mut command = tokio::process::Command::new(staged);
    let running = command.arg(helper::COMMAND).kill_on_drop(true).output();
    let output = tokio::time::timeout(PROBE_TIMEOUT, running)
        .await
        .context("the new program hangs")?
        .with_context(|| format!("the new program does not run on this {ARCH} machine"))?;

    let complaint = String::from_utf8_lossy(&output.stderr);
    if complaint.contains("unrecognized subcommand") {
        bail!("the new program is of release 0.4.0 or earlier, which cannot finish an upgrade");
    }
    ensure!(
        output.status.success(),
        "the new program does not run on this {ARCH} machine ({}): {}",
        output.status,
        complaint.lines().next().unwrap_or_default()
    );
    serde_json::from_slice(&output.stdout).context("the new program is not Kontiki")
}

fn check(release: &Release, data_format: u16) -> Result<()> {
    let Release {
        version,
        architecture,
        newest_format,
    } = release;

    // An emulator would run a foreign program, but slowly and without seccomp.
    ensure!(
        architecture == ARCH,
        "the new program is for {architecture}, not for {ARCH}"
    );
    ensure!(
        *newest_format >= data_format,
        "its data has format {data_format}, but {version} reads formats up to {newest_format}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_must_read_the_format_of_the_data() {
        let release = Release::own();

        check(&release, release.newest_format).unwrap();
        let refusal = check(&release, release.newest_format + 1).unwrap_err();

        assert!(refusal.to_string().contains("reads formats up to"));
    }

    #[test]
    fn a_release_for_another_architecture_is_refused() {
        let release = Release {
            architecture: "s390x".to_owned(),
            ..Release::own()
        };

        let refusal = check(&release, release.newest_format).unwrap_err();

        assert!(refusal.to_string().contains("is for s390x"));
    }
}
