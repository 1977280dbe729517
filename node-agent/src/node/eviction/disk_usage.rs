//! Measures directories that pods fill.

use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, Volume};
use rustix::fs::{FileType, Stat};

use crate::eviction::{ContainerUse, DiskUse, PodUse};
use crate::io::directory::Directory;
use crate::io::files::Files;
use crate::io::walk::{Walked, walk};
use crate::pod::driver::volumes::locate;
use crate::spec::spec_of;
use crate::volume::plan::VolumeLocation;

/// The size of blocks in `st_blocks`, whatever the file system uses.
const BLOCK_BYTES: u64 = 512;

/// Adds what a pod and its running containers have on disk.
pub(crate) fn add(files: &Files, pod: &Pod, used: PodUse) -> PodUse {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let found = |parent: &Path, beneath: &Path| {
        measure(parent, beneath).unwrap_or_else(|error| {
            tracing::debug!(path = %parent.join(beneath).display(), %error, "cannot measure a directory");
            DiskUse::default()
        })
    };

    let log_dir = files.log_dir(pod);
    let logs = log_dir.parent().unwrap_or(Path::new("/"));
    let own_logs = log_dir.file_name().unwrap_or_default();
    let mut sum = found(logs, own_logs.as_ref());
    let containers = used.containers.into_iter().map(|container| {
        let changed = found(
            &files.scratch_dir(),
            &Path::new(&container.id).join("upper"),
        );
        // The sum already has the logs of all containers.
        sum = sum.plus(changed);
        let disk = Some(changed.plus(found(logs, &Path::new(own_logs).join(&container.name))));
        ContainerUse { disk, ..container }
    });
    let containers = containers.collect();

    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    let on_disk = volumes.filter(|volume| {
        volume
            .empty_dir
            .as_ref()
            .is_some_and(|source| source.medium.as_deref() != Some("Memory"))
    });
    let volumes = on_disk.map(|volume| {
        let path = files.volume_dir(uid, "kubernetes.io~empty-dir", &volume.name);
        let disk = path
            .parent()
            .map(|parent| found(parent, volume.name.as_ref()))
            .unwrap_or_default();
        sum = sum.plus(disk);
        (volume.name.clone(), disk)
    });
    let volumes = volumes.collect();

    PodUse {
        disk: Some(sum),
        containers,
        volumes,
        local_volumes: writable_local_volumes(files, pod),
        ..used
    }
}

fn writable_local_volumes(files: &Files, pod: &Pod) -> Vec<String> {
    let own = files.persistent_dir();
    let directory = |volume: &Volume| match locate(files, pod, &volume.name)? {
        VolumeLocation::Path(path) if path.parent() == Some(&own) => {
            Some(path.file_name()?.to_str()?.to_owned())
        }
        _ => None,
    };
    let volumes = spec_of(pod).volumes.iter().flatten();
    volumes.filter_map(directory).collect()
}

/// What is in a directory beneath a trusted one. Nothing if it does not exist.
pub(crate) fn measure(parent: &Path, beneath: &Path) -> io::Result<DiskUse> {
    measure_visiting(parent, beneath, |_| {})
}

/// Works like [`measure`], and shows `visit` each entry.
pub(crate) fn measure_visiting(
    parent: &Path,
    beneath: &Path,
    mut visit: impl FnMut(&Stat),
) -> io::Result<DiskUse> {
    let top = match Directory::open(parent).and_then(|parent| parent.enter(beneath)) {
        Ok(top) => top,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(DiskUse::default()),
        Err(error) => return Err(error),
    };

    let mut sum = DiskUse::default();
    let walked = walk(top, |status| {
        visit(status);

        // Each link to a file counts its share, so that no inodes have to be remembered.
        #[allow(
            clippy::useless_conversion,
            reason = "the type depends on the architecture"
        )]
        let links = match FileType::from_raw_mode(status.st_mode) {
            FileType::Directory => 1,
            _ => u64::from(status.st_nlink).max(1),
        };
        let bytes = u64::try_from(status.st_blocks)
            .unwrap_or(0)
            .saturating_mul(BLOCK_BYTES)
            / links;
        sum = sum.plus(DiskUse { bytes, inodes: 1 });
    })?;

    Ok(match walked {
        Walked::All => sum,
        // Counts as infinitely large, or a pod could hide files by nesting them.
        Walked::TooDeep => DiskUse {
            bytes: u64::MAX,
            inodes: u64::MAX,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEASURED_DEPTH_MAX;

    #[test]
    fn files_are_measured_once_and_symlinks_are_not_followed() {
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("large"), vec![1; 1 << 20]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        std::fs::create_dir_all(&inner).unwrap();
        std::fs::write(inner.join("file"), vec![1; 64 << 10]).unwrap();
        for name in ["second", "third", "fourth"] {
            std::fs::hard_link(inner.join("file"), dir.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink(outside.path(), dir.path().join("link")).unwrap();
        let error = measure(dir.path(), "link".as_ref()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ELOOP));

        // Sparse: only blocks that were written count.
        std::fs::File::create(dir.path().join("sparse"))
            .unwrap()
            .set_len(1 << 40)
            .unwrap();
        let found = measure(dir.path(), "".as_ref()).unwrap();
        assert_eq!(found.inodes, 8);
        assert!((64 << 10..128 << 10).contains(&found.bytes), "{found:?}");
        assert_eq!(
            measure(dir.path(), "missing".as_ref()).unwrap(),
            DiskUse::default()
        );
    }

    #[test]
    fn a_tree_that_is_too_deep_counts_as_infinitely_large() {
        let dir = tempfile::tempdir().unwrap();
        let deep = |depth| dir.path().join(vec!["d"; depth].join("/"));
        std::fs::create_dir_all(deep(MEASURED_DEPTH_MAX - 1)).unwrap();
        assert_eq!(
            measure(dir.path(), "".as_ref()).unwrap().inodes,
            MEASURED_DEPTH_MAX as u64 - 1
        );
        std::fs::create_dir_all(deep(MEASURED_DEPTH_MAX)).unwrap();
        assert_eq!(measure(dir.path(), "".as_ref()).unwrap().bytes, u64::MAX);
    }
}
