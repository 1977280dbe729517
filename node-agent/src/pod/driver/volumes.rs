//! Prepares a pod's volumes, and refreshes them while it runs.

#![allow(clippy::disallowed_methods)]

pub(crate) mod block;
mod error;
mod expansion;
mod image;
mod local;
pub(crate) mod metrics;
mod persistent;
mod pod_certificate;
mod projected;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use parking_lot::Mutex;
use tokio::task::JoinError;

use self::error::SetUpError;
pub(crate) use self::local::{is_mounted, note_running, pods_linking};
pub(crate) use self::persistent::has_local;
use self::persistent::linked;
use crate::client::api_backoff::retry;
use crate::client::outage::warn_unless_outage;
use crate::io::files::Files;
use crate::io::{blocking, spawn_blocking, with_path};
use crate::limits::VOLUMES_AT_ONCE;
use crate::pod::driver::context::Context;
use crate::spec::{huge_pages, spec_of};
use crate::volume::plan::VolumeLocation;
use crate::volume::{disk, kubelet_dir, nfs, plan};

/// The directory of links to persistent, NFS and CSI volumes.
const CLAIMS: &str = "kontiki~claim";
/// The directory of files that list the layers of image volumes.
const IMAGES: &str = "kontiki~image";

/// The locations of volumes, by name.
pub(crate) type Locations = BTreeMap<String, VolumeLocation>;

/// The states of a pod's volumes, in the order of its spec, which never changes.
pub(crate) type States = Arc<[Mutex<State>]>;

#[derive(Debug, Default)]
pub(crate) struct State {
    is_ready: bool,
    /// The issued tokens, by their paths.
    tokens: BTreeMap<String, projected::Token>,
    /// The credentials, by the index of their source.
    credentials: BTreeMap<usize, pod_certificate::Credential>,
    /// The size of a claim's volume, as far as this node has expanded it.
    size_bytes: Option<i64>,
}

/// A volume that is not ready. The text is a kubelet's, which users search for.
#[derive(Debug, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume \"{volume}\" : {cause}")]
struct MountError {
    volume: String,
    cause: SetUpError,
}

pub(crate) fn states(pod: &Pod) -> States {
    volumes_of(pod).iter().map(|_| Mutex::default()).collect()
}

/// Prepares the volumes that are not ready yet, several at a time. The error is the message of the
/// `FailedMount` Event.
pub(crate) async fn prepare(
    context: Arc<Context>,
    pod: Arc<Pod>,
    states: States,
) -> Result<(), String> {
    for (volumes, states) in volumes_of(&pod)
        .chunks(VOLUMES_AT_ONCE)
        .zip(states.chunks(VOLUMES_AT_ONCE))
    {
        let each = volumes
            .iter()
            .zip(states)
            .map(|(volume, state)| make_ready(&context, &pod, volume, state));
        let failures: Vec<_> = join_all(each)
            .await
            .into_iter()
            .filter_map(|result| Some(result.err()?.to_string()))
            .collect();
        if !failures.is_empty() {
            return Err(failures.join("; "));
        }
    }
    Ok(())
}

async fn make_ready(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    volume: &Volume,
    state: &Mutex<State>,
) -> Result<(), MountError> {
    // Tokens and objects age while the pod waits for another volume.
    if state.lock().is_ready && !plan::is_refreshed(volume) {
        return Ok(());
    }

    let started = std::time::Instant::now();
    let prepared = prepare_volume(context, pod, volume, state).await;
    let status = if prepared.is_ok() {
        "success"
    } else {
        "fail-unknown"
    };
    let labels = ["false", "volume_mount", status, metrics::plugin(volume)];
    crate::metrics::STORAGE.observe(labels, started.elapsed().as_secs_f64());
    prepared.map_err(|cause| MountError {
        volume: volume.name.clone(),
        cause,
    })?;

    expansion::follow(context, pod, volume, state).await;
    state.lock().is_ready = true;
    Ok(())
}

fn volumes_of(pod: &Pod) -> &[Volume] {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.volumes.as_deref())
        .unwrap_or_default()
}

