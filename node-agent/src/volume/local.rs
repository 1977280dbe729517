//! The directories of the built-in provisioner's volumes, including deleted and arriving volumes.
//!
//! This module reads them into a [`Survey`], and applies the [`Change`]s that follow from it. It
//! decides nothing. Each change is durable before the next, and a power loss leaves the old state
//! or the new state. [`export`] and [`import`] copy a volume between nodes, in the format of
//! [`stream`].

#![allow(clippy::disallowed_methods)]

mod disk_identity;
mod export;
mod former;
mod import;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::jiff::Timestamp;
use kontiki_data_dir::durable;
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_rules::local_volumes::{
    Change, ClaimRequest, Form, Place, Record, Reference, Refusal, Survey, VolumeCopy,
};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, Mode, RenameFlags, flock};

pub(crate) use self::disk_identity::DiskError;
use super::{disk, quota};
use crate::io::directory::Directory;
use crate::io::files::Files;
use crate::limits::VOLUME_NOTE_BYTES_MAX;

/// Ends the name of the file that tells people which claim a volume belongs to.
const CLAIM_NOTE: &str = ".claim";
/// Ends the name of the file with a [`ClaimRequest`].
const REQUEST_NOTE: &str = ".request";
/// Ends the name of the file with the path at which the copy was last put into use.
const HOME_NOTE: &str = ".home";
/// Ends the name of the file with a [`Record`].
const RECORD: &str = ".record";

/// Two removals of one tree would fail each other.
static REMOVING: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The agent's directory of volumes. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct LocalVolumes {
    pub dir: PathBuf,
}

/// The first half of a [`Survey`], which is read before the API.
pub(crate) struct Listing {
    pub copies: Vec<VolumeCopy>,
    /// The plain directories in former data directories.
    former: BTreeSet<PathBuf>,
}

impl LocalVolumes {
    pub(crate) fn of(files: &Files) -> Self {
        Self {
            dir: files.persistent_dir(),
        }
    }

    /// Lists the copies in all forms. Fails on another disk, where everything would seem deleted.
    pub(crate) fn list(&self) -> Result<Listing, DiskError> {
        self.list_matching(|_| true)
    }

    fn list_matching(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Listing, DiskError> {
        let mut copies = self.directories()?;
        let former_dirs = disk_identity::check(&self.dir, !copies.is_empty())?;
        let mut former_dirs: BTreeSet<PathBuf> = former_dirs.into_iter().collect();

        copies.retain(|copy| is_wanted(&copy.name));
        for copy in &mut copies {
            let record = self.note(&copy.name, RECORD);
            copy.record = record.and_then(|text| serde_json::from_str(&text).ok());
            copy.claim = self.note(&copy.name, CLAIM_NOTE);
            former_dirs.extend(self.note(&copy.name, HOME_NOTE).map(PathBuf::from));
            let request = self.note(&copy.name, REQUEST_NOTE);
            copy.request = request.and_then(|text| serde_json::from_str(&text).ok());
        }

        // All of them, because the API may have forgotten a volume that pods have used there.
        let mut former = BTreeSet::new();
        for dir in former_dirs.into_iter().filter(|dir| *dir != self.dir) {
            let other = Self { dir };
            let found = other.directories().unwrap_or_default().into_iter();
            let plain = found.filter(|copy| copy.form == Form::Plain && is_wanted(&copy.name));
            former.extend(plain.map(|copy| other.dir.join(copy.name)));
        }
        Ok(Listing { copies, former })
    }

    fn directories(&self) -> io::Result<Vec<VolumeCopy>> {
        let mut names = Directory::open(&self.dir)?.names()?;
        names.sort();
        let copies = names.iter().filter_map(|name| name.to_str());
        Ok(copies.filter_map(VolumeCopy::parse).collect())
    }

    /// Completes a listing with what the API has said since. `is_mounted` tells whether a pod may
    /// be running with a path.
    pub(crate) fn survey(
        &self,
        listing: Listing,
        references: Vec<Reference>,
        is_mounted: &dyn Fn(&Path) -> bool,
    ) -> io::Result<Survey> {
        let here = references.iter().filter(|it| it.is_here && it.is_managed);
        let mut paths = listing.former;
        paths.extend(here.map(|volume| PathBuf::from(&volume.path)));

        let mut found = Vec::new();
        for path in paths.iter().filter(|it| it.parent() != Some(&self.dir)) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_in_use = self
                .note(&name, HOME_NOTE)
                .is_some_and(|home| self.dir == Path::new(&home));
            let former = former::compare(path, &self.dir.join(&*name), is_in_use, is_mounted)?;
            found.extend(former.map(|former| (name.into_owned(), former)));
        }
        // Of several with one name, the map keeps the last, which is the newest.
        found.sort_by_key(|(_, former)| former.age);

        Ok(Survey {
            copies: listing.copies,
            former: found.into_iter().collect(),
            references,
            epoch: self.epoch()?,
        })
    }

