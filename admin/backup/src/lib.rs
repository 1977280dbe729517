//! `kontiki backup`: saves, lists, verifies and restores backups. Servers take them on a
//! [`schedule`]. An [`import`] restores the data of a kubeadm cluster, and an export is the way
//! back.
//!
//! A backup is one [`mod@file`] with a snapshot of the store and the server's keys. A snapshot
//! alone is not enough: some keys are only in the data directory. The commands default to the
//! [`settings`] that the server records there.

#![allow(clippy::disallowed_methods, reason = "backups are files")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

mod catalog;
mod chunks;
mod credentials;
mod export;
mod file;
pub mod import;
mod limits;
mod list;
mod name;
mod restore;
mod retention;
mod s3;
mod save;
mod schedule;
mod settings;
mod share;
mod source;
mod swap;
#[cfg(test)]
mod tests;
mod verify;
mod volumes;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::stopped::Stopped;
use kontiki_admin::text::size;
use kontiki_admin::{local, net};
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::member::Member;
use serde::{Deserialize, Serialize};

use self::catalog::Entry;
pub use self::file::is_backup;
use self::limits::LARGE_BYTES;
use self::name::{Name, Reason};
pub use self::restore::FORMER_CREDENTIALS;
use self::save::SaveOptions;
pub use self::schedule::Schedule;
use self::settings::Record;
pub use self::settings::{Destination, Exposed, RECORD};
pub use self::swap::finish_restore;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    server: local::Server,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Save the store and the keys of the server on this machine. Manual backups are never pruned.
    Save(Save),
    /// List the backups in the directory and in S3, oldest first.
    List(list::Arguments),
    /// Restore a backup into a scratch directory, and decrypt and count its objects. Changes
    /// nothing.
    Verify(verify::Arguments),
    /// Make this machine the only server of a new cluster with the data of a backup.
    Restore(restore::Arguments),
    /// Turn a backup into a snapshot and keys on which etcd and kube-apiserver serve the same
    /// objects.
    Export(export::Arguments),
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
struct Save {
    /// The file to write, or its directory [default: a new one in --backup-dir, which also goes to
    /// S3].
    file: Option<PathBuf>,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    confirm: Confirm,
}

/// The state of a server's backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    pub newest_unix_s: Option<u64>,
    /// `None` without a schedule.
    pub interval_s: Option<u64>,
    /// Why the last scheduled backup, or its upload, has failed.
    pub last_error: Option<String>,
}

/// A backup counts if it is of this cluster, has an intact header and is complete.
pub fn summary(data_dir: &Path) -> Summary {
    let record = match Record::load(data_dir) {
        Ok(record) => record,
        Err(error) => {
            return Summary {
                last_error: Some(format!("{error:#}")),
                ..Summary::default()
            };
        }
    };

    let directory = record.destination.directory(data_dir);
    let owner = record.owner(data_dir);
    // Servers may share the directory.
    let wanted = |file: &str| owner.member.is_none() || owner.has_named(file);
    let entries = catalog::in_directory(&directory, wanted).unwrap_or_default();

    let is_good = |entry: &&Entry| entry.manifest().is_some() && !owner.is_foreign(entry);
    let newest_unix_s = entries.iter().rfind(is_good).and_then(Entry::unix_s);
    Summary {
        newest_unix_s,
        interval_s: record.interval_s,
        last_error: record.last_error,
    }
}

/// Fails if this program would refuse the settings with which the server in `data_dir` last ran.
pub fn check_recorded(data_dir: &Path) -> Result<(), Exposed> {
    let record = Record::load(data_dir).unwrap_or_default();
    record.destination.ensure_private(data_dir)
}

/// Which of a server's backups `kontiki reset` deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposal {
    Scheduled,
    All,
}

/// The files that `kontiki reset` may delete: the server's own backups, unless they are in a
/// `--backup-dir`.
pub fn disposable(data_dir: &Path, disposal: Disposal) -> Vec<PathBuf> {
    let directory = Destination::default().directory(data_dir);
    let Ok(record) = Record::load(data_dir) else {
        return Vec::new();
    };

    let named = record
        .destination
        .backup_dir
        .as_ref()
        .and_then(|named| named.canonicalize().ok());
    if named.is_some() && named == directory.canonicalize().ok() {
        return Vec::new();
    }

    let owner = record.owner(data_dir);
    let mut finished = catalog::in_directory(&directory, |_| true).unwrap_or_default();
    finished
        .retain(|it| owner.owns(it) && (disposal == Disposal::All || retention::is_scheduled(it)));

    let mut unfinished = catalog::files(&directory).unwrap_or_default();
    unfinished.retain(|name| name.starts_with(save::UNFINISHED));
    finished
        .into_iter()
        .map(|entry| entry.file)
        .chain(unfinished)
        .map(|name| directory.join(name))
        .collect()
}

/// Whether the credentials in an agent's directory come from another cluster than the one with this
/// CA certificate.
pub trait IsForeign: AsyncFn(&Path, &str) -> bool {}
impl<F: AsyncFn(&Path, &str) -> bool> IsForeign for F {}

