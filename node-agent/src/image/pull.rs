//! Pulls images from registries into the store. Only verified layers are kept.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::credential_provider::CredentialProvider;
use super::credentials::matching;
use super::digest::HashingReader;
use super::download::download;
use super::limits::{LAYER_BYTES_MAX, LAYERS_MAX, PARALLEL_LAYERS};
use super::mirror::Mirror;
use super::oci::{self, Descriptor, Manifest};
use super::reference::Reference;
use super::registry::{Registry, Session};
use super::resolve::{Content, Resolved, resolve};
use super::signature::{self, TrustedKey};
use super::store::{ImageStore, Record};
use super::{Access, Credential, Image, Images, Origin, Progress, Proxies, PullError, Registries};
use crate::keyed_lock::KeyedLock;

#[derive(Debug, Default)]
struct Pull {
    result: OnceCell<Result<Image, PullError>>,
    progress: Mutex<Progress>,
    /// Whether the caller has an image to use if no source answers.
    has_fallback: bool,
    /// Whether a source has said what the reference stands for.
    is_resolved: AtomicBool,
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
    registries: Registries,
    mirrors: Vec<Mirror>,
    providers: Vec<CredentialProvider>,
    keys: Vec<TrustedKey>,
    /// Pulls in flight, shared by all pods that need the image.
    pulls: Mutex<HashMap<PullKey, Arc<Pull>>>,
    /// One lock per layer in flight, so that images that share a layer download it once. Per
    /// registry, because a registry that stalls must not block pulls from another one.
    layers: KeyedLock<LayerKey>,
    /// Who has last downloaded each layer, by diffID. The index knows that only after the pull.
    downloaded: Arc<Mutex<HashMap<String, Access>>>,
}

