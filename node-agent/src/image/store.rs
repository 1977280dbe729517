//! The on-disk image store of one machine.
//!
//! ```text
//! <dir>/index.json            names → images → layers, replaced by rename
//! <dir>/lock                  locked to change index.json: `kontiki image import` and the agent are separate processes
//! <dir>/filling               locked shared to add layers, exclusively to remove them
//! <dir>/layers/<hex>/fs       an unpacked layer, named by its diffID
//! <dir>/staging/<name>        incomplete or deleted data, removed at the next start
//! ```
//! Layers are renamed into place once complete and verified, and renamed away before deletion, so
//! the store is consistent after a crash. A layer that no image uses may belong to a pull in
//! another process, and lets a failed pull resume.

#![allow(clippy::disallowed_methods, reason = "edge: stores images on disk")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use super::limits::LAYERS_MAX;
use super::reference::Reference;
use super::{Access, Image, ImageConfig, Origin, layer};
use crate::io::directory::make_private;
use crate::io::removal::remove_tree;
use crate::io::with_path;

#[derive(Debug)]
pub struct ImageStore {
    dir: PathBuf,
    cached: Mutex<Cached>,
}

/// The index as last read. The open file keeps its inode number from being reused, so another
/// number means a newer index.
#[derive(Debug, Default)]
struct Cached {
    file: Option<(File, u64)>,
    index: Arc<Index>,
}

/// While held, no process removes layers.
#[derive(Debug)]
pub struct LayersGuard {
    _lock: File,
}

/// A directory for incomplete data, removed on drop.
#[derive(Debug)]
pub struct Staging {
    dir: tempfile::TempDir,
    _guard: LayersGuard,
}

/// An unpacked layer that is not in the store yet.
#[derive(Debug)]
pub struct StagedLayer {
    unpacked: layer::Unpacked,
    staging: Staging,
}

impl Staging {
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // `TempDir` fails silently on very deep trees. Leftovers are removed at the next start.
        if let Err(error) = remove_tree(self.dir.path()) {
            tracing::warn!(%error, "cannot remove an incomplete layer");
        }
    }
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Index {
    /// Canonical reference → image id.
    names: BTreeMap<String, String>,
    /// Image id, the digest of its configuration → record.
    images: BTreeMap<String, Record>,
}

/// One image in the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub repo_digests: Vec<String>,
    pub diff_ids: Vec<String>,
    pub config: ImageConfig,
    pub size_bytes: u64,
    pub origin: Origin,
    #[serde(default)]
    pub access: Access,
    #[serde(default)]
    pub signers: BTreeSet<String>,
}

