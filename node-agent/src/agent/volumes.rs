//! Prepares a pod's volumes, and refreshes them while it runs.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod, Volume};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;

use super::api_backoff::retry;
use super::blocking;
use super::context::Context;
use super::image_pull::ensure_image;
use crate::csi::{CsiVolume, Mounted};
use crate::io::files::{Files, write_text};
use crate::io::volumes;
use crate::limits::{TOKEN_AGE_MAX_S, TOKEN_LIFETIME_S};
use crate::pod::claim::{self, Source};
use crate::pod::volume::{self, Place};

/// The directory of links to persistent and CSI volumes.
const CLAIMS: &str = "kontiki~claim";
/// The directory of files that list the layers of image volumes.
const IMAGES: &str = "kontiki~image";

/// Issued tokens with their renewal time, by volume and path.
pub type Tokens = Arc<Mutex<BTreeMap<(String, String), (String, Timestamp)>>>;

/// Prepares all volumes of the pod. The error is the message of the `FailedMount` Event.
pub async fn prepare(context: Arc<Context>, pod: Arc<Pod>, tokens: Tokens) -> Result<(), String> {
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let message = |error: String| format!("MountVolume.SetUp failed for volume \"{}\" : {error}", volume.name);
        prepare_volume(&context, &pod, volume, &tokens).await.map_err(message)?;
    }
    Ok(())
}

/// Updates the volumes whose API objects have changed.
pub async fn refresh(context: Arc<Context>, pod: Arc<Pod>, tokens: Tokens) {
    let republished = context.csi.republished(&pod);
    let is_republished = |volume: &Volume| {
        let place = place(&context.files, &pod, &volume.name);
        matches!(place, Some(Place::Path(path) | Place::ReadOnly(path)) if republished.contains(&path))
    };
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    for volume in volumes.filter(|volume| volume::is_refreshed(volume) || is_republished(volume)) {
        if let Err(error) = prepare_volume(&context, &pod, volume, &tokens).await {
            tracing::warn!(pod = pod.metadata.name, volume = volume.name, error, "cannot refresh the volume");
        }
    }
}

/// Waits until the drivers have unmounted the pod's CSI volumes.
pub async fn unmount(context: &Context, uid: &str) {
    retry("unmount a CSI volume", || Box::pin(context.csi.unmount(uid))).await;
}

/// Locates a volume of the pod on the node.
pub fn place(files: &Files, pod: &Pod, name: &str) -> Option<Place> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let volume = pod.spec.as_ref()?.volumes.as_ref()?.iter().find(|volume| volume.name == name)?;
    if let Some(source) = &volume.empty_dir {
        return Some(match source.medium.as_deref() {
            Some("Memory") => Place::Memory(name.to_owned()),
            _ => Place::Path(files.volume_dir(uid, "kubernetes.io~empty-dir", name)),
        });
    }
    if let Some(source) = &volume.host_path {
        return Some(Place::Path(source.path.clone().into()));
    }
    if let Some(is_read_only) = linked(pod, volume) {
        let path = std::fs::read_link(files.volume_dir(uid, CLAIMS, name)).ok()?;
        return Some(if is_read_only { Place::ReadOnly(path) } else { Place::Path(path) });
    }
    if volume.image.is_some() {
        let layers = std::fs::read(files.volume_dir(uid, IMAGES, name)).ok()?;
        return serde_json::from_slice(&layers).ok().map(Place::Image);
    }
    let is_secret = volume.secret.is_some() || volume.projected.is_some();
    if is_secret {
        return Some(Place::ReadOnly(files.memory_volume_dir(uid, name)));
    }
    let plugin = if volume.config_map.is_some() { "kubernetes.io~configmap" } else { "kubernetes.io~downward-api" };
    volume::is_refreshed(volume).then(|| Place::ReadOnly(files.volume_dir(uid, plugin, name)))
}