/// Whether [`refresh`] may have something to do.
pub(crate) fn needs_refresh(context: &Context, pod: &Pod) -> bool {
    volumes_of(pod).iter().any(plan::is_refreshed)
        || !context.csi.republished(pod).is_empty()
        || context.csi.may_expand(pod)
}

/// Updates the volumes whose API objects have changed.
pub(crate) async fn refresh(context: Arc<Context>, pod: Arc<Pod>, states: States) {
    let republished = context.csi.republished(&pod);

    let volumes = volumes_of(&pod).iter().zip(&*states);
    for (volume, state) in volumes.clone() {
        let is_due = plan::is_refreshed(volume)
            || is_at_any(&context.files, &pod, &volume.name, &republished).await;
        if is_due && let Err(error) = prepare_volume(&context, &pod, volume, state).await {
            warn_unless_outage!(
                pod = pod.metadata.name,
                volume = volume.name,
                error = error.to_string(),
                "cannot refresh the volume"
            );
        }
    }

    for (volume, state) in volumes {
        expansion::follow(&context, &pod, volume, state).await;
    }
}

/// Whether the pod's volume `name` is at one of these paths.
async fn is_at_any(files: &Files, pod: &Arc<Pod>, name: &str, paths: &[PathBuf]) -> bool {
    if paths.is_empty() {
        return false;
    }
    match look_up(files, pod, name).await {
        Ok(Some(VolumeLocation::Path(path) | VolumeLocation::ReadOnly(path))) => {
            paths.contains(&path)
        }
        _ => false,
    }
}

/// Creates the directories of the container's `hostPath` volumes that have no type and do not
/// exist. Not with the other volumes, because an init container may still put a file or a socket
/// there.
pub(crate) async fn make_missing_host_paths(
    pod: &Pod,
    container: &Container,
) -> Result<(), SetUpError> {
    let is_mounted = |volume: &&Volume| {
        container
            .volume_mounts
            .iter()
            .flatten()
            .any(|mount| mount.name == volume.name)
    };
    let sources = volumes_of(pod)
        .iter()
        .filter(is_mounted)
        .filter_map(|volume| volume.host_path.as_ref());

    for source in sources.filter(|source| source.type_.as_deref().is_none_or(str::is_empty)) {
        let path = PathBuf::from(&source.path);
        spawn_blocking(move || disk::make_missing_host_path(&path)).await??;
    }
    Ok(())
}

/// Fails if one of the volumes is an NFS share whose server is away.
pub(crate) async fn probe_shares(files: &Files, volumes: &Locations) -> Result<(), String> {
    for (name, location) in volumes {
        if let VolumeLocation::Path(path) | VolumeLocation::ReadOnly(path) = location
            && path.starts_with(files.shares_dir())
        {
            Box::pin(nfs::probe(path))
                .await
                .map_err(|error| format!("NFS volume \"{name}\": {error}"))?;
        }
    }
    Ok(())
}

/// Waits until the pod's volumes are unmounted.
pub(crate) async fn unmount(context: &Context, uid: &str) {
    retry("unmount a volume in the kubelet's directory", || {
        let files = context.files.clone();
        let uid = uid.to_owned();
        blocking(move || kubelet_dir::withdraw(&files, &uid).map_err(|error| error.to_string()))
    })
    .await;
    retry("unmount an NFS share", || {
        Box::pin(nfs::unmount(&context.files, uid))
    })
    .await;
    retry("unmount a volume", || Box::pin(context.csi.unmount(uid))).await;
}

/// Locates the volumes that the container mounts. A volume that is not on the node is left out.
pub(crate) async fn look_up_mounted(
    files: &Files,
    pod: &Arc<Pod>,
    container: &Container,
) -> Result<Locations, JoinError> {
    let mounts = container.volume_mounts.iter().flatten();
    let names: BTreeSet<_> = mounts.map(|mount| &mount.name).collect();

    let mut locations = Locations::new();
    for name in names {
        if let Some(location) = look_up(files, pod, name).await? {
            locations.insert(name.clone(), location);
        }
    }
    Ok(locations)
}

