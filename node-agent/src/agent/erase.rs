//! Deletes an agent's files, for `kontiki reset`. Its pods must be gone: see
//! [`super::remove_pods`].

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use kontiki_rules::local_volumes::Verdict;
use rustix::mount::{UnmountFlags, unmount};

use crate::config::AgentConfig;
use crate::io::machine::MOUNTINFO;
use crate::io::removal::remove_tree;
use crate::node::volume_keeper::references;
use crate::volume::local::LocalVolumes;
pub use crate::volume::local::describe as describe_volume;

/// What an agent and its plugins create in the kubelet's directory. Seccomp profiles are the
/// administrator's.
const KUBELET_ENTRIES: [&str; 5] = [
    "pods",
    "plugins",
    "plugins_registry",
    "device-plugins",
    "pod-resources",
];

/// Judges the directories of local volumes, by their paths. `client` has the node's credentials.
/// Returns `None` if the disk or the API gives no answer.
pub async fn judge_volumes(
    config: &AgentConfig,
    client: &kube::Client,
) -> Option<BTreeMap<PathBuf, Verdict>> {
    let volumes = LocalVolumes::of(&config.files());
    let listing = volumes.list().ok()?;
    let references = references(client, &listing.copies).await.ok()?;
    let survey = volumes.survey(listing, references, &|_| false).ok()?;

    let copies = survey.copies.iter();
    let verdicts = copies.map(|copy| (volumes.dir.join(copy.file_name()), survey.judge(copy)));
    Some(verdicts.collect())
}

/// Unmounts the volumes of pods, and deletes the files that they have outside the data directory.
/// Other programs may use the same directories, so the kubelet's is emptied only if the agent
/// `has_created` it.
///
/// # Errors
/// The first failure, with its path.
pub fn erase_pods(config: &AgentConfig, has_created_kubelet_dir: bool) -> io::Result<()> {
    let files = config.files();
    let pods = config.data_dir.join("pods");
    let kubelet = files.kubelet_dir();
    let uids = entries(&pods)
        .into_iter()
        .filter_map(|pod| Some(pod.file_name()?.to_str()?.to_owned()));
    let uids: Vec<String> = uids.collect();
    let own: Vec<PathBuf> = if has_created_kubelet_dir {
        KUBELET_ENTRIES.map(|entry| kubelet.join(entry)).into()
    } else {
        uids.iter()
            .map(|uid| kubelet.join("pods").join(uid))
            .collect()
    };

    // Unmount first: the files of a mounted volume must survive.
    unmount_below(own.iter().chain([&pods]))?;
    own.iter().try_for_each(|path| remove(path))?;

    if let Some(dir) = &config.log_dir {
        let is_ours = |path: &PathBuf| {
            uids.iter()
                .any(|uid| path.to_string_lossy().ends_with(&format!("_{uid}")))
        };
        entries(&dir.join("pods"))
            .into_iter()
            .filter(is_ours)
            .try_for_each(|path| remove(&path))?;
        let mut dangling = entries(&dir.join("containers"))
            .into_iter()
            .filter(|link| !link.exists());
        dangling.try_for_each(|link| remove(&link))?;
    }

    let logs = config
        .log_dir
        .iter()
        .flat_map(|dir| [dir.join("pods"), dir.join("containers")]);
    let kubelets = has_created_kubelet_dir.then(|| kubelet.to_owned());
    for dir in logs.chain(kubelets) {
        // Fails if somebody else has files there.
        let _ = std::fs::remove_dir(dir);
    }
    Ok(())
}

/// Works like [`remove_tree`], but empties a directory that is a mount point, such as a disk for
/// volumes.
///
/// # Errors
/// The failure, with the path.
pub fn remove(path: &Path) -> io::Result<()> {
    let real = path
        .parent()
        .and_then(|parent| parent.canonicalize().ok())
        .zip(path.file_name());
    if let Some((parent, name)) = real
        && mount_points()?.contains(&parent.join(name))
    {
        return entries(path)
            .iter()
            .try_for_each(|entry| remove_tree(entry).map_err(|error| at(entry, &error)));
    }
    remove_tree(path).map_err(|error| at(path, &error))
}

/// Unmounts the volumes of CSI drivers, whose files may belong to another machine.
fn unmount_below<'a>(dirs: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
    let dirs: Vec<PathBuf> = dirs.filter_map(|dir| dir.canonicalize().ok()).collect();
    let is_below = |point: &PathBuf| {
        dirs.iter()
            .any(|dir| point.starts_with(dir) && point != dir)
    };

    for point in mount_points()?.into_iter().rev().filter(is_below) {
        match unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            // Already unmounted through mount propagation.
            Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => {}
            Err(error) => return Err(at(&point, &error.into())),
        }
    }
    Ok(())
}

fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = std::fs::read(MOUNTINFO).map_err(|error| at(MOUNTINFO.as_ref(), &error))?;
    let lines = table.split(|byte| *byte == b'\n');
    let points = lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    Ok(points.map(unescaped).collect())
}

/// The kernel writes spaces and the like as `\040`.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(3));
        path.extend(
            str::from_utf8(digits)
                .ok()
                .and_then(|digits| u8::from_str_radix(digits, 8).ok()),
        );
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        assert_eq!(unescaped(br"/a\040b\134c"), Path::new(r"/a b\c"));
    }
}
