//! Restores the directories that a layer implies without listing them.
//!
//! A layer with only `tmp/file` says nothing about `tmp`, so containerd copies mode, owner and attributes from the
//! layers below. Here, an unpacked layer is shared by images whose lower layers differ, and has `tmp` with mode 0755,
//! which overlayfs would show. Such an image gets one more layer on top, with nothing but the right directories.
//!
//! An implied directory is known by its modification time: that of a listed one is set to whole seconds. This also
//! holds for the layers that earlier releases have stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, Seek as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::metadata::OPAQUE_XATTR;
use crate::image::export::attributes;
use crate::image::store::ImageStore;

/// Stores the layer that belongs on top of `layers`, lowest first, and returns its diffID. Most images need none.
pub(in crate::image) fn add_layer(store: &ImageStore, layers: &[PathBuf]) -> io::Result<Option<String>> {
    let sources = sources(layers)?;
    if sources.is_empty() {
        return Ok(None);
    }
    let staging = store.stage()?;
    let mut archive = tar::Builder::new(tempfile::tempfile_in(staging.path())?);
    for (path, layer) in sources {
        let source = layer.join(&path);
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&fs::symlink_metadata(&source)?);
        archive.append_pax_extensions(attributes(&source)?.iter().map(|(key, value)| (key.as_str(), &value[..])))?;
        archive.append_data(&mut header, path, io::empty())?;
    }
    let mut file = archive.into_inner()?;
    file.rewind()?;
    Ok(Some(store.add_layer(file, None)?.diff_id))
}

/// One layer's version of a directory.
struct Version<'a> {
    layer: &'a Path,
    metadata: Metadata,
    /// An opaque directory above hides its entries. containerd still inherits from them.
    is_hidden: bool,
}

/// The directories that overlayfs would show wrongly and their ancestors, each with the layer that has it right.
fn sources(layers: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, &Path>> {
    let root = |layer| Ok(Version { layer, metadata: fs::metadata(layer)?, is_hidden: false });
    let roots = layers.iter().rev().map(PathBuf::as_path).map(root).collect::<io::Result<Vec<_>>>()?;
    let (mut sources, mut needed) = (BTreeMap::new(), BTreeSet::new());
    let mut pending = vec![(PathBuf::new(), roots)];
    while let Some((parent, parents)) = pending.pop() {
        for path in subdirectories(&parent, &parents)? {
            let versions = versions(&path, &parents);
            let [top, _, ..] = &versions[..] else { continue };
            if top.is_hidden {
                continue;
            }
            let source = versions.iter().find(|version| version.metadata.mtime_nsec() == 0).unwrap_or(top);
            if source.layer != top.layer && inherited(source, &path)? != inherited(top, &path)? {
                needed.extend(path.ancestors().map(Path::to_owned));
            }
            sources.insert(path.clone(), source.layer);
            pending.push((path, versions));
        }
    }
    sources.retain(|path, _| needed.contains(path));
    Ok(sources)
}

/// Leaves out the lowest version, which has nothing to inherit from and is usually the largest.
fn subdirectories(path: &Path, versions: &[Version<'_>]) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for version in versions.iter().rev().skip(1) {
        for entry in fs::read_dir(version.layer.join(path))? {
            let entry = entry?;
            found.extend(entry.file_type()?.is_dir().then(|| path.join(entry.file_name())));
        }
    }
    Ok(found)
}

/// Topmost first, down to a layer in which `path` is something else. So no symbolic link is ever followed.
fn versions<'a>(path: &Path, parents: &[Version<'a>]) -> Vec<Version<'a>> {
    let (mut versions, mut is_below_opaque) = (Vec::new(), false);
    for parent in parents {
        let full = parent.layer.join(path);
        // Missing, or too deep for a path.
        let Ok(metadata) = fs::symlink_metadata(&full) else { continue };
        if !metadata.is_dir() {
            break;
        }
        versions.push(Version { layer: parent.layer, metadata, is_hidden: parent.is_hidden || is_below_opaque });
        is_below_opaque |= rustix::fs::lgetxattr(full, OPAQUE_XATTR, &mut [0_u8]).is_ok();
    }
    versions
}

/// Mode, owner and group, and the extended attributes.
type Inherited = ([u32; 3], Vec<(String, Vec<u8>)>);

fn inherited(Version { layer, metadata, .. }: &Version<'_>, path: &Path) -> io::Result<Inherited> {
    Ok(([metadata.mode(), metadata.uid(), metadata.gid()], attributes(&layer.join(path))?))
}
