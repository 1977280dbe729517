//! Whether `readOnly` also covers what is mounted below a volume.
//!
//! Under a kubelet it does only on request, so a read-only `hostPath` of `/` leaves other disks
//! writable. Here that holds only for privileged containers, which could remount them anyway.
//! Loaders of AppArmor profiles rely on it: they write to securityfs below a read-only `/sys`.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};

use crate::spec::container_path;

/// `None` for a mount without `readOnly`.
pub(crate) fn is_recursive(
    pod: &PodSpec,
    container: &Container,
    mount: &VolumeMount,
) -> Option<bool> {
    let security = container.security_context.as_ref();
    let is_privileged = security.is_some_and(|security| security.privileged == Some(true));
    let is_confined = !is_privileged || pod.host_users == Some(false);
    let is_requested = matches!(
        mount.recursive_read_only.as_deref(),
        Some("Enabled" | "IfPossible")
    );

    (mount.read_only == Some(true)).then_some(is_confined || is_requested)
}

/// The destinations of the container's mounts that are read-only only at the top.
pub(crate) fn writable_submounts(pod: &PodSpec, container: &Container) -> Vec<PathBuf> {
    let mounts = container.volume_mounts.iter().flatten();
    mounts
        .filter(|mount| is_recursive(pod, container, mount) == Some(false))
        .map(|mount| container_path(&mount.mount_path))
        .collect()
}
