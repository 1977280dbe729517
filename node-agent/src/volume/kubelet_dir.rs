//! Shows a pod's volumes where a kubelet has them: in `pods/UID/volumes/PLUGIN/NAME`.
//!
//! Backup agents mount that directory and read the data there. A symlink would lead nowhere in
//! their containers, so each volume is a bind mount. Mount points are removed only by `rmdir`,
//! which cannot reach the data.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};

use crate::io::directory::{component, is_mounted};
use crate::io::files::Files;

pub(crate) const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
/// The entries of this directory have the names of the PersistentVolumes.
pub(crate) const LOCAL: &str = "kubernetes.io~local-volume";

/// The pod does not depend on it, so a failure is only a warning.
pub(crate) fn publish(files: &Files, pod_uid: &str, plugin: &str, name: &str, source: &Path) {
    let Some(volumes) = files.kubelet_volumes(pod_uid) else {
        return;
    };

    let published =
        component(name.as_ref()).and_then(|name| bind(source, &volumes.join(plugin).join(name)));
    if let Err(error) = published {
        tracing::warn!(%error, pod_uid, volume = name, "cannot show the volume in the kubelet's directory");
    }
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    if is_mounted(target) {
        return Ok(());
    }

    // The volume may have set-user-id programs, which local users must not reach.
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target)?;
    mount_bind(source, target)?;
    // As a peer of the source, it would get a copy of every mount that is made in the volume.
    Ok(mount_change(target, MountPropagationFlags::PRIVATE)?)
}

/// Undoes [`publish`] for all volumes of the pod.
pub(crate) fn withdraw(files: &Files, pod_uid: &str) -> io::Result<()> {
    let Some(volumes) = files.kubelet_volumes(pod_uid) else {
        return Ok(());
    };

    for directory in [EMPTY_DIR, LOCAL].map(|plugin| volumes.join(plugin)) {
        let Ok(entries) = std::fs::read_dir(&directory) else {
            continue;
        };
        for entry in entries {
            remove_mount_point(&entry?.path())?;
        }

        // Up to the pod's directory, unless something else is still there.
        let _ = directory
            .ancestors()
            .take(3)
            .try_for_each(std::fs::remove_dir);
    }
    Ok(())
}

fn remove_mount_point(target: &Path) -> io::Result<()> {
    match unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // After a reboot, it is no mount point.
        Ok(()) | Err(Errno::INVAL) => {}
        Err(error) => return Err(error.into()),
    }

    // Files that somebody has put there are not ours to delete, and must not hold up the pod.
    let _ = std::fs::remove_dir(target);
    Ok(())
}