    /// The client records a new epoch before it returns the response that has it.
    pub(crate) fn epoch(&self) -> io::Result<u64> {
        let identity = ClusterIdentity::read(self.dir.parent().unwrap_or(&self.dir))?;
        Ok(identity.map_or(0, |identity| identity.epoch))
    }

    /// Returns the directory that a pod gets for the volume.
    pub(crate) fn open(
        &self,
        volume: &Reference,
        is_new: bool,
        is_mounted: &dyn Fn(&Path) -> bool,
    ) -> Result<PathBuf, LocalError> {
        let name = volume.directory();
        let listing = self.list_matching(|listed| listed == name)?;
        let survey = self.survey(listing, vec![volume.clone()], is_mounted)?;

        match survey.open(name, is_new)? {
            Place::Former(path) => return Ok(path.into()),
            Place::Own(changes) => self.apply(&changes)?,
        }
        if is_new {
            disk_identity::check(&self.dir, true)?;
        }
        self.write_note(name, HOME_NOTE, &self.dir.to_string_lossy());
        self.note_owner(name, volume.claim.as_deref(), volume.request.as_ref());
        Ok(self.dir.join(name))
    }

    /// Applies the changes up to the first that fails. [`Self::purge`] completes the removals.
    pub(crate) fn apply(&self, changes: &[Change]) -> io::Result<()> {
        changes.iter().try_for_each(|change| match change {
            Change::Create(copy) => {
                disk::make_persistent(&self.dir.join(&copy.name), &self.dir, true)
            }
            Change::Record(name, record) => self.record(name, record.as_ref()),
            Change::Rename { from, to } => {
                if from.name != to.name {
                    self.note_owner(&to.name, from.claim.as_deref(), from.request.as_ref());
                }
                self.rename(from, to)?;
                self.forget(&from.name)
            }
            Change::Remove(copy) => self.condemn(copy),
            Change::Retire(path) => {
                let name = path.rsplit('/').next().unwrap_or_default();
                self.write_note(name, HOME_NOTE, &self.dir.to_string_lossy());

                // A disk that is being replaced may have become read-only.
                if let Err(error) = retire(path.as_ref(), &self.dir) {
                    tracing::warn!(path, %error, "cannot set a stale copy of a volume aside");
                }
                Ok(())
            }
        })
    }

    fn record(&self, name: &str, record: Option<&Record>) -> io::Result<()> {
        let file = format!("{name}{RECORD}");
        let dir = Directory::open(&self.dir)?;
        dir.remove(file.as_ref())?;
        rustix::fs::fsync(&dir)?;

        // A move or a deletion is often meant to free a full disk.
        if let Some(record) = record
            && let Err(error) = durable::write(&self.dir.join(file), &serde_json::to_vec(record)?)
        {
            tracing::warn!(volume = name, %error, "cannot write the record of a volume");
        }
        Ok(())
    }

    /// Notes whose the copy is, for `kontiki volume`.
    pub(crate) fn note_owner(
        &self,
        name: &str,
        claim: Option<&str>,
        request: Option<&ClaimRequest>,
    ) {
        if let Some(claim) = claim {
            self.write_note(name, CLAIM_NOTE, claim);
        }
        if let Some(request) = request {
            self.write_note(name, REQUEST_NOTE, &serde_json::json!(request).to_string());
        }
    }

