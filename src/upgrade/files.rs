//! The folder `upgrade` in a data directory, through which the endpoint and the helper talk.
//!
//! The two are of different releases while a program is on trial, so these files never change their
//! meaning.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_data_dir::durable;
use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::message::Direction;
use super::package::Digest;
use super::service::Service;

const FOLDER: &str = "upgrade";

pub struct Files {
    pub data_dir: PathBuf,
}

#[derive(Clone, Copy)]
pub enum Entry {
    /// The package, as far as it is uploaded.
    Package,
    /// The helper's [`Order`].
    Order,
    /// The command's verdict on a trial.
    Verdict,
    /// Why the last trial has failed.
    Failure,
    /// This entry exists from the start of an installation until its success.
    Installing,
    /// What the guard is waiting for.
    Waiting,
    /// The standard output of a helper that systemd runs.
    Output,
    /// The standard error of that helper.
    Complaint,
}

/// The endpoint's instructions for the helper.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    pub service: Service,
    /// The checksum of the new program.
    pub program: Digest,
    /// How long a trial waits for its verdict.
    pub timeout: Duration,
    #[serde(default)]
    pub direction: Direction,
}

impl Files {
    pub fn folder(&self) -> PathBuf {
        self.data_dir.join(FOLDER)
    }

    pub fn path(&self, entry: Entry) -> PathBuf {
        self.folder().join(match entry {
            Entry::Package => "package",
            Entry::Order => "order",
            Entry::Verdict => "verdict",
            Entry::Failure => "failure",
            Entry::Installing => "installing",
            Entry::Waiting => "waiting",
            Entry::Output => "output",
            Entry::Complaint => "complaint",
        })
    }

    pub fn write(&self, entry: Entry, value: &impl Serialize) -> Result<()> {
        let path = self.path(entry);
        durable::write(&path, &serde_json::to_vec(value)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns `None` only if the entry does not exist.
    pub fn read<T: DeserializeOwned>(&self, entry: Entry) -> Result<Option<T>> {
        let path = self.path(entry);
        let unreadable = || format!("cannot read {}", path.display());

        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(unreadable)?,
        };
        let value = serde_json::from_slice(&bytes).with_context(unreadable)?;
        Ok(Some(value))
    }

    pub fn remove(&self, entry: Entry) -> Result<()> {
        let path = self.path(entry);
        unless_missing(fs::remove_file(&path), &path)
    }

    /// Returns the time since the entry was written, or `None` if it does not exist.
    pub fn age(&self, entry: Entry) -> Option<Duration> {
        let written = self.path(entry).metadata().ok()?.modified().ok()?;
        Some(written.elapsed().unwrap_or_default())
    }

    /// Locks the folder until the returned file is dropped. A guard holds the lock for as long as
    /// it lives.
    pub fn lock(&self) -> io::Result<File> {
        let folder = File::open(self.folder())?;
        flock(&folder, FlockOperation::LockExclusive)?;
        Ok(folder)
    }

    /// Whether a guard is alive.
    pub fn is_guarded(&self) -> bool {
        File::open(self.folder())
            .is_ok_and(|folder| flock(folder, FlockOperation::NonBlockingLockShared).is_err())
    }
}

/// Gives a file a second name, or on another file system a copy. Fails if `to` exists.
pub fn link_or_copy(from: &Path, to: &Path) -> Result<()> {
    let copy = |error: io::Error| match error.kind() {
        // That may be a name of `from`, which the copy would truncate.
        ErrorKind::AlreadyExists => Err(error),
        _ => fs::copy(from, to).and_then(|_| File::open(to)?.sync_all()),
    };
    fs::hard_link(from, to)
        .or_else(copy)
        .with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

/// Accepts the removal of something that was gone already.
pub fn unless_missing(removal: io::Result<()>, path: &Path) -> Result<()> {
    match removal {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removal => removal.with_context(|| format!("cannot remove {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_entry_is_an_error_unlike_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files {
            data_dir: dir.path().to_owned(),
        };
        fs::create_dir_all(files.path(Entry::Verdict)).unwrap();
        fs::write(files.path(Entry::Failure), "\"cut off").unwrap();

        assert_eq!(files.read::<String>(Entry::Order).unwrap(), None);
        for entry in [Entry::Verdict, Entry::Failure] {
            let error = files.read::<String>(entry).unwrap_err();
            let expected = format!("cannot read {}", files.path(entry).display());
            assert_eq!(error.to_string(), expected);
        }
    }
}
