//! The directories of the built-in provisioner's volumes, including deleted and arriving volumes.
//!
//! A directory's name tells its [`State`], so each change is one rename: it needs no free space, a
//! power loss leaves the old state or the new state, and of two racing changes only one succeeds.
//! [`export`] and [`import`] copy a volume between nodes, in the format of [`stream`].

#![allow(clippy::disallowed_methods, reason = "uses the disk and the clock")]

mod export;
mod import;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, Mode, RenameFlags, flock};

use super::quota;
use crate::io::directory::{Directory, component};
use crate::io::files::Files;
use crate::io::spawn_blocking;
use crate::limits::{
    CLAIM_NOTE_BYTES_MAX, DELETED_VOLUME_KEPT, VOLUME_DISK_FREE_PERCENT_MIN, VOLUME_SWEEP_INTERVAL,
};

/// Ends the name of the file that tells people which claim a volume belongs to.
const CLAIM_NOTE: &str = ".claim";

/// Two removals of one tree would fail each other.
static REMOVING: Mutex<()> = Mutex::new(());

/// Where a volume is in its life. [`LocalVolumes::list`] sorts by this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    InUse,
    /// The volume was deleted at this time, and an undo can still bring it back.
    Kept(Timestamp),
    /// The volume is a copy that is not verified yet. Its writer holds a lock on the directory.
    Arriving,
    /// The volume may be incomplete, so it is never brought back.
    Removing,
}

/// The directory of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The directory's name while it is in use.
    pub volume: String,
    pub state: State,
}

impl Entry {
    /// Reads a directory's name. Returns `None` for a name that the agent does not give.
    fn parse(name: &str) -> Option<Self> {
        let (volume, state) = match name.split_once('.') {
            None => (name, State::InUse),
            Some((volume, "arriving")) => (volume, State::Arriving),
            Some((volume, "removing")) => (volume, State::Removing),
            Some((volume, suffix)) => {
                let seconds = suffix.strip_prefix("kept-")?.parse().ok()?;
                (volume, State::Kept(Timestamp::from_second(seconds).ok()?))
            }
        };
        let is_own = volume.starts_with("pvc-") && component(volume.as_ref()).is_ok();
        is_own.then(|| Self {
            volume: volume.to_owned(),
            state,
        })
    }

    fn in_use(volume: &str) -> io::Result<Self> {
        let entry = Self::parse(volume).filter(|entry| entry.state == State::InUse);
        let invalid = || format!("{volume:?} is not the name of a local volume");
        entry.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, invalid()))
    }

    fn with(&self, state: State) -> Self {
        Self {
            state,
            ..self.clone()
        }
    }

    pub(crate) fn file_name(&self) -> String {
        let volume = &self.volume;
        match self.state {
            State::InUse => volume.clone(),
            State::Kept(since) => format!("{volume}.kept-{}", since.as_second()),
            State::Arriving => format!("{volume}.arriving"),
            State::Removing => format!("{volume}.removing"),
        }
    }

    /// Returns when a kept volume is deleted for good, or `None` in any other state.
    pub(crate) fn kept_until(&self) -> Option<Timestamp> {
        let State::Kept(since) = self.state else {
            return None;
        };
        let until = since.checked_add(DELETED_VOLUME_KEPT);
        Some(until.unwrap_or(Timestamp::MAX))
    }
}

/// The agent's directory of volumes. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct LocalVolumes {
    pub dir: PathBuf,
}

impl LocalVolumes {
    pub(crate) fn of(files: &Files) -> Self {
        Self {
            dir: files.persistent_dir(),
        }
    }

    /// Lists the volumes in all states. Of the kept volumes, the oldest comes first.
    pub(crate) fn list(&self) -> io::Result<Vec<Entry>> {
        let names = Directory::open(&self.dir)?.names()?;
        let mut entries: Vec<Entry> = names
            .iter()
            .filter_map(|name| Entry::parse(name.to_str()?))
            .collect();
        entries.sort_by_key(|entry| entry.state);
        Ok(entries)
    }

