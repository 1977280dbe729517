//! Restores the directories that a layer implies without listing them.
//!
//! A layer with only `tmp/file` says nothing about `tmp`, so containerd copies mode, owner and
//! attributes from the layers below. Here, an unpacked layer is shared by images whose lower layers
//! differ, and has `tmp` with mode 0755, which overlayfs would show. Such an image gets one more
//! layer on top, with nothing but the right directories. If `tmp` has the set-group-id bit, the new
//! directories that the layer implies in it inherit its group.
//!
//! An implied directory is known by its modification time: that of a listed one is set to whole
//! seconds. This also holds for the layers that earlier releases have stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::metadata::opaque_xattr;
use crate::image::export::attributes;
use crate::image::store::ImageStore;

/// Stores the layer that belongs on top of `layers`, lowest first, and returns its diffID. Most
/// images need none.
pub(in crate::image) fn add_layer(
    store: &ImageStore,
    layers: &[PathBuf],
) -> io::Result<Option<String>> {
    let sources = sources(layers)?;
    if sources.is_empty() {
        return Ok(None);
    }

    let staging = store.stage()?;
    let mut archive = tar::Builder::new(tempfile::tempfile_in(staging.path())?);
    for (path, Source { layer, access }) in sources {
        let source = layer.join(&path);
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&fs::symlink_metadata(&source)?);
        header.set_gid(access.gid.into());
        archive.append_pax_extensions(
            attributes(&source)?
                .iter()
                .map(|(key, value)| (key.as_str(), &value[..])),
        )?;
        archive.append_data(&mut header, path, io::empty())?;
    }

    let mut file = archive.into_inner()?;
    file.rewind()?;
    Ok(Some(store.add_layer(file, None)?.diff_id))
}

/// One layer's version of a directory.
struct Version<'a> {
    layer: &'a Path,
    is_listed: bool,
    /// The access rights as unpacked.
    stored: Access,
    /// What containerd would have made of it.
    source: Source<'a>,
    /// An opaque directory above hides its entries. containerd still inherits from them.
    is_hidden: bool,
}

#[derive(Clone, Copy)]
struct Source<'a> {
    /// Has the directory with its extended attributes.
    layer: &'a Path,
    access: Access,
}

#[derive(Clone, Copy, PartialEq)]
struct Access {
    mode: u32,
    uid: u32,
    gid: u32,
}

impl<'a> Version<'a> {
    fn new(layer: &'a Path, metadata: &Metadata, is_hidden: bool) -> Self {
        let stored = Access {
            mode: metadata.mode(),
            uid: metadata.uid(),
            gid: metadata.gid(),
        };
        let source = Source {
            layer,
            access: stored,
        };
        Self {
            layer,
            is_listed: metadata.mtime_nsec() == 0,
            stored,
            source,
            is_hidden,
        }
    }

    /// Whether its new subdirectories were unpacked with another group than they should have
    /// inherited.
    fn passed_on_wrong_group(&self) -> bool {
        self.stored.group_passed_on() != self.source.access.group_passed_on()
    }
}

impl Access {
    fn group_passed_on(self) -> u32 {
        if self.mode & libc::S_ISGID == 0 {
            0
        } else {
            self.gid
        }
    }
}

/// The directories that overlayfs would show wrongly and their ancestors, each as it should be.
fn sources(layers: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, Source<'_>>> {
    let root = |layer| Ok(Version::new(layer, &fs::metadata(layer)?, false));
    let roots = layers
        .iter()
        .rev()
        .map(PathBuf::as_path)
        .map(root)
        .collect::<io::Result<Vec<_>>>()?;

    let mut sources = BTreeMap::new();
    let mut needed = BTreeSet::new();
    let mut pending = vec![(PathBuf::new(), roots)];
    while let Some((parent, parents)) = pending.pop() {
        for path in subdirectories(&parent, &parents)? {
            let versions = versions(&path, &parents);
            let Some(top) = versions.first().filter(|top| !top.is_hidden) else {
                continue;
            };

            let attributes_in = |layer: &Path| attributes(&layer.join(&path));
            if top.source.access != top.stored
                || (top.source.layer != top.layer
                    && attributes_in(top.source.layer)? != attributes_in(top.layer)?)
            {
                needed.extend(path.ancestors().map(Path::to_owned));
            }

            sources.insert(path.clone(), top.source);
            pending.push((path, versions));
        }
    }

    sources.retain(|path, _| needed.contains(path));
    Ok(sources)
}

/// Leaves out the lowest version if it can: it has no layer to inherit from, and is usually the
/// largest.
fn subdirectories(path: &Path, versions: &[Version<'_>]) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    let is_lowest_needed = versions.last().is_some_and(Version::passed_on_wrong_group);
    for version in versions.iter().rev().skip(usize::from(!is_lowest_needed)) {
        for entry in fs::read_dir(version.layer.join(path))? {
            let entry = entry?;
            found.extend(
                entry
                    .file_type()?
                    .is_dir()
                    .then(|| path.join(entry.file_name())),
            );
        }
    }
    Ok(found)
}

/// Topmost first, down to a layer in which `path` is something else. So no symbolic link is ever
/// followed.
fn versions<'a>(path: &Path, parents: &[Version<'a>]) -> Vec<Version<'a>> {
    let mut versions = Vec::new();
    let mut is_below_opaque = false;
    for parent in parents {
        let full = parent.layer.join(path);
        // Missing, or too deep for a path.
        let Ok(metadata) = fs::symlink_metadata(&full) else {
            continue;
        };
        if !metadata.is_dir() {
            break;
        }

        let mut version =
            Version::new(parent.layer, &metadata, parent.is_hidden || is_below_opaque);
        if !version.is_listed && parent.passed_on_wrong_group() {
            version.source.access.gid = parent.source.access.group_passed_on();
        }
        versions.push(version);
        is_below_opaque |= rustix::fs::lgetxattr(full, opaque_xattr(), &mut [0_u8]).is_ok();
    }

    // An implied directory inherits from the version below it.
    let mut below = None;
    for version in versions.iter_mut().rev() {
        if !version.is_listed
            && let Some(source) = below
        {
            version.source = source;
        }
        below = Some(version.source);
    }
    versions
}
