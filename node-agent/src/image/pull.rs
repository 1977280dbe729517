//! Pulls images from registries into the store. Only verified layers are kept.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::credentials::matching;
use super::digest::HashingReader;
use super::download::download;
use super::limits::{LAYER_BYTES_MAX, LAYERS_MAX, PARALLEL_LAYERS};
use super::mirror::Mirror;
use super::oci::{self, Descriptor, Index, Manifest};
use super::reference::Reference;
use super::registry::{ManifestBytes, Registry, Session};
use super::signature::{self, TrustedKey};
use super::store::{ImageStore, Record};
use super::{Access, Credential, Image, Images, Origin, Progress, PullError};
use crate::keyed_lock::KeyedLock;

#[derive(Debug, Default)]
struct Pull {
    result: OnceCell<Result<Image, PullError>>,
    progress: Mutex<Progress>,
}

impl Pull {
    fn advance(&self, bytes: u64) {
        let mut progress = self.progress.lock();
        progress.done = progress.done.saturating_add(bytes);
    }
}

/// Includes the credentials, so that one pod's wrong password does not fail another pod's pull.
type PullKey = (Reference, Vec<Credential>);
/// Registry and diffID.
type LayerKey = (String, String);

/// The image store together with the registries that images are pulled from.
#[derive(Debug)]
pub struct PullingStore {
    store: Arc<ImageStore>,
    registry: Registry,
    mirrors: Vec<Mirror>,
    keys: Vec<TrustedKey>,
    /// Pulls in flight, shared by all pods that need the image.
    pulls: Mutex<HashMap<PullKey, Arc<Pull>>>,
    /// One lock per layer in flight, so that images that share a layer download it once. Per registry, because a
    /// registry that stalls must not block pulls from another one.
    layers: KeyedLock<LayerKey>,
}

impl PullingStore {
    /// # Errors
    /// If the store cannot be opened or TLS cannot be set up.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let store = Arc::new(ImageStore::open(dir)?);
        Ok(Self {
            store,
            registry: Registry::new()?,
            mirrors: Vec::new(),
            keys: Vec::new(),
            pulls: Mutex::default(),
            layers: KeyedLock::default(),
        })
    }

    /// Pulls try the mirrors in this order, and then the registry itself.
    #[must_use]
    pub fn with_mirrors(self, mirrors: Vec<Mirror>) -> Self {
        Self { mirrors, ..self }
    }

    /// Images in the scope of these keys need a signature, unless they were imported.
    #[must_use]
    pub fn with_trusted_keys(self, keys: Vec<TrustedKey>) -> Self {
        Self { keys, ..self }
    }

    fn keys_for(&self, reference: &Reference) -> Vec<&TrustedKey> {
        self.keys.iter().filter(|key| key.covers(reference)).collect()
    }

    async fn pull_now(
        &self,
        reference: &Reference,
        credentials: &[Credential],
        pull: &Arc<Pull>,
    ) -> Result<Image, PullError> {
        for mirror in &self.mirrors {
            let Some(source) = mirror.locate(reference) else { continue };
            match self.pull_from(&source, reference, credentials, pull).await {
                Ok(image) => return Ok(image),
                Err(error) => tracing::warn!(%source, %error, "cannot pull from a mirror"),
            }
        }
        self.pull_from(reference, reference, credentials, pull).await
    }

    /// Stores `source` as `reference`. A mirror gets only the credentials that name it.
    async fn pull_from(
        &self,
        source: &Reference,
        reference: &Reference,
        credentials: &[Credential],
        pull: &Arc<Pull>,
    ) -> Result<Image, PullError> {
        let (session, manifest_digest, manifest) = self.resolve_with(source, credentials).await?;
        let signers = match &self.keys_for(reference)[..] {
            [] => BTreeSet::new(),
            keys => [signature::verify(&session, &manifest_digest, keys).await?].into(),
        };
        let config_digest = manifest.config.digest.as_str();
        let config = session.document(config_digest).await?;
        let parsed = oci::parse_config(&config).map_err(PullError::Failed)?;
        let layers = &manifest.layers;
        if parsed.diff_ids.len() != layers.len() || layers.len() > LAYERS_MAX {
            let (configured, listed) = (parsed.diff_ids.len(), layers.len());
            let text = format!("{configured} layers in the image configuration, {listed} in the manifest");
            return Err(PullError::Failed(text));
        }
        let store = self.store.clone();
        let _guard = blocking(move || store.protect_layers()).await?;
        let size_bytes = layers.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
        *pull.progress.lock() = Progress { done: 0, total: size_bytes };
        let wanted = parsed.diff_ids.iter().zip(layers);
        let fetches: Vec<_> = wanted
            .map(|(diff_id, layer)| self.fetch_layer(&session, source, layer, diff_id.clone(), pull.clone()))
            .collect();
        futures::stream::iter(fetches).buffer_unordered(PARALLEL_LAYERS).try_collect::<()>().await?;
        let record = Record {
            repo_digests: vec![format!("{}@{manifest_digest}", reference.name())],
            diff_ids: parsed.diff_ids,
            config: parsed.config,
            size_bytes,
            origin: Origin::Pulled,
            access: Access::of(session.credential()),
            signers,
        };
        let (store, id, reference) = (self.store.clone(), config_digest.to_owned(), reference.clone());
        blocking(move || store.insert(&id, record, &[reference])).await
    }

    /// Fetches the manifest with the first credential that the registry accepts, most specific first.
    async fn resolve_with(
        &self,
        reference: &Reference,
        credentials: &[Credential],
    ) -> Result<(Arc<Session>, String, Manifest), PullError> {
        let mut left = matching(reference, credentials).into_iter();
        let mut credential = left.next();
        loop {
            let session = self.registry.session(reference, credential);
            match resolve(&session, reference).await {
                Ok((manifest_digest, manifest)) => return Ok((Arc::new(session), manifest_digest, manifest)),
                Err(PullError::Refused(_)) if left.len() > 0 => credential = left.next(),
                Err(error) => return Err(error),
            }
        }
    }

    async fn fetch_layer(
        &self,
        session: &Arc<Session>,
        reference: &Reference,
        layer: &Descriptor,
        diff_id: String,
        pull: Arc<Pull>,
    ) -> Result<(), PullError> {
        let (blob, size) = (layer.digest.to_string(), layer.size);
        let lock = self.layers.lock((reference.registry.clone(), diff_id.clone())).await;
        if self.store.has_layer(&diff_id) {
            pull.advance(size);
            return Ok(());
        }
        let frames = download(session.clone(), blob.clone()).await?;
        let frames = frames.inspect_ok(move |bytes| pull.advance(bytes.len() as u64));
        let reader = SyncIoBridge::new(StreamReader::new(Box::pin(frames)));
        let store = self.store.clone();
        blocking(move || {
            // Unpacking continues after the pull is cancelled. Until then the lock makes the next pull wait, not start
            // over.
            let _lock = lock;
            let at = |error: io::Error| io::Error::new(error.kind(), format!("layer {blob}: {error}"));
            // The manifest holds the digest of the compressed bytes, the configuration that of the contents. Both must
            // match.
            let mut hashing = HashingReader::new(reader, size.min(LAYER_BYTES_MAX));
            let unpacked = store.unpack(&mut hashing).map_err(at)?;
            let (got, bytes) = hashing.finish().map_err(at)?;
            if got != blob {
                return Err(io::Error::other(format!("layer {blob} has digest {got}")));
            }
            if bytes != size {
                return Err(io::Error::other(format!("layer {blob} has {bytes} bytes, but {size} in the manifest")));
            }
            store.keep(unpacked, Some(&diff_id)).map(|_| ())
        })
        .await
    }
}

