//! Keeps a local volume to its size with a project quota, where the file system has them.
//!
//! The volume's directory records its project in a trusted extended attribute. The directory's own
//! project ID would not do: a pod can change it, and the agent would then set another's limit.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_rules::annotations::ENFORCE_SIZE;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

use super::expansion::size_bytes;
use crate::io::directory::{Directory, component};
use crate::runtime::project;

const RECORD: &str = "trusted.kontiki.project";
/// Far above those that administrators and the kubelet choose.
const PROJECTS: Range<u32> = 1 << 30..1 << 31;
/// ext4 refuses limits near the largest quantity.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// Pods that share a new volume must not give it a project each.
static APPLYING: Mutex<()> = Mutex::new(());

/// The hard limit that a volume asks for.
pub(crate) fn limit_bytes(volume: &PersistentVolume) -> Option<u64> {
    (volume.annotations().get(ENFORCE_SIZE)? == "true").then(|| size_bytes(volume))
}

/// Sets or lifts the limit of a volume. Returns the bytes in use, if a quota counts them.
pub fn apply(path: &Path, limit_bytes: Option<u64>) -> io::Result<Option<u64>> {
    let volume = Directory::open(path)?;
    let fd = volume.as_fd();
    if !has_quotas(&volume) {
        return Ok(None);
    }

    let _applying = APPLYING.lock();
    let id = match recorded(&volume) {
        Some(id) => id,
        None if limit_bytes.is_some() && is_untouched(&volume)? => record_new(&volume)?,
        None => return Ok(None),
    };

    let quota = project::quota(fd, id)?;
    let limit_blocks = limit_bytes
        .unwrap_or(0)
        .min(LIMIT_BYTES_MAX)
        .div_ceil(project::BLOCK_BYTES);
    if project::attributes(fd)?.project != id {
        // A copy may have brought the record along, with files that the project does not count.
        if !is_untouched(&volume)? {
            return Ok(None);
        }
        project::assign(fd, id)?;
    }
    if quota.limit_blocks != limit_blocks {
        project::set_limit(fd, id, limit_blocks)?;
    }
    Ok(Some(quota.used_bytes))
}

/// Frees the project of the volume `name` in `parent`, if any. Call it before the directory goes.
pub fn release(parent: &Path, name: &str) -> io::Result<()> {
    let name = component(name.as_ref())?;
    if let Ok(volume) = Directory::open(parent).and_then(|parent| parent.enter(name))
        && let Some(id) = recorded(&volume)
        && has_quotas(&volume)
    {
        project::set_limit(volume.as_fd(), id, 0)?;
    }
    Ok(())
}

/// This is also false for an agent without root.
fn has_quotas(volume: &Directory) -> bool {
    project::quota(volume.as_fd(), 0).is_ok()
}

/// Files that are already there would not count, and an administrator's project has to stay.
fn is_untouched(volume: &Directory) -> io::Result<bool> {
    let mut entries = rustix::fs::Dir::read_from(volume)?;
    // After `.` and `..`.
    Ok(entries.nth(2).is_none() && project::attributes(volume.as_fd())?.project == 0)
}

fn recorded(volume: &Directory) -> Option<u32> {
    let mut bytes = [0; 4];
    fgetxattr(volume, RECORD, &mut bytes).ok()?;
    Some(u32::from_be_bytes(bytes)).filter(|id| PROJECTS.contains(id))
}

/// Random, because several agents may share a file system.
fn record_new(volume: &Directory) -> io::Result<u32> {
    let id = rand::random_range(PROJECTS);
    if project::quota(volume.as_fd(), id)?.used_inodes > 0 {
        // The caller's retry draws another.
        return Err(io::Error::other(format!("project {id} is in use")));
    }

    fsetxattr(volume, RECORD, &id.to_be_bytes(), XattrFlags::empty())?;
    Ok(id)
}
