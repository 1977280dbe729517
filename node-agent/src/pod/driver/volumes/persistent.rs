//! Volumes outside the pod's directory: those of claims, and inline ones on shares and disks.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kontiki_rules::local_volumes::{MOVE, Reference};
use kontiki_rules::volumes::has_run;
use kube::ResourceExt as _;
use rustix::fs::FileType;

use super::{CLAIMS, SetUpError, block, fs_group, local};
use crate::io::{spawn_blocking, with_path};
use crate::pod::driver::context::Context;
use crate::volume::claim::{self, ClaimError, Source};
use crate::volume::csi::{Access, CsiVolume, Mounted};
use crate::volume::in_tree::InTreeVolume;
use crate::volume::nfs::{self, Share};
use crate::volume::{disk, kubelet_dir, quota};

/// Whether the pod has a local PersistentVolume, which ties it to this node.
pub(crate) async fn has_local(context: &Context, pod: &Pod) -> Result<bool, ClaimError> {
    for volume in pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten())
    {
        if let Some((name, _)) = claim::claim_of(pod, volume)
            && let Source::Local { .. } = bound(context, pod, volume, &name).await?.source
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A claim with its volume.
pub(super) struct Bound {
    pub claim: PersistentVolumeClaim,
    pub volume: PersistentVolume,
    pub source: Source,
}

/// Reads the claim `name`, which backs the pod's `volume`.
pub(super) async fn bound(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    name: &str,
) -> Result<Bound, ClaimError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let found = context.api.claim(namespace, name).await;
    let found = found.map_err(ClaimError::FetchClaim)?;
    let claim = found.ok_or_else(|| ClaimError::NoClaim(name.to_owned()))?;

    let name = claim::volume_of(pod, volume, &claim)?;
    let found = context.api.volume(name).await;
    let found = found.map_err(|error| ClaimError::FetchVolume(name.to_owned(), error))?;
    let persistent = found.ok_or_else(|| ClaimError::NoVolume(name.to_owned()))?;

    claim::check_use(pod, &volume.name, claim::is_block(&persistent))?;
    let source = claim::source(&claim, &persistent)?;
    Ok(Bound {
        claim,
        volume: persistent,
        source,
    })
}

/// Returns whether a volume is read-only, if it lies outside the pod's directory.
pub(super) fn linked(pod: &Pod, volume: &Volume) -> Option<bool> {
    let inline = volume
        .csi
        .as_ref()
        .map(|csi| csi.read_only)
        .or(volume.nfs.as_ref().map(|nfs| nfs.read_only))
        .or(volume.iscsi.as_ref().map(|iscsi| iscsi.read_only))
        .or(volume.fc.as_ref().map(|fc| fc.read_only))
        .or(volume.flex_volume.as_ref().map(|flex| flex.read_only));
    inline
        .map(|read_only| read_only == Some(true))
        .or_else(|| Some(claim::claim_of(pod, volume)?.1))
}

/// A `local` volume with a file system may name a disk in place of a directory.
async fn with_local_disk(source: Source, volume: &PersistentVolume) -> Result<Source, SetUpError> {
    let Source::Local { path, .. } = &source else {
        return Ok(source);
    };

    let device = path.clone();
    let status = spawn_blocking(move || rustix::fs::stat(&device)).await?;
    let is_disk =
        status.is_ok_and(|it| FileType::from_raw_mode(it.st_mode) == FileType::BlockDevice);
    if !is_disk || claim::is_block(volume) {
        return Ok(source);
    }

    let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
    let fs_type = local.and_then(|local| local.fs_type.clone());
    let disk = InTreeVolume::local(&volume.name_any(), path.clone(), fs_type);
    Ok(Source::InTree(Box::new(disk)))
}