impl ImageStore {
    /// Opens or creates the store, and removes leftovers of interrupted imports.
    ///
    /// # Errors
    /// If the directory is unusable or its index unreadable.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let store = Self {
            dir: dir.to_owned(),
            cached: Mutex::default(),
        };
        // Private, because layers contain set-user-id programs that only containers may run.
        for dir in [store.dir.clone(), store.layers(), store.staging()] {
            make_private(&dir).map_err(|error| with_path(&dir, error))?;
        }

        // Without the lock, another process is using the staging directory.
        if let Some(_lock) = store.try_lock_layers()? {
            store.clear_staging()?;
        }
        store.index()?;
        Ok(store)
    }

    /// Looks up a reference. An image with missing layers is not found, so that it is pulled again.
    pub fn find(&self, reference: &Reference) -> io::Result<Option<Image>> {
        let index = self.index()?;
        let id = match &reference.digest {
            None => index.names.get(&reference.to_string()).cloned(),
            Some(digest) => {
                let wanted = format!("{}@{digest}", reference.name());
                let pulled =
                    |(_, record): &(&String, &Record)| record.repo_digests.contains(&wanted);
                index.images.iter().find(pulled).map(|(id, _)| id.clone())
            }
        };
        let image = id.and_then(|id| self.image(&index, &id));
        Ok(image.filter(|image| image.layers.iter().all(|layer| layer.is_dir())))
    }

    pub(super) fn record(&self, id: &str) -> io::Result<Option<Record>> {
        Ok(self.index()?.images.get(id).cloned())
    }

    /// All images, ordered by id.
    pub fn list(&self) -> io::Result<Vec<Image>> {
        let index = self.index()?;
        Ok(index
            .images
            .keys()
            .filter_map(|id| self.image(&index, id))
            .collect())
    }

    /// Adds an image, whose layers must be in the store, under the given names. Names with a digest
    /// are skipped, because they are looked up by digest and the tag may have moved.
    pub fn insert(&self, id: &str, mut record: Record, names: &[Reference]) -> io::Result<Image> {
        check_layer_count(&record)?;
        let _guard = self.protect_layers()?;
        if let Some(missing) = record
            .diff_ids
            .iter()
            .find(|diff_id| !self.has_layer(diff_id))
        {
            return Err(io::Error::other(format!("layer {missing} is missing")));
        }

        // The layer of parent directories counts against the limit too.
        let layers: Vec<_> = stacked(&record.diff_ids)
            .map(|diff_id| self.layer_dir(diff_id).join("fs"))
            .collect();
        record
            .diff_ids
            .extend(layer::parents::add_layer(self, &layers)?);
        check_layer_count(&record)?;

        let names = names.iter().filter(|name| name.digest.is_none());
        let names: Vec<String> = names.map(Reference::to_string).collect();
        self.change(|index| {
            for name in &names {
                index.names.insert(name.clone(), id.to_owned());
            }
            let entry = index
                .images
                .entry(id.to_owned())
                .or_insert_with(|| record.clone());

            // An earlier release stored the image without the layer of its parent directories.
            if entry.diff_ids.len() < record.diff_ids.len() {
                entry.diff_ids = record.diff_ids;
            }
            for digest in record.repo_digests {
                if !entry.repo_digests.contains(&digest) {
                    entry.repo_digests.push(digest);
                }
            }
            if record.origin == Origin::Imported {
                entry.origin = Origin::Imported;
            }
            entry.access.extend(record.access);
            entry.signers.extend(record.signers);
        })?;

        let index = self.index()?;
        self.image(&index, id)
            .ok_or_else(|| io::Error::other("the image was removed concurrently"))
    }

    /// Removes a name, its image if that was the last name, and layers that no image uses any more.
    /// Returns whether the name existed. `pinned` images only lose the name.
    pub fn remove(&self, reference: &Reference, pinned: &BTreeSet<String>) -> io::Result<bool> {
        let name = reference.to_string();
        let known = self.change(|index| match &reference.digest {
            None => index
                .names
                .remove(&name)
                .map(|id| index.remove_unreachable(&id, pinned))
                .is_some(),
            Some(digest) => index.remove_digest(&format!("{}@{digest}", reference.name()), pinned),
        })?;
        self.clean()?;
        Ok(known)
    }

    /// Removes images by id, with their names and the layers that no other image uses.
    pub fn remove_images(&self, ids: &[String]) -> io::Result<()> {
        self.change(|index| {
            index.names.retain(|_, id| !ids.contains(id));
            index.images.retain(|id, _| !ids.contains(id));
        })?;
        self.clean()
    }

    /// While layers are being added, unused ones may be about to be used. They are left to the next
    /// removal.
    fn clean(&self) -> io::Result<()> {
        if let Some(_lock) = self.try_lock_layers()? {
            self.remove_unused_layers()?;
            self.clear_staging()?;
        }
        Ok(())
    }

    fn remove_unused_layers(&self) -> io::Result<()> {
        let index = self.index()?;
        for entry in fs::read_dir(self.layers())? {
            let layer = entry?;
            let diff_id = format!("sha256:{}", layer.file_name().to_string_lossy());
            if !index
                .images
                .values()
                .any(|record| record.diff_ids.contains(&diff_id))
            {
                // Renamed first, so that a partly deleted layer is never used.
                let target = self.staging().join(layer.file_name());
                fs::rename(layer.path(), &target).map_err(|error| with_path(&target, error))?;
            }
        }
        File::open(self.layers())?.sync_all()
    }

    fn clear_staging(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.staging())? {
            let path = entry?.path();
            remove_tree(&path).map_err(|error| with_path(&path, error))?;
        }
        Ok(())
    }

    /// Whether the layer is part of an image of this repository, or of one that is open to `reader`.
    pub(super) fn shares_layer(&self, diff_id: &str, repository: &str, reader: &Access) -> bool {
        let is_sibling = |name: &String| name.split('@').next() == Some(repository);
        let shares = |record: &Record| {
            record.diff_ids.iter().any(|known| known == diff_id)
                && (record.access.covers(reader) || record.repo_digests.iter().any(is_sibling))
        };
        self.index()
            .is_ok_and(|index| index.images.values().any(shares))
    }

    pub fn has_layer(&self, diff_id: &str) -> bool {
        self.layer_dir(diff_id).join("fs").is_dir()
    }

    /// Unpacks a layer into the store. Verifies its diffID if one is `expected`.
    ///
    /// # Errors
    /// If the archive is corrupt, the digest differs or the disk fails. Nothing is kept then.
    pub fn add_layer(
        &self,
        source: impl Read,
        expected: Option<&str>,
    ) -> io::Result<layer::Unpacked> {
        self.keep(self.unpack(source)?, expected)
    }

    /// Unpacks a layer into staging.
    pub fn unpack(&self, source: impl Read) -> io::Result<StagedLayer> {
        let staging = self.stage()?;
        let fs_dir = staging.path().join("fs");
        fs::create_dir(&fs_dir)?;
        Ok(StagedLayer {
            unpacked: layer::unpack(source, &fs_dir)?,
            staging,
        })
    }

    /// Moves a staged layer into the store. Verifies its diffID if one is `expected`.
    pub fn keep(&self, layer: StagedLayer, expected: Option<&str>) -> io::Result<layer::Unpacked> {
        let StagedLayer { unpacked, staging } = layer;
        if let Some(expected) = expected.filter(|expected| *expected != unpacked.diff_id) {
            let got = &unpacked.diff_id;
            return Err(io::Error::other(format!(
                "layer digest mismatch: expected {expected}, got {got}"
            )));
        }

        // The contents must be on disk before the rename makes them visible.
        rustix::fs::syncfs(&File::open(staging.path())?)?;
        let target = self.layer_dir(&unpacked.diff_id);
        match fs::rename(staging.path(), &target) {
            Ok(()) => {}
            // The same layer was added concurrently.
            Err(_) if self.has_layer(&unpacked.diff_id) => {}
            Err(error) => return Err(with_path(&target, error)),
        }

        File::open(self.layers())?.sync_all()?;
        Ok(unpacked)
    }

    pub fn stage(&self) -> io::Result<Staging> {
        let guard = self.protect_layers()?;
        let dir = tempfile::Builder::new()
            .prefix("")
            .tempdir_in(self.staging())?;
        Ok(Staging { dir, _guard: guard })
    }

    /// Prevents the removal of layers, so that new ones last until an image refers to them. Waits
    /// for a removal in progress.
    pub fn protect_layers(&self) -> io::Result<LayersGuard> {
        let lock = File::create(self.dir.join("filling"))?;
        rustix::fs::flock(&lock, FlockOperation::LockShared)?;
        Ok(LayersGuard { _lock: lock })
    }

    /// Locks the layers for removal; `None` while any process adds some.
    fn try_lock_layers(&self) -> io::Result<Option<File>> {
        let lock = File::create(self.dir.join("filling"))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(lock)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn image(&self, index: &Index, id: &str) -> Option<Image> {
        let record = index.images.get(id)?;
        let names = index
            .names
            .iter()
            .filter(|(_, named)| *named == id)
            .map(|(name, _)| name.clone());
        Some(Image {
            id: id.to_owned(),
            repo_digests: record.repo_digests.clone(),
            repo_tags: names.collect(),
            layers: stacked(&record.diff_ids)
                .map(|diff_id| self.layer_dir(diff_id).join("fs"))
                .collect(),
            config: record.config.clone(),
            size_bytes: record.size_bytes,
            origin: record.origin,
            access: record.access.clone(),
            signers: record.signers.clone(),
        })
    }

    fn index(&self) -> io::Result<Arc<Index>> {
        let path = self.index_path();
        let mut cached = self.cached.lock();
        let inode = match fs::metadata(&path) {
            Ok(meta) => meta.ino(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                *cached = Cached::default();
                return Ok(Arc::default());
            }
            Err(error) => return Err(with_path(&path, error)),
        };

        // The index is replaced by rename, so each version has a new inode. The cached file stays
        // open, so its number is not reused.
        if cached
            .file
            .as_ref()
            .is_none_or(|(_, known)| *known != inode)
        {
            let mut file = File::open(&path).map_err(|error| with_path(&path, error))?;
            let mut text = Vec::new();
            file.read_to_end(&mut text)
                .map_err(|error| with_path(&path, error))?;
            let index =
                serde_json::from_slice(&text).map_err(|error| with_path(&path, error.into()))?;
            // Of the open file: the index may have been replaced since the check above.
            let inode = file.metadata()?.ino();
            *cached = Cached {
                file: Some((file, inode)),
                index,
            };
        }
        Ok(cached.index.clone())
    }

    fn change<T>(&self, change: impl FnOnce(&mut Index) -> T) -> io::Result<T> {
        let _guard = self.protect_layers()?;
        let lock = File::create(self.dir.join("lock"))?;
        rustix::fs::flock(&lock, FlockOperation::LockExclusive)?;

        let mut index = Arc::unwrap_or_clone(self.index()?);
        let result = change(&mut index);
        kontiki_data_dir::durable::write(&self.index_path(), &serde_json::to_vec(&index)?)?;
        Ok(result)
    }

    fn index_path(&self) -> PathBuf {
        self.dir.join("index.json")
    }

    fn layers(&self) -> PathBuf {
        self.dir.join("layers")
    }

    fn staging(&self) -> PathBuf {
        self.dir.join("staging")
    }

    fn layer_dir(&self, diff_id: &str) -> PathBuf {
        self.layers().join(diff_id.trim_start_matches("sha256:"))
    }
}

