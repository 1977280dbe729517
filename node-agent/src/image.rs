//! Container images: references, registry pulls, imports and exports, and the store of unpacked
//! layers.
//!
//! Pods use a store through [`Images`], which tests replace. [`Origin`] exists for
//! `imagePullPolicy: Always`: while the registry is unreachable, an imported image satisfies the
//! policy, because no registry may ever have had it. A pulled image does not, as with any kubelet.

pub mod credential_provider;
pub mod export;
pub mod import;
pub mod mirror;
pub mod pull;
pub mod reference;
pub mod signature;
pub mod store;

mod archive;
mod config_file;
mod credentials;
mod digest;
mod download;
pub(crate) mod layer;
mod limits;
mod oci;
pub mod pinned_images;
mod platform;
pub(crate) mod registry;
mod resolve;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

pub use credentials::{Access, Credential};
pub use kontiki_http_client::{Connector, Proxies};
pub use registry::config::Registries;

/// An image in the local store, unpacked and ready to run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Image {
    /// Digest of the configuration.
    pub id: String,
    /// `repository@sha256:…`, as pulled.
    pub repo_digests: Vec<String>,
    /// `repository:tag`.
    pub repo_tags: Vec<String>,
    /// Unpacked layers with overlayfs whiteouts, lowest first.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    pub size_bytes: u64,
    pub origin: Origin,
    pub access: Access,
    /// Fingerprints of the keys whose signatures were verified.
    pub signers: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    Pulled,
    Imported,
}

/// The execution defaults from an image's configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageConfig {
    /// `NAME=value`.
    pub env: Vec<String>,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`; empty is root.
    pub user: String,
    pub stop_signal: Option<String>,
    /// `VOLUME` paths. They stay writable in a read-only root.
    pub volumes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The name is not a valid image reference.
    #[error("couldn't parse image name \"{reference}\": {what}")]
    InvalidName { reference: String, what: String },
    /// The registry gave no usable response, so the image may or may not exist.
    #[error("{0}")]
    Unreachable(String),
    /// The registry rejected the request.
    #[error("{0}")]
    Refused(String),
    /// The image lacks a required signature.
    #[error("{0}")]
    Untrusted(String),
    /// The image is corrupt, too large or unsupported, or its download or the disk failed.
    #[error("{0}")]
    Failed(String),
}

impl PullError {
    /// Rewrites the message, and keeps the kind.
    fn reworded(self, reword: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::InvalidName { reference, what } => Self::InvalidName { reference, what },
            Self::Unreachable(text) => Self::Unreachable(reword(text)),
            Self::Refused(text) => Self::Refused(reword(text)),
            Self::Untrusted(text) => Self::Untrusted(reword(text)),
            Self::Failed(text) => Self::Failed(reword(text)),
        }
    }
}

/// How far a pull is, in bytes of compressed layers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} of {:.1} MB",
            self.done as f64 / 1e6,
            self.total as f64 / 1e6
        )
    }
}

/// Pulls an image, and reports the progress at every `interval`.
pub async fn pull_with_progress(
    images: &dyn Images,
    reference: &str,
    credentials: &[Credential],
    interval: Duration,
    report: impl Fn(Progress),
) -> Result<Image, PullError> {
    let pull = images.pull(reference, credentials);
    let progress = || images.progress(reference, credentials);
    follow_pull(pull, interval, || progress().into_iter().for_each(&report)).await
}

/// Waits for a pull, and calls `tick` at every `interval`.
pub(crate) async fn follow_pull(
    pull: impl Future<Output = Result<Image, PullError>>,
    interval: Duration,
    tick: impl Fn(),
) -> Result<Image, PullError> {
    let mut pull = std::pin::pin!(crate::metrics::operation("pull_image", pull));
    loop {
        match tokio::time::timeout(interval, &mut pull).await {
            Ok(result) => return result,
            Err(_) => tick(),
        }
    }
}

/// The local image store and the registries behind it.
#[async_trait]
pub trait Images: Send + Sync {
    /// Validates a reference, without I/O.
    fn check(&self, reference: &str) -> Result<(), PullError>;
    /// Looks up a reference in the local store.
    async fn resolve(&self, reference: &str) -> Option<Image>;
    /// Resolves a reference at its registry and downloads missing layers. Concurrent pulls of one
    /// reference are coalesced.
    async fn pull(&self, reference: &str, credentials: &[Credential]) -> Result<Image, PullError>;
    /// Like [`pull`](Self::pull), for a caller that has an image to fall back on. It skips a
    /// registry or mirror that has just been silent. The error is [`PullError::Unreachable`] only
    /// if none has said what the reference stands for.
    async fn pull_if_reachable(
        &self,
        reference: &str,
        credentials: &[Credential],
    ) -> Result<Image, PullError> {
        self.pull(reference, credentials).await
    }
    /// Of a pull in flight, once its size is known.
    fn progress(&self, reference: &str, credentials: &[Credential]) -> Option<Progress>;
    /// All local images, for the Node's status.
    async fn list(&self) -> Vec<Image>;
    /// Removes images by id, with the layers that no other image uses. Containers must not need
    /// them any more.
    async fn remove(&self, ids: Vec<String>);
}