async fn prepare_volume(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    volume: &Volume,
    tokens: &Tokens,
) -> Result<(), String> {
    // Boxed, so that the common volumes do not pay for these large futures.
    if let Some(is_read_only) = linked(pod, volume) {
        return Box::pin(prepare_linked(context, pod, volume, is_read_only)).await;
    }
    if let Some(source) = &volume.image {
        return Box::pin(prepare_image(context, pod, &volume.name, source)).await;
    }
    let group = fs_group(pod);
    let place = place(&context.files, pod, &volume.name)
        .ok_or_else(|| volume::VolumeError::Unsupported(volume.name.clone()).to_string())?;
    let (Place::Path(path) | Place::ReadOnly(path)) = place else { return Ok(()) };
    if volume.empty_dir.is_some() {
        return blocking(move || volumes::make_empty_dir(&path, group).map_err(|error| with_path(&path, &error))).await;
    }
    if let Some(source) = &volume.host_path {
        let type_ = source.type_.clone().unwrap_or_default();
        return blocking(move || volumes::prepare_host_path(&path, &type_).map_err(|error| error.to_string())).await;
    }
    let references = volume::references(volume);
    let (objects, tokens) =
        tokio::try_join!(context.fetch(pod, &references), current_tokens(context, pod, volume, tokens))?;
    let facts = context.facts(&[]);
    let inputs = volume::Inputs { pod, facts: &facts, objects: &objects, tokens: &tokens };
    let contents = volume::contents(volume, &inputs).map_err(|error| error.to_string())?;
    let contents = contents.ok_or_else(|| volume::VolumeError::Unsupported(volume.name.clone()).to_string())?;
    blocking(move || {
        volumes::write_atomically(&path, &contents, group).map(drop).map_err(|error| with_path(&path, &error))
    })
    .await
}

/// Resolves the image once per pod, so that all its containers see the same files even if the tag moves.
async fn prepare_image(
    context: &Arc<Context>,
    pod: &Pod,
    name: &str,
    source: &ImageVolumeSource,
) -> Result<(), String> {
    if place(&context.files, pod, name).is_some() {
        return Ok(());
    }
    let wanted = Container {
        image: source.reference.clone(),
        image_pull_policy: source.pull_policy.clone(),
        ..Container::default()
    };
    let image = ensure_image(context, pod, &wanted, None).await.map_err(|none| none.message)?;
    let layers = serde_json::to_string(&image.layers).map_err(|error| error.to_string())?;
    let path = context.files.volume_dir(pod.metadata.uid.as_deref().unwrap_or_default(), IMAGES, name);
    blocking(move || write_text(&path, &layers).map_err(|error| with_path(&path, &error))).await
}

fn fs_group(pod: &Pod) -> Option<u32> {
    let group = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.fs_group);
    group.and_then(|group| u32::try_from(group).ok())
}

/// Whether the pod has a local PersistentVolume, which ties it to this node.
pub async fn has_local(context: &Context, pod: &Pod) -> Result<bool, String> {
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        if let Some((name, _)) = claim::claim_of(pod, volume)
            && let Source::Local(_) = claim_source(context, pod, volume, &name).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn claim_source(context: &Context, pod: &Pod, volume: &Volume, name: &str) -> Result<Source, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let found = context.api.claim(namespace, name).await;
    let found = found.map_err(|error| format!("failed to fetch PVC from API server: {error}"))?;
    let claim = found.ok_or_else(|| format!("persistentvolumeclaim \"{name}\" not found"))?;
    let name = claim::volume_of(pod, volume, &claim).map_err(|error| error.to_string())?;
    let found = context.api.volume(name).await;
    let found = found.map_err(|error| format!("failed to fetch PV \"{name}\" from API server: {error}"))?;
    let persistent = found.ok_or_else(|| format!("persistentvolume \"{name}\" not found"))?;
    claim::source(&claim, &persistent).map_err(|error| error.to_string())
}

