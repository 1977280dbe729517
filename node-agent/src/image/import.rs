//! Imports images from files: an OCI layout (directory or tar), a `docker save` archive, or the tar
//! of a root filesystem.
//!
//! The format is detected by content. Digests are verified as in a pull. A root filesystem becomes
//! an image with one layer and no default command.

#![allow(clippy::disallowed_methods, reason = "edge: stores images on disk")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use tar::EntryType;

use super::archive::{Budget, check_room, decompressed};
use super::digest::{self, Digest};
use super::layer::clean;
use super::layer::reader::{Entry, Reader};
use super::limits::DOCUMENT_BYTES_MAX;
use super::oci::{Descriptor, Index, Manifest, arch, foreign_platform, parse_config};
use super::reference::Reference;
use super::store::{ImageStore, Record, Staging};
use super::{Access, Image, ImageConfig, Origin};
use crate::go_json;

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("{path}: {source}", path = .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("image name {name:?}: {what}")]
    Name { name: String, what: String },
    #[error("{path}: {what}", path = .path.display())]
    Content { path: PathBuf, what: String },
}

/// Imports all images in `path`. A root filesystem needs a `name`; for a single image, `name`
/// overrides its own.
///
/// # Errors
/// If the file is unreadable, in no supported format or corrupt. Images imported before the error
/// are kept.
pub fn import(
    store: &ImageStore,
    path: &Path,
    name: Option<&str>,
) -> Result<Vec<Image>, ImportError> {
    import_with_warnings(store, path, name, &|_| {})
}

/// Works like [`import`]. Calls `warn` for an image of another platform, which is imported anyway,
/// because the machine may have an emulator.
///
/// # Errors
/// Likewise.
pub fn import_with_warnings(
    store: &ImageStore,
    path: &Path,
    name: Option<&str>,
    warn: &dyn Fn(String),
) -> Result<Vec<Image>, ImportError> {
    let name = name.map(parse_name).transpose()?;
    if let Some(name) = name.as_ref().filter(|name| name.digest.is_some()) {
        let what = "an import takes a tag, not a digest".to_owned();
        return Err(ImportError::Name {
            name: name.to_string(),
            what,
        });
    }

    let read = |source| ImportError::Read {
        path: path.to_owned(),
        source,
    };
    // No image refers to the new layers yet, so a concurrent removal would delete them.
    let _guard = store.protect_layers().map_err(read)?;

    let spooled = spool(store, path).map_err(read)?;
    let file = spooled.as_ref().map_or(path, |(_, copy)| copy);
    let importer = Importer {
        store,
        path,
        file,
        name,
        warn,
    };

    if path.is_dir() {
        check_format(path).map_err(read)?;
        return importer.layout(path);
    }
    match importer.detect_format()? {
        Format::RootFs => Ok(vec![importer.root_fs()?]),
        format => {
            let staging = store.stage().map_err(|source| importer.read(source))?;
            importer.extract(staging.path())?;
            match format {
                Format::Layout => importer.layout(staging.path()),
                _ => importer.docker(staging.path()),
            }
        }
    }
}

/// Checks that a directory is a layout, or that a regular file begins like an archive.
///
/// # Errors
/// What it is instead.
pub fn check_format(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        let plain = decompressed(File::open(path)?, Budget::default())?;
        let first = Reader::new(plain).next_entry()?;
        return first
            .map(drop)
            .ok_or_else(|| io::Error::other("the archive is empty"));
    }
    if !path.join("index.json").try_exists()? {
        return Err(io::Error::other(
            "the directory is no OCI layout: it has no index.json",
        ));
    }
    Ok(())
}

/// Copies what a pipe delivers, because an archive is read twice.
fn spool(store: &ImageStore, path: &Path) -> io::Result<Option<(Staging, PathBuf)>> {
    let found = fs::metadata(path)?;
    if found.is_file() || found.is_dir() {
        return Ok(None);
    }

    let staging = store.stage()?;
    let copy = staging.path().join("archive");
    io::copy(&mut File::open(path)?, &mut File::create(&copy)?)?;
    Ok(Some((staging, copy)))
}

enum Format {
    Layout,
    Docker,
    RootFs,
}

struct Importer<'a> {
    store: &'a ImageStore,
    /// The path is kept as the user gave it.
    path: &'a Path,
    /// What is read: the same, or its copy.
    file: &'a Path,
    name: Option<Reference>,
    warn: &'a dyn Fn(String),
}