pub fn run(arguments: &Arguments, is_foreign: impl IsForeign) -> Result<()> {
    let runtime = net::current_thread()?;
    let server = &arguments.server;
    match &arguments.command {
        Command::Save(arguments) => runtime.block_on(arguments.run(server)),
        Command::List(arguments) => runtime.block_on(arguments.run(&server.data_dir)),
        Command::Verify(arguments) => runtime.block_on(arguments.run(&server.data_dir)),
        Command::Export(arguments) => runtime.block_on(arguments.run(&server.data_dir)),
        Command::Restore(arguments) => {
            server.announce();
            runtime.block_on(arguments.run(&server.data_dir, is_foreign))
        }
    }
}

impl Save {
    async fn run(&self, server: &local::Server) -> Result<()> {
        let data_dir = &server.data_dir;
        let record = Record::load(data_dir)?;
        let destination = self.destination.or(&record.destination);
        let member = record.member.map_or_else(net::host_name, Ok)?;

        let directory = self
            .file
            .clone()
            .unwrap_or_else(|| destination.directory(data_dir));
        let name = Name::unused(Reason::Manual, &member, &directory);
        let file = match &self.file {
            Some(file) if !file.is_dir() => file.clone(),
            _ => directory.join(name.to_string()),
        };

        ensure!(
            !file.starts_with("s3:"),
            "{} is not a file: pass it as --backup-s3",
            file.display()
        );
        local::ensure_replaceable(&file)?;
        if file.exists() {
            self.confirm
                .ask(&format!("This replaces {}.", file.display()))?;
        }

        let options = SaveOptions {
            data_dir,
            file: &file,
            member: &member,
            destination: &destination,
            progress: Progress::shown(),
        };

        match server.store().await {
            Ok(store) => {
                save_and_print(store, options).await?;
                if let Some(uncovered) = volumes::uncovered(server).await {
                    eprintln!("{uncovered}");
                }
            }
            Err(unreachable) => {
                // If the data cannot be locked, the server may be running: report why it was
                // unreachable.
                let Ok(stopped) = Stopped::lock(data_dir, None) else {
                    return Err(unreachable);
                };
                eprintln!("The server is not running: saving the data that it has left.");
                let member = stopped.start().await?;
                let saved = save_and_print(
                    edge::embedded(member.clone(), EdgeConfig::default()),
                    options,
                )
                .await;
                member.shutdown().await;
                saved?;
            }
        }

        if self.file.is_none() || self.destination.backup_s3.is_some() {
            upload(&destination, &file, &name)
                .await
                .context("the backup is saved, but has not reached S3")?;
        }
        Ok(())
    }
}

async fn upload(destination: &Destination, file: &Path, name: &Name) -> Result<()> {
    let Some(bucket) = destination.bucket()? else {
        return Ok(());
    };
    destination.ensure_may_upload()?;

    bucket
        .upload(file, &name.to_string(), Progress::shown())
        .await?;
    println!("Uploaded {}", bucket.url(&name.to_string()));
    Ok(())
}

async fn save_and_print(
    store: impl kontiki_auth::pki::StoreTransport + Clone,
    options: SaveOptions<'_>,
) -> Result<()> {
    let file = options.file;
    let manifest = save::save(store, options).await?;

    let encrypted = if manifest.encryption.is_some() {
        "encrypted"
    } else {
        "not encrypted"
    };
    println!(
        "Saved {} (revision {}, {}, {encrypted})",
        file.display(),
        manifest.revision,
        size(manifest.file_bytes())
    );
    Ok(())
}

/// Saves a member that runs in this process, before `kontiki recover` changes it.
pub async fn before_recovery(
    member: &Member,
    name: &str,
    data_dir: &Path,
    given: &Destination,
) -> Result<()> {
    let destination = given.or(&Record::load(data_dir)?.destination);
    let directory = destination.directory(data_dir);
    let backup = Name::unused(Reason::Recover, name, &directory);

    let file = &directory.join(backup.to_string());
    let options = SaveOptions {
        data_dir,
        file,
        member: name,
        destination: &destination,
        progress: Progress::shown(),
    };
    save_and_print(
        edge::embedded(member.clone(), EdgeConfig::default()),
        options,
    )
    .await?;

    // Only on request: S3 may be as unreachable as the other servers.
    if given.backup_s3.is_some() {
        upload(&destination, file, &backup).await?;
    }
    Ok(())
}

/// Prints a line a second about a large file. The default prints nothing.
#[derive(Default)]
struct Progress {
    last_shown: Option<Instant>,
}

impl Progress {
    fn shown() -> Self {
        Self {
            last_shown: Some(Instant::now()),
        }
    }

    fn show(&mut self, verb: &str, done: u64, all: u64) {
        if all > LARGE_BYTES && self.is_due() {
            eprintln!("{verb} {} of {}", size(done), size(all));
        }
    }

    fn count(&mut self, verb: &str, done: usize, all: usize) {
        if self.is_due() {
            eprintln!("{verb} {done} of {all} keys");
        }
    }

    fn is_due(&mut self) -> bool {
        let is_due = self
            .last_shown
            .is_some_and(|last| last.elapsed() >= Duration::from_secs(1));
        if is_due {
            self.last_shown = Some(Instant::now());
        }
        is_due
    }

    /// Notes are for people at a terminal, not for a server's log.
    fn note(&self, text: &str) {
        if self.last_shown.is_some() {
            eprintln!("{text}");
        }
    }
}
