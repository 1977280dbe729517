//! Raw block volumes. A container gets a device node of its own, which its cgroup lets it open.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod, VolumeDevice};

use super::persistent::linked;
use super::{SetUpError, volumes_of};
use crate::io::files::Files;
use crate::io::{spawn_blocking, with_path};
use crate::pod::driver::context::Context;
use crate::runtime::plan::Device;
use crate::spec::container_path;
use crate::volume::claim::Source;
use crate::volume::csi::Access;
use crate::volume::disk;

/// The directory of links to devices. Those to directories are elsewhere, so that a container gets
/// neither as the other.
const DEVICES: &str = "kontiki~device";

/// Prepares the pod's volume `name`, and a link by which [`devices`] finds it.
pub(super) async fn prepare(
    context: &Context,
    pod: &Pod,
    name: &str,
    source: Source,
) -> Result<(), SetUpError> {
    let path = match source {
        Source::Local { path, .. } => path,
        Source::Csi(csi) => context.csi.publish(pod, &csi, Access::Block).await?.path,
        Source::InTree(volume) => {
            let published = context.csi.publish_in_tree(pod, &volume, Access::Block);
            Box::pin(published).await?.path
        }
        Source::HostPath { .. } | Source::Nfs(_) => {
            unreachable!("invariant: directories are refused as block volumes")
        }
    };

    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let link = context.files.volume_dir(uid, DEVICES, name);
    spawn_blocking(move || {
        check(&path).map_err(|error| with_path(&path, error))?;
        disk::link(&link, &path).map_err(|error| with_path(&link, error))
    })
    .await??;
    Ok(())
}

/// The container's `volumeDevices`. Their numbers are looked up at each start.
pub(crate) async fn devices(
    files: &Files,
    pod: &Pod,
    container: &Container,
) -> Result<Vec<Device>, SetUpError> {
    let mut all = Vec::new();
    for VolumeDevice { name, device_path } in container.volume_devices.iter().flatten() {
        let volume = volumes_of(pod).iter().find(|volume| volume.name == *name);
        let is_read_only = volume.and_then(|volume| linked(pod, volume)) != Some(false);

        let link = files.volume_dir(
            pod.metadata.uid.as_deref().unwrap_or_default(),
            DEVICES,
            name,
        );
        let destination = container_path(device_path);
        let find = move || check(&link).and_then(|()| Device::all_at(&link, destination));
        let found = spawn_blocking(find)
            .await?
            .map_err(|error| SetUpError::NoDevice(name.clone(), error))?;

        let permissions = if is_read_only { "r" } else { "rw" };
        all.extend(
            found
                .into_iter()
                .map(|device| device.permitting(permissions)),
        );
    }
    Ok(all)
}

fn check(path: &Path) -> io::Result<()> {
    if std::fs::metadata(path)?.file_type().is_block_device() {
        return Ok(());
    }
    Err(io::Error::other("not a block device"))
}