/// Prepares such a volume, and a link by which [`super::locate`] finds it, even without the API.
pub(super) async fn prepare(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    is_read_only: bool,
) -> Result<(), SetUpError> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let mut limit_bytes = None;
    let mut reference = None;
    let (mut source, name, is_block) = match claim::claim_of(pod, volume) {
        Some((name, _)) => {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let refuse = |error| SetUpError::Claim(namespace.to_owned(), name.clone(), error);
            let Bound { volume, source, .. } =
                bound(context, pod, volume, &name).await.map_err(refuse)?;
            if volume.annotations().contains_key(MOVE) {
                return Err(refuse(ClaimError::Moving));
            }

            reference = Reference::of(&volume, true);
            limit_bytes = quota::limit_bytes(&volume);
            let source = with_local_disk(source, &volume).await?;
            (source, volume.name_any(), claim::is_block(&volume))
        }
        None => (inline(pod, volume), volume.name.clone(), false),
    };

    if let Source::Csi(csi) = &mut source {
        csi.source.read_only = Some(is_read_only || csi.source.read_only == Some(true));
    }
    if is_block {
        return block::prepare(context, pod, &volume.name, source).await;
    }

    let is_local = matches!(source, Source::Local { .. });
    let (path, group) = match source {
        Source::HostPath { path, type_ } => {
            let prepare = move || {
                disk::prepare_host_path(&path, &type_)?;
                disk::make_missing_host_path(&path).map(|()| (path, None))
            };
            spawn_blocking(prepare).await??
        }
        Source::Local { path, is_new } => {
            // The pod's own status counts too, because the volume is marked a moment later.
            let request = local::Request {
                pod_uid: uid.to_owned(),
                path,
                reference,
                is_new: is_new && !has_run(pod),
                limit_bytes,
            };
            let files = context.files.clone();
            let make = move || local::prepare(&files, request);
            let group = if is_read_only { None } else { fs_group(pod) };
            (spawn_blocking(make).await??, group)
        }
        Source::Nfs(mut share) => {
            share.is_read_only |= is_read_only;
            // As with a kubelet, `fsGroup` changes nothing on a share.
            let path = nfs::mount(&context.files, uid, &volume.name, &share).await?;
            (path, None)
        }
        Source::InTree(mut volume) => {
            volume.is_read_only |= is_read_only;
            let access = Access::Mount {
                group: fs_group(pod),
            };
            let published = context.csi.publish_in_tree(pod, &volume, access);
            let Mounted { path, group } = Box::pin(published).await?;
            (path, group)
        }
        Source::Csi(csi) => {
            let group = fs_group(pod);
            let access = Access::Mount { group };
            let Mounted { path, group } = context.csi.publish(pod, &csi, access).await?;
            (path, group)
        }
    };

    let security = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.security_context.as_ref());
    let if_needed = security.and_then(|security| security.fs_group_change_policy.as_deref())
        == Some("OnRootMismatch");
    let link = context.files.volume_dir(uid, CLAIMS, &volume.name);
    let files = context.files.clone();
    let uid = uid.to_owned();

    spawn_blocking(move || {
        // Only once: the pod may have chosen stricter modes since.
        if let Some(group) = group
            && !link.is_symlink()
            && let Err(error) = disk::share(&path, group, if_needed)
        {
            // As with a kubelet, the pod starts. It may not need the file that is immutable.
            tracing::warn!(
                pod = uid,
                error = with_path(&path, error).to_string(),
                "cannot apply fsGroup to all files"
            );
        }

        if is_local {
            kubelet_dir::publish(&files, &uid, kubelet_dir::LOCAL, &name, &path);
        }
        disk::link(&link, &path).map_err(|error| with_path(&link, error))
    })
    .await??;
    Ok(())
}

fn inline(pod: &Pod, volume: &Volume) -> Source {
    if let Some(source) = volume.nfs.clone() {
        return Source::Nfs(Share::new(source, &[]));
    }
    if let Some(in_tree) = InTreeVolume::inline(&pod.namespace().unwrap_or_default(), volume) {
        return Source::InTree(Box::new(in_tree));
    }

    let source = volume.csi.clone().unwrap_or_default();
    Source::Csi(Box::new(CsiVolume::inline(pod, &volume.name, source)))
}