    /// A missing note costs no data, so a failure is only logged.
    fn write_note(&self, name: &str, suffix: &str, text: &str) {
        if VolumeCopy::plain(name).is_none() || self.note(name, suffix).as_deref() == Some(text) {
            return;
        }

        let file = format!("{name}{suffix}");
        let written = Directory::open(&self.dir)
            .and_then(|dir| dir.write_file(file.as_ref(), text.as_bytes(), 0o600));
        if let Err(error) = written {
            tracing::debug!(file, %error, "cannot write a note about a volume");
        }
    }

    fn note(&self, name: &str, suffix: &str) -> Option<String> {
        let dir = Directory::open(&self.dir).ok()?;
        let file = dir.open_file(format!("{name}{suffix}")).ok()?;
        let text = io::read_to_string(file.take(VOLUME_NOTE_BYTES_MAX));
        text.ok().filter(|text| !text.is_empty())
    }

    /// The notes go with the last copy of their name.
    fn forget(&self, name: &str) -> io::Result<()> {
        if self.directories()?.iter().any(|copy| copy.name == name) {
            return Ok(());
        }
        let dir = Directory::open(&self.dir)?;
        let remove = |suffix| dir.remove(format!("{name}{suffix}").as_ref());
        [RECORD, CLAIM_NOTE, REQUEST_NOTE, HOME_NOTE]
            .into_iter()
            .try_for_each(remove)
    }

    pub(crate) fn shares_disk_with(&self, other: &Path) -> bool {
        let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
        device(&self.dir) == device(other)
    }

    /// Writes a volume as a [`stream`]. A failure becomes the stream's end.
    pub(crate) fn export(&self, name: &str, out: &mut dyn Write) -> io::Result<()> {
        let exported =
            Directory::open(&self.dir).and_then(|dir| export::write(&dir, &plain(name)?.name, out));
        let end = match exported {
            Ok(digest) => stream::Frame::End { digest },
            Err(error) => stream::Frame::Failed(error.to_string()),
        };
        end.write(out)?;
        out.flush()
    }

    /// Creates a copy from a [`stream`]. It gets its plain name only once it is durable and has
    /// been read back, and only if `is_wanted` then returns true.
    pub(crate) fn import(
        &self,
        name: &str,
        limit_bytes: Option<u64>,
        input: &mut dyn Read,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), LocalError> {
        let copy = plain(name)?.with(Form::Arriving);
        let file_name = copy.file_name();
        // A record for this name would also speak of the copy that has it.
        if !self.list_matching(|it| it == name)?.copies.is_empty() {
            return Err(io::Error::from(io::ErrorKind::AlreadyExists).into());
        }
        // The epoch of the start: a restore during the copy must not pass for a failed move.
        let epoch = self.epoch()?;

        let dir = Directory::open(&self.dir)?;
        rustix::fs::mkdirat(&dir, &file_name, Mode::RWXU).map_err(io::Error::from)?;
        let mut fill = || {
            let root = self.lock(&copy)?;
            quota::apply(&self.dir.join(&file_name), limit_bytes)?;
            let expected = import::read(&dir, &file_name, input)?;
            rustix::fs::syncfs(&root)?;

            if export::write(&dir, &file_name, &mut io::sink())? != expected {
                return Err(io::Error::other("the copy differs from its source"));
            }
            if !is_wanted() {
                return Err(io::Error::other("nobody waits for the copy"));
            }
            self.record(name, Some(&Record::Imported { epoch }))?;
            self.rename(&copy, &copy.with(Form::Plain))
        };

        // If the removal fails too, the next sweep tries again.
        fill().inspect_err(|_| drop(self.delete(&copy)))?;
        disk_identity::check(&self.dir, true)?;
        Ok(())
    }