/// Runs [`locate`] on the blocking pool.
pub(crate) async fn look_up(
    files: &Files,
    pod: &Arc<Pod>,
    name: &str,
) -> Result<Option<VolumeLocation>, JoinError> {
    let files = files.clone();
    let pod = Arc::clone(pod);
    let name = name.to_owned();
    spawn_blocking(move || locate(&files, &pod, &name)).await
}

/// Locates a volume of the pod on the node. Blocks, because it reads the pod's directory.
pub(crate) fn locate(files: &Files, pod: &Pod, name: &str) -> Option<VolumeLocation> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let volume = pod
        .spec
        .as_ref()?
        .volumes
        .as_ref()?
        .iter()
        .find(|volume| volume.name == name)?;

    if let Some(source) = &volume.empty_dir {
        let path = files.volume_dir(uid, kubelet_dir::EMPTY_DIR, name);
        // Earlier releases put volumes of huge pages on the disk, where their pods keep them.
        let is_huge = huge_pages::medium(volume).is_some() && !path.exists();
        return Some(if is_huge || source.medium.as_deref() == Some("Memory") {
            VolumeLocation::Memory(name.to_owned())
        } else {
            VolumeLocation::Path(path)
        });
    }
    if let Some(source) = &volume.host_path {
        return Some(VolumeLocation::Path(source.path.clone().into()));
    }
    if let Some(is_read_only) = linked(pod, volume) {
        let path = std::fs::read_link(files.volume_dir(uid, CLAIMS, name)).ok()?;
        return Some(if is_read_only {
            VolumeLocation::ReadOnly(path)
        } else {
            VolumeLocation::Path(path)
        });
    }
    if volume.image.is_some() {
        let layers = std::fs::read(files.volume_dir(uid, IMAGES, name)).ok()?;
        return serde_json::from_slice(&layers)
            .ok()
            .map(VolumeLocation::Image);
    }

    // Secrets must not reach a disk, and a projection may contain one.
    let is_secret = volume.secret.is_some() || volume.projected.is_some();
    if is_secret {
        return Some(VolumeLocation::ReadOnly(files.memory_volume_dir(uid, name)));
    }
    let plugin = if volume.config_map.is_some() {
        "kubernetes.io~configmap"
    } else {
        "kubernetes.io~downward-api"
    };
    plan::is_refreshed(volume)
        .then(|| VolumeLocation::ReadOnly(files.volume_dir(uid, plugin, name)))
}

async fn prepare_volume(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    volume: &Volume,
    state: &Mutex<State>,
) -> Result<(), SetUpError> {
    // Boxed, so that the common volumes do not pay for these large futures.
    if let Some(is_read_only) = linked(pod, volume) {
        return Box::pin(persistent::prepare(context, pod, volume, is_read_only)).await;
    }
    if let Some(source) = &volume.image {
        return Box::pin(image::prepare(context, pod, &volume.name, source)).await;
    }

    let group = fs_group(pod);
    let location = look_up(&context.files, pod, &volume.name)
        .await?
        .ok_or_else(|| plan::VolumeError::Unsupported(volume.name.clone()))?;
    // A tmpfs or hugetlbfs is mounted with the sandbox.
    let (VolumeLocation::Path(path) | VolumeLocation::ReadOnly(path)) = location else {
        if let Some(medium) = huge_pages::medium(volume) {
            huge_pages::page_size(spec_of(pod), medium)?;
        }
        return Ok(());
    };

    if volume.empty_dir.is_some() {
        let files = context.files.clone();
        let pod = pod.clone();
        let name = volume.name.clone();
        return spawn_blocking(move || {
            disk::make_empty_dir(&path, group).map_err(|error| with_path(&path, error))?;

            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            kubelet_dir::publish(&files, uid, kubelet_dir::EMPTY_DIR, &name, &path);
            Ok(())
        })
        .await?;
    }
    if let Some(source) = &volume.host_path {
        let type_ = source.type_.clone().unwrap_or_default();
        return spawn_blocking(move || Ok(disk::prepare_host_path(&path, &type_)?)).await?;
    }
    projected::prepare(context, pod, volume, path, state).await
}

pub(crate) fn fs_group(pod: &Pod) -> Option<u32> {
    let group = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.security_context.as_ref()?.fs_group);
    group.and_then(|group| u32::try_from(group).ok())
}