/// For a volume that lies outside the pod's directory: whether it is read-only.
fn linked(pod: &Pod, volume: &Volume) -> Option<bool> {
    let inline = volume.csi.as_ref().map(|source| source.read_only == Some(true));
    inline.or_else(|| Some(claim::claim_of(pod, volume)?.1))
}

/// Prepares a persistent or CSI volume, and a link by which [`place`] finds it, even without the API.
async fn prepare_linked(context: &Context, pod: &Pod, volume: &Volume, is_read_only: bool) -> Result<(), String> {
    let source = match claim::claim_of(pod, volume) {
        Some((name, _)) => claim_source(context, pod, volume, &name).await.map_err(|error| {
            format!("error processing PVC {}/{name}: {error}", pod.metadata.namespace.as_deref().unwrap_or_default())
        })?,
        None => Source::Csi(Box::new(CsiVolume::inline(pod, &volume.name, volume.csi.clone().unwrap_or_default()))),
    };
    let (path, group) = match source {
        Source::HostPath { path, type_ } => {
            blocking(move || {
                volumes::prepare_host_path(&path, &type_).map(|()| (path, None)).map_err(|error| error.to_string())
            })
            .await?
        }
        Source::Local(path) => {
            let own = context.files.persistent_dir();
            let make =
                move || volumes::make_persistent(&path, &own).map_err(|error| with_path(&path, &error)).map(|()| path);
            (blocking(make).await?, fs_group(pod).filter(|_| !is_read_only))
        }
        Source::Csi(mut csi) => {
            csi.source.read_only = Some(is_read_only || csi.source.read_only == Some(true));
            let Mounted { path, group } = context.csi.mount(pod, &csi, fs_group(pod)).await?;
            (path, group)
        }
    };
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let if_needed = security.and_then(|security| security.fs_group_change_policy.as_deref()) == Some("OnRootMismatch");
    let link = context.files.volume_dir(pod.metadata.uid.as_deref().unwrap_or_default(), CLAIMS, &volume.name);
    blocking(move || {
        // Only once: the pod may have chosen stricter modes since.
        if let Some(group) = group.filter(|_| !link.is_symlink()) {
            volumes::share(&path, group, if_needed).map_err(|error| with_path(&path, &error))?;
        }
        volumes::link(&link, &path).map_err(|error| with_path(&link, &error))
    })
    .await
}

/// The service account tokens of a projected volume by path, renewed after four fifths of their lifetime.
async fn current_tokens(
    context: &Arc<Context>,
    pod: &Pod,
    volume: &Volume,
    issued: &Tokens,
) -> Result<BTreeMap<String, String>, String> {
    let mut out = BTreeMap::new();
    let projections = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
    for source in projections.filter_map(|source| source.service_account_token.as_ref()) {
        let now = Timestamp::now();
        let key = (volume.name.clone(), source.path.clone());
        let current = issued.lock().get(&key).filter(|(_, due)| *due > now).map(|(token, _)| token.clone());
        let token = match current {
            Some(token) => token,
            None => {
                let lifetime_s = source.expiration_seconds.unwrap_or(TOKEN_LIFETIME_S);
                let audience = source.audience.as_deref().filter(|audience| !audience.is_empty());
                let response = context.api.token(pod, audience, lifetime_s).await;
                let (token, expires) = response.map_err(|error| format!("failed to fetch token: {error}"))?;
                let life_s = expires.map_or(lifetime_s, |expires| expires.duration_since(now).as_secs());
                let due =
                    crate::pod::backoff::after(now, SignedDuration::from_secs((life_s * 4 / 5).min(TOKEN_AGE_MAX_S)));
                issued.lock().insert(key, (token.clone(), due));
                token
            }
        };
        out.insert(source.path.clone(), token);
    }
    Ok(out)
}

fn with_path(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {error}", path.display())
}