    /// Locks the copy until the returned directory is dropped. Fails if it is locked already.
    fn lock(&self, copy: &VolumeCopy) -> io::Result<Directory> {
        let root = Directory::open(&self.dir)?.enter(copy.file_name())?;
        flock(&root, FlockOperation::NonBlockingLockExclusive)?;
        Ok(root)
    }

    /// Renames durably, and never replaces another directory.
    fn rename(&self, from: &VolumeCopy, to: &VolumeCopy) -> io::Result<()> {
        let dir = Directory::open(&self.dir)?;
        let (old, new) = (from.file_name(), to.file_name());

        match rustix::fs::renameat_with(&dir, old, &dir, &new, RenameFlags::NOREPLACE) {
            // A starting pod and a sweep may both bring a copy back.
            Err(rustix::io::Errno::NOENT) if dir.enter(&new).is_ok() => {}
            renamed => renamed?,
        }
        Ok(rustix::fs::fsync(&dir)?)
    }

    /// Renames a copy for its removal, so that no undo brings back a part of it.
    fn condemn(&self, copy: &VolumeCopy) -> io::Result<()> {
        let doomed = copy.with(Form::Removing);
        // An earlier removal may have left the name taken.
        if self.dir.join(doomed.file_name()).exists() {
            self.remove_tree(&doomed.file_name())?;
        }

        match self.rename(copy, &doomed) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.delete(copy),
            renamed => renamed,
        }
    }

    /// Deletes the condemned copies, and the unfinished ones that nobody writes. It may take long.
    pub(crate) fn purge(&self) -> io::Result<()> {
        let is_garbage = |copy: &&VolumeCopy| match copy.form {
            Form::Plain | Form::Kept(_) => false,
            Form::Arriving => self.lock(copy).is_ok(),
            Form::Removing => true,
        };

        // A copy that cannot be deleted must not keep the others.
        let mut outcome = Ok(());
        for copy in self.directories()?.iter().filter(is_garbage) {
            outcome = outcome.and(self.delete(copy));
        }
        outcome
    }

    fn delete(&self, copy: &VolumeCopy) -> io::Result<()> {
        self.remove_tree(&copy.file_name())?;
        self.forget(&copy.name)
    }

    /// Also for a directory that an administrator has named, which cannot be kept.
    pub(crate) fn remove_tree(&self, file_name: &str) -> io::Result<()> {
        let _removing = REMOVING.lock();
        quota::release(&self.dir, file_name)?;
        Directory::open(&self.dir)?.remove(file_name.as_ref())
    }
}

fn plain(name: &str) -> io::Result<VolumeCopy> {
    let invalid = || format!("{name:?} is not the name of a local volume");
    VolumeCopy::plain(name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, invalid()))
}

/// Sets aside a directory of a former data directory. No agent sweeps there, so it stays. An
/// agent that is started there by mistake finds the volume through the note of its `home`.
fn retire(path: &Path, home: &Path) -> io::Result<()> {
    let copy = plain(&path.file_name().unwrap_or_default().to_string_lossy())?;
    let former = LocalVolumes {
        dir: path.parent().unwrap_or(path).to_owned(),
    };

    former.write_note(&copy.name, HOME_NOTE, &home.to_string_lossy());
    former.record(&copy.name, Some(&Record::Replaced))?;
    former.rename(&copy, &copy.with(Form::Kept(Timestamp::now())))
}

/// Describes an entry of the directory of volumes to a person: its path, and its claim if the claim
/// is known. Returns `None` for the files that speak of a volume.
pub fn describe(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_string_lossy();
    if path.is_file() {
        return None;
    }

    let volumes = LocalVolumes {
        dir: path.parent()?.to_owned(),
    };
    let mut description = path.display().to_string();
    if let Some(copy) = VolumeCopy::parse(&name)
        && let Some(claim) = volumes.note(&copy.name, CLAIM_NOTE)
    {
        let noun = match copy.form {
            Form::Kept(_) => "former claim",
            Form::Plain | Form::Arriving | Form::Removing => "claim",
        };
        description += &format!(" of the {noun} {claim}");
    }
    Some(description)
}