#[async_trait]
impl Images for PullingStore {
    fn check(&self, reference: &str) -> Result<(), PullError> {
        parse(reference).map(|_| ())
    }

    async fn resolve(&self, reference: &str) -> Option<Image> {
        let reference = parse(reference).ok()?;
        let (store, keys) = (self.store.clone(), self.keys_for(&reference));
        let found = blocking(move || store.find(&reference)).await;
        let image = found.inspect_err(|error| tracing::error!(%error, "cannot read the image store")).ok()??;
        // One that was pulled before the keys changed must be pulled, and so verified, again.
        let is_signed = keys.iter().any(|key| image.signers.contains(&key.fingerprint()));
        (keys.is_empty() || is_signed || image.origin == Origin::Imported).then_some(image)
    }

    async fn pull(&self, text: &str, credentials: &[Credential]) -> Result<Image, PullError> {
        let reference = parse(text)?;
        let key = (reference.clone(), credentials.to_vec());
        let shared = self.pulls.lock().entry(key.clone()).or_default().clone();
        let result = shared.result.get_or_init(|| async {
            self.pull_now(&reference, credentials, &shared).await.map_err(|error| error.with_reference(&reference))
        });
        let result = result.await.clone();
        let mut pulls = self.pulls.lock();
        if pulls.get(&key).is_some_and(|current| Arc::ptr_eq(current, &shared)) {
            pulls.remove(&key);
        }
        result
    }

    fn progress(&self, reference: &str, credentials: &[Credential]) -> Option<Progress> {
        let progress = *self.pulls.lock().get(&(parse(reference).ok()?, credentials.to_vec()))?.progress.lock();
        (progress.total > 0).then_some(progress)
    }

    async fn list(&self) -> Vec<Image> {
        let store = self.store.clone();
        blocking(move || store.list()).await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the image store");
            Vec::new()
        })
    }

    async fn remove(&self, ids: Vec<String>) {
        let store = self.store.clone();
        if let Err(error) = blocking(move || store.remove_images(&ids)).await {
            tracing::error!(%error, "cannot remove images");
        }
    }
}

/// Fetches the manifest for this machine, directly or through an index. Returns the digest of the first document, which
/// users see and pin.
async fn resolve(session: &Session, reference: &Reference) -> Result<(String, Manifest), PullError> {
    let first = session.manifest(reference.version()).await?;
    let document: Value = parse_json(&first)?;
    if document.get("manifests").is_none() {
        return Ok((first.digest.clone(), parse_json(&first)?));
    }
    if document.get("layers").is_some() {
        // Each client would choose for itself which of the two it is (CVE-2021-41190).
        return Err(PullError::Failed(format!("{} is both an index and a manifest", first.digest)));
    }
    let index: Index = parse_json(&first)?;
    let chosen = index.manifests.iter().find(|descriptor| descriptor.is_for_this_machine());
    let chosen = chosen
        .ok_or_else(|| PullError::Refused(format!("no match for platform linux/{} in the index", oci::arch())))?;
    let manifest = session.manifest(chosen.digest.as_str()).await?;

    Ok((first.digest, parse_json(&manifest)?))
}

fn parse_json<T: serde::de::DeserializeOwned>(manifest: &ManifestBytes) -> Result<T, PullError> {
    let what = |error| PullError::Failed(format!("manifest {}: {error}", manifest.digest));
    serde_json::from_slice(&manifest.bytes).map_err(what)
}

fn parse(text: &str) -> Result<Reference, PullError> {
    Reference::parse(text).map_err(|what| PullError::InvalidName { reference: text.to_owned(), what })
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, PullError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| PullError::Failed(error.to_string())),
        Err(error) => Err(PullError::Failed(format!("the image store's task failed: {error}"))),
    }
}