    /// Finds the volume if it is in use, and otherwise the copy that was kept last.
    pub(crate) fn find(&self, volume: &str) -> io::Result<Entry> {
        let mut entries = self.list()?;
        entries.retain(|entry| {
            entry.volume == volume && matches!(entry.state, State::InUse | State::Kept(_))
        });
        let found = entries
            .into_iter()
            .max_by_key(|entry| (entry.state == State::InUse, entry.state));
        found.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("there is no volume {volume}"),
            )
        })
    }

    /// Notes the claim for `kontiki status` and `kontiki reset`. Nothing depends on the note, so a
    /// failure is only logged.
    pub(crate) fn note_claim(&self, volume: &str, claim: &str) {
        if Entry::in_use(volume).is_err() || self.claim_of(volume).as_deref() == Some(claim) {
            return;
        }
        let name = format!("{volume}{CLAIM_NOTE}");
        let written = Directory::open(&self.dir)
            .and_then(|dir| dir.write_file(name.as_ref(), claim.as_bytes(), 0o600));
        if let Err(error) = written {
            tracing::debug!(volume, %error, "cannot note the claim of a volume");
        }
    }

    /// Reads what [`Self::note_claim`] has noted.
    pub(crate) fn claim_of(&self, volume: &str) -> Option<String> {
        let file = Directory::open(&self.dir)
            .ok()?
            .open_file(format!("{volume}{CLAIM_NOTE}"))
            .ok()?;
        io::read_to_string(file.take(CLAIM_NOTE_BYTES_MAX))
            .ok()
            .filter(|claim| !claim.is_empty())
    }

    /// Sets a deleted volume aside. Succeeds if the volume does not exist. A directory that the
    /// provisioner has not named cannot be kept, and is deleted.
    pub(crate) fn keep(&self, volume: &str, claim: &str, now: Timestamp) -> io::Result<()> {
        let Ok(entry) = Entry::in_use(volume) else {
            return self.remove(volume);
        };

        match self.rename(&entry, State::Kept(now)) {
            Ok(()) => self.note_claim(volume, claim),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The deletion is probably meant to free space.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.remove(volume)?,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Puts a kept volume into use again. Succeeds if it already is.
    pub(crate) fn restore(&self, volume: &str) -> io::Result<()> {
        let entry = self.find(volume)?;
        if entry.state == State::InUse {
            return Ok(());
        }
        self.rename(&entry, State::InUse)
    }

    /// Deletes a volume at once, also if it is kept. Succeeds if the volume does not exist.
    pub(crate) fn remove(&self, volume: &str) -> io::Result<()> {
        for entry in self.list()?.iter().filter(|entry| entry.volume == volume) {
            if entry.state != State::Arriving {
                self.discard(entry)?;
            }
        }
        // An administrator may have given a volume any directory.
        self.remove_tree(volume)
    }

    /// Deletes the volume that has been kept longest. Returns whether any volume was kept.
    pub(crate) fn discard_oldest(&self) -> io::Result<bool> {
        let entries = self.list()?;
        let Some(oldest) = entries.iter().find(|entry| entry.kept_until().is_some()) else {
            return Ok(false);
        };

        let claim = self.claim_of(&oldest.volume);
        tracing::warn!(
            volume = oldest.volume,
            claim,
            "short of disk space: deleting a kept volume"
        );
        self.discard(oldest).map(|()| true)
    }

    pub(crate) fn shares_disk_with(&self, other: &Path) -> bool {
        let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
        device(&self.dir) == device(other)
    }

    /// Deletes the volumes whose time is over, and what a crash has left.
    fn sweep(&self, now: Timestamp) -> io::Result<()> {
        let is_due = |entry: &&Entry| match entry.state {
            State::InUse => false,
            State::Kept(_) => entry.kept_until() <= Some(now),
            State::Arriving => self.lock(entry).is_ok(),
            State::Removing => true,
        };

        // A volume that cannot be deleted must not keep the others.
        let mut outcome = Ok(());
        for entry in self.list()?.iter().filter(is_due) {
            outcome = outcome.and(self.discard(entry));
        }
        outcome
    }

    /// Makes room for volumes on a disk of their own, which eviction does not watch.
    fn keep_room(&self) -> io::Result<()> {
        if self.shares_disk_with(&self.dir.join("..")) {
            return Ok(());
        }

        while self.is_short_of_space()? {
            if !self.discard_oldest()? {
                break;
            }
        }
        Ok(())
    }

    fn is_short_of_space(&self) -> io::Result<bool> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        Ok(disk.f_bavail < disk.f_blocks / 100 * VOLUME_DISK_FREE_PERCENT_MIN)
    }

    /// Writes a volume that is in use as a [`stream`]. A failure becomes the stream's end.
    pub(crate) fn export(&self, volume: &str, out: &mut dyn Write) -> io::Result<()> {
        let exported = Directory::open(&self.dir)
            .and_then(|dir| export::write(&dir, &Entry::in_use(volume)?.volume, out));
        let end = match exported {
            Ok(digest) => stream::Frame::End { digest },
            Err(error) => stream::Frame::Failed(error.to_string()),
        };
        end.write(out)?;
        out.flush()
    }

    /// Creates a volume from a [`stream`]. The copy is put into use only once it is durable and has
    /// been read back, and only if `is_wanted` then returns true.
    pub(crate) fn import(
        &self,
        volume: &str,
        limit_bytes: Option<u64>,
        input: &mut dyn Read,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let entry = Entry::in_use(volume)?.with(State::Arriving);
        let name = entry.file_name();
        let dir = Directory::open(&self.dir)?;
        rustix::fs::mkdirat(&dir, &name, Mode::RWXU)?;

        let mut fill = || {
            let root = self.lock(&entry)?;
            quota::apply(&self.dir.join(&name), limit_bytes)?;
            let expected = import::read(&dir, &name, input)?;
            rustix::fs::syncfs(&root)?;

            if export::write(&dir, &name, &mut io::sink())? != expected {
                return Err(io::Error::other("the copy differs from its source"));
            }
            if !is_wanted() {
                return Err(io::Error::other("nobody waits for the copy"));
            }
            self.rename(&entry, State::InUse)
        };
        // If the removal fails too, the next sweep tries again.
        fill().inspect_err(|_| drop(self.discard(&entry)))
    }

    /// Locks the entry until the returned directory is dropped. Fails if it is locked already.
    fn lock(&self, entry: &Entry) -> io::Result<Directory> {
        let root = Directory::open(&self.dir)?.enter(entry.file_name())?;
        flock(&root, FlockOperation::NonBlockingLockExclusive)?;
        Ok(root)
    }

    /// Puts the entry into `state` durably. Never replaces another directory.
    fn rename(&self, entry: &Entry, state: State) -> io::Result<()> {
        let dir = Directory::open(&self.dir)?;
        let new_name = entry.with(state).file_name();
        rustix::fs::renameat_with(
            &dir,
            entry.file_name(),
            &dir,
            new_name,
            RenameFlags::NOREPLACE,
        )?;
        Ok(rustix::fs::fsync(&dir)?)
    }

    /// Deletes an entry. It is renamed first, so that no undo brings back a part of it.
    fn discard(&self, entry: &Entry) -> io::Result<()> {
        let _removing = REMOVING.lock();
        // An interrupted removal may have left the name taken.
        let doomed = entry.with(State::Removing).file_name();
        self.remove_tree(&doomed)?;

        match self.rename(entry, State::Removing) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.remove_tree(&entry.file_name())?
            }
            // The entry is gone, or an undo was faster.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed.and_then(|()| self.remove_tree(&doomed))?,
        }

        // The note goes with the last copy of the volume.
        match self.find(&entry.volume) {
            Ok(_) => Ok(()),
            Err(_) => self.remove_tree(&format!("{}{CLAIM_NOTE}", entry.volume)),
        }
    }

    fn remove_tree(&self, name: &str) -> io::Result<()> {
        quota::release(&self.dir, name)?;
        Directory::open(&self.dir)?.remove(name.as_ref())
    }

    /// Sweeps at regular intervals, on the blocking pool. Never returns.
    pub(crate) async fn keep_sweeping(self) {
        let mut last_failure = None;
        loop {
            let volumes = self.clone();
            let sweep = move || volumes.sweep(Timestamp::now()).and(volumes.keep_room());
            let swept = spawn_blocking(sweep).await.map_err(io::Error::other);

            // A failure that lasts is logged once.
            let failure = swept.flatten().err().map(|error| error.to_string());
            if failure.is_some() && failure != last_failure {
                tracing::warn!(error = failure, "cannot delete a kept volume");
            }
            last_failure = failure;
            tokio::time::sleep(VOLUME_SWEEP_INTERVAL).await;
        }
    }
}

/// Describes an entry of the directory of volumes to a person: its path, and its claim if the claim
/// is known. Returns `None` for the file that names a claim.
pub fn describe(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_string_lossy();
    if name.ends_with(CLAIM_NOTE) {
        return None;
    }

    let volumes = LocalVolumes {
        dir: path.parent()?.to_owned(),
    };
    let mut description = path.display().to_string();
    if let Some(entry) = Entry::parse(&name)
        && let Some(claim) = volumes.claim_of(&entry.volume)
    {
        let noun = match entry.state {
            State::Kept(_) => "former claim",
            State::InUse | State::Arriving | State::Removing => "claim",
        };
        description += &format!(" of the {noun} {claim}");
    }
    Some(description)
}