/// An entry of `manifest.json` in a docker archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// An image in the index of a layout.
struct Listed {
    name: Option<String>,
    /// The digests of the image's manifest, and of the index of all its platforms. A pod may pin
    /// either.
    digests: Vec<Digest>,
    manifest: Manifest,
}

impl Listed {
    fn repo_digests(&self, names: &[Reference]) -> Vec<String> {
        let pinned = |name: &Reference| {
            let name = name.name();
            self.digests
                .iter()
                .map(move |digest| format!("{name}@{digest}"))
        };
        names.iter().flat_map(pinned).collect()
    }
}

impl Importer<'_> {
    fn detect_format(&self) -> Result<Format, ImportError> {
        let mut layout = false;
        let mut docker = false;
        let mut empty = true;
        self.each_entry(|entry, _| {
            empty = false;
            match entry.path.strip_prefix(b"./").unwrap_or(&entry.path) {
                b"oci-layout" => layout = true,
                b"manifest.json" => docker = true,
                // Image archives have no such directories. A root filesystem may also contain a
                // manifest.json.
                b"etc/" | b"etc" | b"bin/" | b"bin" | b"usr/" | b"usr" => {
                    layout = false;
                    docker = false;
                    return Ok(ControlFlow::Break(()));
                }
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;

        if empty {
            return Err(self.content("the archive is empty"));
        }
        // Newer `docker save` archives are OCI layouts too, but only their manifest.json lists all
        // tags.
        Ok(if docker {
            Format::Docker
        } else if layout {
            Format::Layout
        } else {
            Format::RootFs
        })
    }

    /// Visits the files of the archive, within the limits of [`super::archive`].
    fn each_entry(
        &self,
        mut visit: impl FnMut(&Entry, &mut dyn Read) -> io::Result<ControlFlow<()>>,
    ) -> Result<(), ImportError> {
        let mut walk = || -> io::Result<()> {
            let file = BufReader::with_capacity(1 << 20, File::open(self.file)?);
            let mut archive = Reader::new(decompressed(file, Budget::default())?);
            while let Some(entry) = archive.next_entry()? {
                if visit(&entry, &mut archive)?.is_break() {
                    break;
                }
            }
            Ok(())
        };
        walk().map_err(|source| self.read(source))
    }

    /// Extracts the regular files. Links are skipped: `docker save` writes them for repeated
    /// layers, which are in the store before their link would be opened.
    fn extract(&self, target: &Path) -> Result<(), ImportError> {
        let disk = File::open(target).map_err(|source| self.read(source))?;
        self.each_entry(|entry, data| {
            if matches!(entry.kind, EntryType::Regular | EntryType::Continuous) {
                check_room(&disk, entry.size)?;
                // Without `..` and links, no path leads out of `target`.
                let path = target.join(clean(&entry.path));
                fs::create_dir_all(path.parent().unwrap_or(target))?;
                io::copy(data, &mut File::create(path)?)?;
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn root_fs(&self) -> Result<Image, ImportError> {
        let name = self
            .name
            .clone()
            .ok_or_else(|| self.content("a root filesystem needs a name"))?;

        let file = File::open(self.file).map_err(|source| self.read(source))?;
        let layer = self
            .store
            .add_layer(file, None)
            .map_err(|source| self.read(source))?;

        // Derived from the content, so that a repeated import yields the same image.
        let id = digest::of(format!("rootfs {}", layer.diff_id).as_bytes());
        let record = Record {
            repo_digests: Vec::new(),
            diff_ids: vec![layer.diff_id],
            config: ImageConfig::default(),
            size_bytes: layer.bytes,
            origin: Origin::Imported,
            access: Access::Everyone,
            signers: BTreeSet::new(),
        };
        self.store
            .insert(&id, record, &[name])
            .map_err(|source| self.read(source))
    }

    fn docker(&self, root: &Path) -> Result<Vec<Image>, ImportError> {
        let text = self.file(root, "manifest.json")?;
        let images: Vec<DockerImage> =
            go_json::from_slice(&text).map_err(|e| self.content(&format!("manifest.json: {e}")))?;
        let single = images.len() == 1;
        // Only the layout in a newer archive has digests. It may lack blobs, and is then of no use.
        let listed = self.listed(root).unwrap_or_default();

        let mut imported = Vec::new();
        for image in images {
            let config = self.file(root, &image.config)?;
            self.verify_config(&image.config, &config)?;
            let layers: Result<Vec<PathBuf>, _> = image
                .layers
                .iter()
                .map(|name| self.inside(root, name))
                .collect();
            let mut tags = image.repo_tags.unwrap_or_default();

            let id = digest::of(&config);
            let same: Vec<_> = listed
                .iter()
                .filter(|entry| entry.manifest.config.digest.as_str() == id)
                .collect();
            // An image that was saved by its digest has no tag.
            if tags.is_empty() {
                tags.extend(same.iter().filter_map(|entry| entry.name.clone()));
            }
            let names = self.names(single, tags.iter().map(String::as_str))?;
            let digests = same
                .iter()
                .flat_map(|entry| entry.repo_digests(&names))
                .collect();
            imported.push(self.image(&config, &layers?, &names, digests)?);
        }
        Ok(imported)
    }

    fn layout(&self, root: &Path) -> Result<Vec<Image>, ImportError> {
        let listed = self.listed(root)?;
        if listed.is_empty() {
            return Err(self.content(&format!("no image for linux/{}", arch())));
        }

        let import = |entry: &Listed| {
            let Manifest { config, layers, .. } = &entry.manifest;
            let config = self.blob(root, &config.digest)?;
            let layers: Vec<_> = layers
                .iter()
                .map(|layer| blob_path(root, &layer.digest))
                .collect();
            let names = self.names(listed.len() == 1, entry.name.as_deref().into_iter())?;
            self.image(&config, &layers, &names, entry.repo_digests(&names))
        };
        listed.iter().map(import).collect()
    }

    /// The images for this machine in the index of a layout.
    fn listed(&self, root: &Path) -> Result<Vec<Listed>, ImportError> {
        let text = self.file(root, "index.json")?;
        let index: Index =
            go_json::from_slice(&text).map_err(|e| self.content(&format!("index.json: {e}")))?;

        let mut listed = Vec::new();
        for descriptor in &index.manifests {
            let Some((manifest_digest, bytes)) = self.manifest(root, descriptor)? else {
                continue;
            };
            let manifest = go_json::from_slice(&bytes)
                .map_err(|e| self.content(&format!("{manifest_digest}: {e}")))?;

            let annotation = |key: &str| descriptor.annotations.as_ref()?.get(key);
            let name = annotation("io.containerd.image.name")
                .or(annotation("org.opencontainers.image.ref.name"));
            // A bare word is a tag without a repository.
            let name = name.filter(|name| name.contains(['/', ':'])).cloned();

            let mut digests = vec![manifest_digest, descriptor.digest.clone()];
            digests.dedup();
            listed.push(Listed {
                name,
                digests,
                manifest,
            });
        }
        Ok(listed)
    }

    /// The manifest for this machine that a descriptor refers to, directly or through a nested
    /// index, with its digest.
    fn manifest(
        &self,
        root: &Path,
        descriptor: &Descriptor,
    ) -> Result<Option<(Digest, Vec<u8>)>, ImportError> {
        if !descriptor.is_for_this_machine() {
            return Ok(None);
        }

        let digest = descriptor.digest.clone();
        let bytes = self.blob(root, &digest)?;
        let wrong = |error| self.content(&format!("{digest}: {error}"));
        let document: serde_json::Value = go_json::from_slice(&bytes).map_err(wrong)?;
        if go_json::field(&document, "manifests").is_null() {
            return Ok(Some((digest, bytes)));
        }

        let nested: Index = go_json::from_slice(&bytes).map_err(wrong)?;
        match super::platform::Machine::this()
            .choose(nested.manifests)
            .ok()
        {
            None => Ok(None),
            Some(chosen) => self
                .blob(root, &chosen.digest)
                .map(|bytes| Some((chosen.digest, bytes))),
        }
    }

    fn image(
        &self,
        config: &[u8],
        layers: &[PathBuf],
        names: &[Reference],
        mut repo_digests: Vec<String>,
    ) -> Result<Image, ImportError> {
        let mut seen = BTreeSet::new();
        repo_digests.retain(|digest| seen.insert(digest.clone()));

        let parsed = parse_config(config).map_err(|what| self.content(&what.to_string()))?;
        if parsed.diff_ids.len() != layers.len() {
            let configured = parsed.diff_ids.len();
            let listed = layers.len();
            let text =
                format!("{configured} layers in the image configuration, {listed} in the manifest");
            return Err(self.content(&text));
        }

        for (diff_id, path) in parsed.diff_ids.iter().zip(layers) {
            if !self.store.has_layer(diff_id) {
                let file = File::open(path).map_err(|source| self.read(source))?;
                self.store
                    .add_layer(file, Some(diff_id))
                    .map_err(|source| self.read(source))?;
            }
        }

        let sizes = layers
            .iter()
            .filter_map(|path| fs::metadata(path).ok())
            .map(|meta| meta.len());
        let record = Record {
            repo_digests,
            diff_ids: parsed.diff_ids,
            config: parsed.config,
            size_bytes: sizes.sum(),
            origin: Origin::Imported,
            access: Access::Everyone,
            signers: BTreeSet::new(),
        };
        let stored = self.store.insert(&digest::of(config), record, names);
        let image = stored.map_err(|source| self.read(source))?;

        if let (Some(platform), Some(name)) = (foreign_platform(config), names.first()) {
            let own = arch();
            (self.warn)(format!(
                "{name} is for {platform}, which this machine runs only with an emulator: build or \
                 pull it with --platform linux/{own}"
            ));
        }
        Ok(image)
    }

    fn names<'a>(
        &self,
        single: bool,
        own: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<Reference>, ImportError> {
        match &self.name {
            Some(name) if single => return Ok(vec![name.clone()]),
            Some(_) => {
                return Err(
                    self.content("the file contains several images, which cannot share one name")
                );
            }
            None => {}
        }

        let names: Vec<Reference> = own.map(parse_name).collect::<Result<_, _>>()?;
        if names.is_empty() {
            return Err(self.content("the image has no name; specify one"));
        }
        Ok(names)
    }

    /// `docker save` names a configuration by its digest.
    fn verify_config(&self, name: &str, config: &[u8]) -> Result<(), ImportError> {
        let hex = name
            .strip_suffix(".json")
            .or_else(|| name.strip_prefix("blobs/sha256/"))
            .unwrap_or_default();
        match Digest::parse(&format!("sha256:{hex}")) {
            Ok(expected) if expected.as_str() != digest::of(config) => Err(self.content(&format!(
                "{name} does not match its digest: the file is corrupt"
            ))),
            _ => Ok(()),
        }
    }

    /// Reads and verifies a blob of a layout.
    fn blob(&self, root: &Path, blob_digest: &Digest) -> Result<Vec<u8>, ImportError> {
        let bytes =
            read_document(&blob_path(root, blob_digest)).map_err(|source| self.read(source))?;
        if digest::of(&bytes) == blob_digest.as_str() {
            Ok(bytes)
        } else {
            Err(self.content(&format!(
                "blob {blob_digest} does not match its digest: the file is corrupt"
            )))
        }
    }

    fn file(&self, root: &Path, name: &str) -> Result<Vec<u8>, ImportError> {
        read_document(&self.inside(root, name)?)
            .map_err(|error| self.content(&format!("{name}: {error}")))
    }

    /// Resolves a path from manifest.json and rejects one outside the archive.
    fn inside(&self, root: &Path, name: &str) -> Result<PathBuf, ImportError> {
        let relative = Path::new(name);
        let plain = relative
            .components()
            .all(|part| matches!(part, std::path::Component::Normal(_)));
        if plain {
            Ok(root.join(relative))
        } else {
            Err(self.content(&format!("{name:?} is outside the archive")))
        }
    }

    fn read(&self, source: io::Error) -> ImportError {
        ImportError::Read {
            path: self.path.to_owned(),
            source,
        }
    }

    fn content(&self, what: &str) -> ImportError {
        ImportError::Content {
            path: self.path.to_owned(),
            what: what.to_owned(),
        }
    }
}

fn blob_path(root: &Path, digest: &Digest) -> PathBuf {
    root.join("blobs/sha256").join(digest.hex())
}

/// Reads a manifest, index or configuration into memory, with a size limit (CVE-2023-25153).
fn read_document(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(DOCUMENT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > DOCUMENT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the document has more than {DOCUMENT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

fn parse_name(name: &str) -> Result<Reference, ImportError> {
    Reference::parse(name).map_err(|what| ImportError::Name {
        name: name.to_owned(),
        what,
    })
}
