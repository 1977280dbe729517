//! Keeps the program that an upgrade replaces, for `kontiki upgrade --rollback`.
//!
//! The program on trial does this before it accepts the verdict `Keep`, so it works under the guard
//! of any release. The folder is beside the program, and is named after the checksum of the
//! successor. So an installation that fails, or one by hand, never leads to a wrong predecessor.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use kontiki_data_dir::durable;
use serde::{Deserialize, Serialize};

use super::files::{Order, link_or_copy, unless_missing};
use super::message::{Direction, Release};
use super::owner::Owner;
use super::package::Digest;
use super::program::{Program, is_own_dir};
use super::{dpkg, stage};

const RECORD: &str = "record";
const PROGRAM: &str = "kontiki";
const DEB: &str = "kontiki.deb";

/// Where a rollback leads. After a rollback, this is the installed program itself, so that the
/// command can be repeated without going further back, or forward again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Previous {
    pub program: Digest,
    pub version: String,
    pub replaced_at: SystemTime,
}

/// Keeps the installed program as the predecessor of the program on trial.
pub(super) fn save(order: &Order) -> Result<()> {
    let program = &order.service.program;
    let installed = Digest::of_file(&program.installed)?;
    // The guard of another service has installed the new program already.
    if installed == order.program {
        return Ok(());
    }

    let root = root(program);
    durable::create_dir(&root).with_context(|| format!("cannot create {}", root.display()))?;
    ensure!(
        is_own_dir(&root),
        "{} belongs to another user",
        root.display()
    );
    prune(program, &installed)?;

    let folder = root.join(order.program.to_string());
    durable::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let (kept, release) = match order.direction {
        Direction::Forward => {
            pack(&program.installed, &folder)?;
            (installed, stage::release_of(&program.installed)?)
        }
        Direction::Back => (order.program.clone(), Release::own()),
    };

    // The record comes last: a folder without it counts as absent.
    let previous = Previous {
        program: kept,
        version: release.version,
        replaced_at: SystemTime::now(),
    };
    let record = folder.join(RECORD);
    durable::write(&record, &serde_json::to_vec(&previous)?)
        .with_context(|| format!("cannot write {}", record.display()))
}

/// dpkg gets a package back, so that its database and the units match the program again.
fn pack(installed: &Path, folder: &Path) -> Result<()> {
    match Owner::of(installed)? {
        Some(Owner::Dpkg { package }) => dpkg::repack(&package, &folder.join(DEB)),
        Some(Owner::Installer { .. } | Owner::Other { .. }) | None => {
            link_or_copy(installed, &folder.join(PROGRAM))
        }
    }
}

/// Returns the predecessor of the `installed` program, if the machine has kept it.
pub(super) fn find(program: &Program, installed: &Digest) -> Option<Previous> {
    let record = fs::read(folder(program, installed)?.join(RECORD)).ok()?;
    serde_json::from_slice(&record).ok()
}

/// Returns the package that installs the predecessor.
pub(super) fn package(program: &Program, installed: &Digest) -> Option<PathBuf> {
    let folder = folder(program, installed)?;
    let mut files = [DEB, PROGRAM].into_iter().map(|name| folder.join(name));
    files.find(|file| file.exists())
}

/// Removes all kept programs but the predecessor of `installed`.
pub(super) fn prune(program: &Program, installed: &Digest) -> Result<()> {
    let root = root(program);
    let entries = match fs::read_dir(&root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        _ if !is_own_dir(&root) => return Ok(()),
        entries => entries.with_context(|| format!("cannot read {}", root.display()))?,
    };

    for entry in entries {
        let folder = entry?.path();
        if !folder.ends_with(installed.to_string()) {
            unless_missing(fs::remove_dir_all(&folder), &folder)?;
        }
    }
    Ok(())
}

fn folder(program: &Program, successor: &Digest) -> Option<PathBuf> {
    let root = root(program);
    is_own_dir(&root).then(|| root.join(successor.to_string()))
}

fn root(program: &Program) -> PathBuf {
    let name = program.installed.file_name().unwrap_or_default().display();
    program
        .installed
        .with_file_name(format!(".{name}-previous"))
}
