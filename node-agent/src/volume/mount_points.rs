//! Where a container's mounts are, and which of them lie inside a volume.
//!
//! The runtime creates a missing mount point, also in a volume of API objects. Deleting it there
//! would unmount what is on it in every container. So each update of such a volume derives the
//! mount points from the pod's spec, which also works after a restart of the agent.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PodSpec, VolumeMount};

use crate::spec::{container_path, containers_of};

/// The files that the agent mounts in every container.
pub(crate) const HOSTS: &str = "/etc/hosts";
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";
pub(crate) const HOSTNAME: &str = "/etc/hostname";

pub(crate) fn termination_log(message_path: Option<&str>) -> PathBuf {
    container_path(
        message_path
            .filter(|path| !path.is_empty())
            .unwrap_or("/dev/termination-log"),
    )
}

/// The paths in a volume on which any container of the pod mounts something else.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MountPoints {
    /// Below a mount of the whole volume.
    pub in_volume: BTreeSet<PathBuf>,
    /// Below a mount of a `subPath`, which shows a directory of one version.
    pub in_version: BTreeSet<PathBuf>,
}

impl MountPoints {
    pub(crate) fn of(spec: &PodSpec, volume: &str) -> Self {
        let mut points = Self::default();
        for (_, container) in containers_of(spec) {
            points.add(
                volume,
                container.volume_mounts.as_deref(),
                container.termination_message_path.as_deref(),
            );
        }
        for container in spec.ephemeral_containers.iter().flatten() {
            points.add(
                volume,
                container.volume_mounts.as_deref(),
                container.termination_message_path.as_deref(),
            );
        }
        points
    }

    fn add(&mut self, volume: &str, mounts: Option<&[VolumeMount]>, message_path: Option<&str>) {
        let mounts = mounts.unwrap_or_default();
        let all = mounts.iter().map(|mount| mount.mount_path.as_str()).chain([
            HOSTS,
            RESOLV_CONF,
            HOSTNAME,
        ]);
        let all: BTreeSet<_> = all
            .map(container_path)
            .chain([termination_log(message_path)])
            .collect();

        for outer in mounts.iter().filter(|mount| mount.name == volume) {
            let root = container_path(&outer.mount_path);
            // A path sorts right before those below it.
            let inner = all
                .range::<PathBuf, _>(&root..)
                .skip(1)
                .map_while(|path| path.strip_prefix(&root).ok());

            let sub_path = container_path(outer.sub_path.as_deref().unwrap_or_default());
            let sub_path: PathBuf = sub_path.iter().skip(1).collect();
            let set = if sub_path.as_os_str().is_empty() {
                &mut self.in_volume
            } else {
                &mut self.in_version
            };
            set.extend(inner.map(|path| sub_path.join(path)));
        }
    }
}

/// Whether `path` is one of `points` or a directory above one.
pub(crate) fn leads_to(points: &BTreeSet<PathBuf>, path: &Path) -> bool {
    points
        .range(path.to_owned()..)
        .next()
        .is_some_and(|point| point.starts_with(path))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_count_from_the_root() {
        for text in [
            "srv/cache",
            "./srv//cache/",
            "/srv/x/../cache",
            "../../srv/cache/.",
        ] {
            assert_eq!(container_path(text).as_os_str(), "/srv/cache", "{text}");
        }
    }

    #[test]
    fn mount_points_come_from_all_containers() {
        let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
        let part = json!({"name": "v", "mountPath": "/part", "subPath": "d"});
        let spec = json!({
            "initContainers": [{"name": "i", "volumeMounts": [mount("v", "etc/")]}],
            "containers": [{"name": "c", "terminationMessagePath": "/app/end", "volumeMounts": [
                mount("v", "/app"), mount("w", "app/tls/keys"), mount("w", "/app-2"), part, mount("w", "/part/x")]}],
            "ephemeralContainers": [{"name": "e", "volumeMounts": [mount("v", "/e"), mount("v", "/e/again")]}],
        });
        let points = MountPoints::of(&serde_json::from_value(spec).unwrap(), "v");
        let in_volume = [
            "again",
            "end",
            "hostname",
            "hosts",
            "resolv.conf",
            "tls/keys",
        ]
        .map(PathBuf::from)
        .into();

        assert_eq!(
            points,
            MountPoints {
                in_volume,
                in_version: ["d/x".into()].into()
            }
        );
    }
}