impl Index {
    /// Removes the image `id` if it has no names left, and others that have neither name nor
    /// digest.
    fn remove_unreachable(&mut self, id: &str, pinned: &BTreeSet<String>) {
        let Self { names, images } = self;
        images.retain(|other, record| {
            pinned.contains(other)
                || names.values().any(|named| named == other)
                || (other != id && !record.repo_digests.is_empty())
        });
    }

    fn remove_digest(&mut self, digest: &str, pinned: &BTreeSet<String>) -> bool {
        let found = self
            .images
            .iter_mut()
            .find(|(_, record)| record.repo_digests.iter().any(|known| known == digest));
        let Some((id, record)) = found else {
            return false;
        };

        record.repo_digests.retain(|known| known != digest);
        let id = id.clone();
        if self.images[&id].repo_digests.is_empty() {
            self.remove_unreachable(&id, pinned);
        }
        true
    }
}

fn check_layer_count(record: &Record) -> io::Result<()> {
    if record.diff_ids.len() > LAYERS_MAX {
        return Err(io::Error::other(format!(
            "the image has more than {LAYERS_MAX} layers"
        )));
    }
    Ok(())
}

/// Layers without repetitions. Overlayfs rejects duplicate directories, but images repeat layers,
/// such as the empty one of each `WORKDIR`. The highest one hides the lower ones anyway.
fn stacked(diff_ids: &[String]) -> impl Iterator<Item = &String> {
    let repeated_above = |at: usize| diff_ids[at + 1..].contains(&diff_ids[at]);
    (0..diff_ids.len())
        .filter(move |at| !repeated_above(*at))
        .map(|at| &diff_ids[at])
}
