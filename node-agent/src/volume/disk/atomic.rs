//! Updates volumes from ConfigMaps, Secrets and tokens atomically.
//!
//! The files are in a directory `..v<number>`, to which the symlink `..data` points. The names that
//! containers use are symlinks through `..data`. An update writes a new directory and renames a new
//! `..data` over the old one. This is the kubelet's layout, on which programs rely that watch
//! `..data`.
//!
//! These volumes are mounted read-only. If a container could write to one nevertheless, planted
//! symlinks must not make the agent write to or delete files of the node (CVE-2017-1002102). So
//! every access is by descriptor, and unexpected entries are removed. Only the mount points of
//! other volumes stay.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use super::open_volume;
use crate::io::directory::Directory;
use crate::runtime::plan::DATA_LINK as DATA;
use crate::volume::mount_points::{MountPoints, leads_to};
use crate::volume::plan::{Contents, FileContent};

const DATA_NEW: &str = "..data_tmp";
const VERSION_PREFIX: &str = "..v";
const DIRECTORY_MODE: u32 = 0o755;

/// Replaces the contents of the volume at `path`. Returns whether anything changed.
pub fn write(path: &Path, contents: &Contents, group: Option<u32>) -> io::Result<bool> {
    write_around(path, contents, group, &MountPoints::default())
}

/// Works like [`write()`], but keeps the mount points.
pub(crate) fn write_around(
    path: &Path,
    contents: &Contents,
    group: Option<u32>,
    points: &MountPoints,
) -> io::Result<bool> {
    let volume = open_volume(path)?;
    share(&volume, group)?;

    let current = volume
        .read_link(OsStr::new(DATA))
        .ok()
        .filter(|name| version_number(name).is_some());
    if let Some(current) = current.filter(|current| holds(&volume, current, contents, points)) {
        // An earlier update may have been interrupted after its rename.
        update_entries(&volume, contents, &current, points)?;
        return Ok(false);
    }

    let version = next_version(&volume)?;
    write_version(&volume.make(&version, DIRECTORY_MODE)?, contents, group)?;

    let data = OsStr::new(DATA);
    let new = OsStr::new(DATA_NEW);
    volume.remove(new)?;
    volume.make_link(Path::new(&version), new)?;
    if volume.read_link(data).is_err() {
        // Not a symlink: `rename` cannot replace a directory.
        volume.remove(data)?;
    }
    volume.rename(new, data)?;

    update_entries(&volume, contents, &version, points)?;
    Ok(true)
}

/// Gives a directory its mode, and to the pod's `fsGroup` if it has one.
fn share(directory: &Directory, group: Option<u32>) -> io::Result<()> {
    let set_group_id = group.map_or(0, |_| libc::S_ISGID);
    directory.set_group(group)?;
    directory.set_mode(DIRECTORY_MODE | set_group_id)
}

fn version_number(name: &OsStr) -> Option<u32> {
    name.to_str()?.strip_prefix(VERSION_PREFIX)?.parse().ok()
}

/// The name of the next version.
fn next_version(volume: &Directory) -> io::Result<OsString> {
    let newest = volume
        .names()?
        .iter()
        .filter_map(|name| version_number(name))
        .max()
        .unwrap_or(0);
    Ok(format!("{VERSION_PREFIX}{}", u64::from(newest) + 1).into())
}

fn write_version(version: &Directory, contents: &Contents, group: Option<u32>) -> io::Result<()> {
    for (path, FileContent { bytes, mode, owner }) in contents {
        let path = Path::new(path);
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let parent = version.make(path.parent().unwrap_or(Path::new("")), DIRECTORY_MODE)?;
        if group.is_some() {
            for directory in path.ancestors().skip(1) {
                share(&version.enter(directory)?, group)?;
            }
        }

        // As with a kubelet, the owner and members of the fsGroup can read, whatever the mode.
        let mode = if group.is_some() { mode | 0o440 } else { *mode };
        parent.write_new_file(name, bytes, mode, *owner, group)?;
    }
    Ok(())
}

/// Removes everything but the current version, `..data`, mount points and the symlinks for
/// `contents`. Creates missing symlinks.
///
/// A directory that holds a mount point must outlast the version. So it is a real one, with a
/// symlink for each name.
fn update_entries(
    volume: &Directory,
    contents: &Contents,
    version: &OsStr,
    points: &MountPoints,
) -> io::Result<()> {
    let parents: BTreeSet<_> = points
        .in_volume
        .iter()
        .flat_map(|point| point.ancestors().skip(1))
        .collect();

    let mut pending = vec![PathBuf::new()];
    while let Some(at) = pending.pop() {
        let directory = volume.make(&at, DIRECTORY_MODE)?;
        let below = contents
            .keys()
            .filter_map(|path| Path::new(path).strip_prefix(&at).ok()?.iter().next());
        let mut missing: BTreeSet<_> = below.collect();
        // The way from this directory up to `..data`.
        let data = at.iter().map(|_| "..").collect::<PathBuf>().join(DATA);

        for name in directory.names()? {
            let path = at.join(&name);
            let is_parent = parents.contains(path.as_path());
            let is_kept = match directory.read_link(&name) {
                _ if path == Path::new(DATA) || path == Path::new(version) => true,
                Ok(link) => {
                    missing.contains(name.as_os_str()) && !is_parent && link == data.join(&path)
                }
                Err(_) => leads_to(&points.in_volume, &path) || leads_to(&points.in_version, &path),
            };
            if !is_kept {
                directory.remove(&name)?;
                continue;
            }

            missing.remove(name.as_os_str());
            // One container may have mounted a file where another one wants a directory.
            if is_parent && directory.enter(&name).is_ok() {
                pending.push(path);
            }
        }

        for name in missing {
            let path = at.join(name);
            if parents.contains(path.as_path()) {
                pending.push(path);
                continue;
            }
            match directory.make_link(&data.join(path), name) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Whether a version consists of exactly these files, apart from mount points.
fn holds(volume: &Directory, version: &OsStr, contents: &Contents, points: &MountPoints) -> bool {
    let Ok(version) = volume.enter(version) else {
        return false;
    };

    let mut listings = BTreeMap::from([(Path::new(""), BTreeSet::new())]);
    for path in contents.keys().flat_map(|path| Path::new(path).ancestors()) {
        if let (Some(parent), Some(name)) = (path.parent(), path.file_name()) {
            listings.entry(parent).or_default().insert(name.to_owned());
        }
    }

    let has_names = |(path, names): (&Path, BTreeSet<OsString>)| {
        let is_expected = |name: &OsString| {
            names.contains(name) || leads_to(&points.in_version, &path.join(name))
        };
        // `has_bytes` notices missing ones.
        version
            .enter(path)
            .and_then(|directory| directory.names())
            .is_ok_and(|found| found.iter().all(is_expected))
    };
    let has_bytes = |(path, file): (&String, &FileContent)| {
        is_same(&version, path, &file.bytes).unwrap_or(false)
    };
    listings.into_iter().all(has_names) && contents.iter().all(has_bytes)
}

fn is_same(version: &Directory, path: &str, bytes: &[u8]) -> io::Result<bool> {
    let file = version.open_file(path)?;
    if file.metadata()?.len() != bytes.len() as u64 {
        return Ok(false);
    }
    let mut found = Vec::with_capacity(bytes.len());
    file.take(bytes.len() as u64).read_to_end(&mut found)?;
    Ok(found == bytes)
}

#[cfg(test)]
mod tests;