impl PullingStore {
    /// # Errors
    /// If the store cannot be opened.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let store = Arc::new(ImageStore::open(dir)?);
        Ok(Self {
            store,
            registry: Registry::new(&Registries::default(), Proxies::default()),
            registries: Registries::default(),
            mirrors: Vec::new(),
            providers: Vec::new(),
            keys: Vec::new(),
            pulls: Mutex::default(),
            layers: KeyedLock::default(),
            downloaded: Arc::default(),
        })
    }

    #[must_use]
    pub fn with_registries(self, registries: Registries, proxies: Proxies) -> Self {
        Self {
            registry: Registry::new(&registries, proxies),
            registries,
            ..self
        }
    }

    #[must_use]
    pub fn with_credential_providers(self, providers: Vec<CredentialProvider>) -> Self {
        Self { providers, ..self }
    }

    /// Pulls try the mirrors in this order, then those of the registries file, and then the
    /// registry itself.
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
        self.keys
            .iter()
            .filter(|key| key.covers(reference))
            .collect()
    }

    /// Joins the pull of this reference, or makes `new` that pull.
    async fn pull_once(
        &self,
        text: &str,
        credentials: &[Credential],
        new: Pull,
    ) -> Result<Image, PullError> {
        let reference = parse(text)?;
        let key = (reference.clone(), credentials.to_vec());
        let shared = (self.pulls.lock().entry(key.clone()))
            .or_insert_with(|| Arc::new(new))
            .clone();
        let result = shared
            .result
            .get_or_init(|| self.pull_now(&reference, credentials, &shared))
            .await
            .clone();

        // Another caller may have removed the entry already, and a later pull have taken its key.
        let mut pulls = self.pulls.lock();
        if pulls
            .get(&key)
            .is_some_and(|current| Arc::ptr_eq(current, &shared))
        {
            pulls.remove(&key);
        }
        result
    }

    async fn pull_now(
        &self,
        reference: &Reference,
        credentials: &[Credential],
        pull: &Arc<Pull>,
    ) -> Result<Image, PullError> {
        let mut failures = String::new();
        for mirror in self.mirrors.iter().chain(&self.registries.mirrors) {
            let Some(source) = mirror.locate(reference) else {
                continue;
            };
            match self.pull_from(&source, reference, credentials, pull).await {
                Ok(image) => return Ok(image),
                Err(error) => {
                    tracing::warn!(%source, %error, "cannot pull from a mirror");
                    failures.push_str(&format!("; mirror {}: {error}", source.registry));
                }
            }
        }

        // Where only the mirror is reachable, its error is the one that helps.
        let pulled = self
            .pull_from(reference, reference, credentials, pull)
            .await;
        let is_fallback_stale = pull.has_fallback && pull.is_resolved.load(Ordering::Relaxed);
        let error = match pulled {
            Ok(image) => return Ok(image),
            Err(PullError::Unreachable(text)) if is_fallback_stale => PullError::Failed(text),
            Err(error) => error,
        };
        Err(error.reworded(|text| format!("{reference}: {text}{failures}")))
    }

    /// Stores `source` as `reference`. A mirror gets only the credentials that name it.
    async fn pull_from(
        &self,
        source: &Reference,
        reference: &Reference,
        credentials: &[Credential],
        pull: &Arc<Pull>,
    ) -> Result<Image, PullError> {
        let (session, access, Resolved { digest, content }) = self
            .resolve_with(source, reference, credentials, pull)
            .await?;
        pull.is_resolved.store(true, Ordering::Relaxed);

        // The signature is verified before any layer is downloaded.
        let keys = self.keys_for(reference);
        let is_verified =
            matches!(&content, Content::Stored { record, .. } if is_signed(&record.signers, &keys));
        let mut signers = BTreeSet::new();
        if !keys.is_empty() && !is_verified {
            signers.insert(signature::verify(&session, &digest, &keys).await?);
        }

        // Until the image is in the index, nothing else keeps its layers from being removed.
        let store = self.store.clone();
        let _guard = blocking(move || store.protect_layers()).await?;
        let (id, record) = match content {
            Content::Stored { id, record } => (id, *record),
            Content::Remote(manifest) => (
                manifest.config.digest.to_string(),
                self.fetch(&session, source, &access, &manifest, pull)
                    .await?,
            ),
        };

        let record = Record {
            repo_digests: vec![format!("{}@{digest}", reference.name())],
            access,
            signers,
            ..record
        };
        let store = self.store.clone();
        let reference = reference.clone();
        blocking(move || store.insert(&id, record, &[reference])).await
    }

    /// Resolves `source` with the first credential that the registry accepts: the pod's, and then
    /// the node's. Also returns who may use the image.
    async fn resolve_with(
        &self,
        source: &Reference,
        reference: &Reference,
        credentials: &[Credential],
        pull: &Pull,
    ) -> Result<(Arc<Session>, Access, Resolved), PullError> {
        let (of_node, failures) = self.node_credentials(source).await;
        let mut attempts = Vec::new();
        for credential in matching(source, credentials) {
            attempts.push((Some(credential), Access::of(Some(credential))));
        }
        for credential in matching(source, &of_node) {
            attempts.push((Some(credential), Access::Everyone));
        }

        // The pull is anonymous only if no credential matches.
        let mut left = attempts.into_iter();
        loop {
            let (credential, access) = left.next().unwrap_or((None, Access::Everyone));
            let session = self.registry.session(source, reference, credential)?;
            if pull.has_fallback {
                session.check_silence()?;
            }
            match resolve(&session, &self.store, reference).await {
                Ok(resolved) => return Ok((Arc::new(session), access, resolved)),
                Err(PullError::Refused(_)) if left.len() > 0 => {}
                Err(error) => return Err(error.reworded(|text| format!("{text}{failures}"))),
            }
        }
    }

    /// Returns the node's credentials, and the failures of providers for an error message. They do
    /// not fail the pull: the image may be public.
    async fn node_credentials(&self, image: &Reference) -> (Vec<Credential>, String) {
        let mut credentials = self.registries.credentials.clone();
        let mut failures = String::new();
        for provider in &self.providers {
            match provider.provide(image).await {
                Ok(more) => credentials.extend(more),
                Err(error) => {
                    tracing::warn!(%image, %error, "cannot get credentials");
                    failures.push_str(&format!("; {error}"));
                }
            }
        }
        (credentials, failures)
    }

    /// Downloads the configuration and the missing layers. The record has no digest and no signer,
    /// and is open to no pod.
    async fn fetch(
        &self,
        session: &Arc<Session>,
        source: &Reference,
        access: &Access,
        manifest: &Manifest,
        pull: &Arc<Pull>,
    ) -> Result<Record, PullError> {
        let config = session.document(manifest.config.digest.as_str()).await?;
        let parsed = oci::parse_config(&config).map_err(|why| PullError::Failed(why.into()))?;
        let layers = &manifest.layers;
        if parsed.diff_ids.len() != layers.len() || layers.len() > LAYERS_MAX {
            let configured = parsed.diff_ids.len();
            let listed = layers.len();
            let text =
                format!("{configured} layers in the image configuration, {listed} in the manifest");
            return Err(PullError::Failed(text));
        }

        let size_bytes = layers
            .iter()
            .map(|layer| layer.size)
            .fold(0, u64::saturating_add);
        *pull.progress.lock() = Progress {
            done: 0,
            total: size_bytes,
        };

        let wanted = parsed.diff_ids.iter().zip(layers);
        let fetches: Vec<_> = wanted
            .map(|(diff_id, layer)| {
                self.fetch_layer(
                    session,
                    source,
                    access,
                    layer,
                    diff_id.clone(),
                    pull.clone(),
                )
            })
            .collect();
        futures::stream::iter(fetches)
            .buffer_unordered(PARALLEL_LAYERS)
            .try_collect::<()>()
            .await?;

        Ok(Record {
            repo_digests: Vec::new(),
            diff_ids: parsed.diff_ids,
            config: parsed.config,
            size_bytes,
            origin: Origin::Pulled,
            access: Access::Holders(BTreeSet::new()),
            signers: BTreeSet::new(),
        })
    }

    async fn fetch_layer(
        &self,
        session: &Arc<Session>,
        reference: &Reference,
        access: &Access,
        layer: &Descriptor,
        diff_id: String,
        pull: Arc<Pull>,
    ) -> Result<(), PullError> {
        let blob = layer.digest.to_string();
        let size = layer.size;
        let lock = self
            .layers
            .lock((reference.registry.clone(), diff_id.clone()))
            .await;

        // Any manifest can name the diffID of a private layer. Only a download proves access to it.
        let last = self.downloaded.lock().get(&diff_id).cloned();
        let has_downloaded = last.is_some_and(|last| last.covers(access));
        let is_reusable = {
            let store = self.store.clone();
            let diff_id = diff_id.clone();
            let repository = reference.name();
            let access = access.clone();
            move || {
                let is_proven =
                    has_downloaded || store.shares_layer(&diff_id, &repository, &access);
                Ok(is_proven && store.has_layer(&diff_id))
            }
        };
        if blocking(is_reusable).await? {
            pull.advance(size);
            return Ok(());
        }

        let frames = download(session.clone(), blob.clone()).await?;
        let frames = frames.inspect_ok(move |bytes| pull.advance(bytes.len() as u64));
        let reader = SyncIoBridge::new(StreamReader::new(Box::pin(frames)));
        let store = self.store.clone();
        let downloaded = self.downloaded.clone();
        let access = access.clone();
        blocking(move || {
            // Unpacking continues after the pull is cancelled. Until then the lock makes the next
            // pull wait, not start over.
            let _lock = lock;
            let at =
                |error: io::Error| io::Error::new(error.kind(), format!("layer {blob}: {error}"));
            // The manifest holds the digest of the compressed bytes, the configuration that of the
            // contents. Both must match.
            let mut hashing = HashingReader::new(reader, size.min(LAYER_BYTES_MAX));
            let unpacked = store.unpack(&mut hashing).map_err(at)?;
            let (got, bytes) = hashing.finish().map_err(at)?;

            if got != blob {
                return Err(io::Error::other(format!("layer {blob} has digest {got}")));
            }
            if bytes != size {
                return Err(io::Error::other(format!(
                    "layer {blob} has {bytes} bytes, but {size} in the manifest"
                )));
            }
            store.keep(unpacked, Some(&diff_id))?;
            downloaded.lock().insert(diff_id, access);
            Ok(())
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
        let store = self.store.clone();
        let keys = self.keys_for(&reference);
        let found = blocking(move || store.find(&reference)).await;
        let image = found
            .inspect_err(|error| tracing::error!(%error, "cannot read the image store"))
            .ok()??;

        // One that was pulled before the keys changed must be pulled, and so verified, again.
        (keys.is_empty() || is_signed(&image.signers, &keys) || image.origin == Origin::Imported)
            .then_some(image)
    }

    async fn pull(&self, text: &str, credentials: &[Credential]) -> Result<Image, PullError> {
        self.pull_once(text, credentials, Pull::default()).await
    }

    async fn pull_if_reachable(
        &self,
        text: &str,
        credentials: &[Credential],
    ) -> Result<Image, PullError> {
        let pull = Pull {
            has_fallback: true,
            ..Pull::default()
        };
        self.pull_once(text, credentials, pull).await
    }

    fn progress(&self, reference: &str, credentials: &[Credential]) -> Option<Progress> {
        let progress = *self
            .pulls
            .lock()
            .get(&(parse(reference).ok()?, credentials.to_vec()))?
            .progress
            .lock();
        (progress.total > 0).then_some(progress)
    }

    async fn list(&self) -> Vec<Image> {
        let store = self.store.clone();
        blocking(move || store.list())
            .await
            .unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the image store");
                Vec::new()
            })
    }

    async fn remove(&self, ids: Vec<String>) {
        let store = self.store.clone();
        if let Err(error) = blocking(move || store.remove_images(&ids)).await {
            tracing::error!(%error, "cannot remove images");
        }
        // Keeps it small. At worst, a pull that has failed downloads a layer again.
        self.downloaded.lock().clear();
    }
}

fn is_signed(signers: &BTreeSet<String>, keys: &[&TrustedKey]) -> bool {
    keys.iter().any(|key| signers.contains(&key.fingerprint()))
}

fn parse(text: &str) -> Result<Reference, PullError> {
    Reference::parse(text).map_err(|what| PullError::InvalidName {
        reference: text.to_owned(),
        what,
    })
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, PullError> {
    match crate::io::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| PullError::Failed(error.to_string())),
        Err(error) => Err(PullError::Failed(format!(
            "the image store's task failed: {error}"
        ))),
    }
}
