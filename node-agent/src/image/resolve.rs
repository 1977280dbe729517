//! Finds out what a tag or digest stands for at a registry, with as few GETs of manifests as
//! possible.
//!
//! Docker Hub counts those against a quota, but not HEAD. So a restart of a `:latest` container
//! costs nothing while the tag has not moved.

use std::sync::Arc;

use serde_json::Value;

use super::PullError;
use super::limits::INDEX_DEPTH_MAX;
use super::oci::{Index, Manifest};
use super::platform::Machine;
use super::pull::blocking;
use super::reference::Reference;
use super::registry::{ManifestBytes, Session};
use super::store::{ImageStore, Record};
use crate::go_json;

pub(super) struct Resolved {
    /// The digest of the first document, which users see and pin.
    pub(super) digest: String,
    pub(super) content: Content,
}

pub(super) enum Content {
    /// The store has this image, with all its layers.
    Stored { id: String, record: Box<Record> },
    /// The manifest for this machine.
    Remote(Manifest),
}

/// `reference` is the image's name in the store, also if the session is with a mirror.
pub(super) async fn resolve(
    session: &Session,
    store: &Arc<ImageStore>,
    reference: &Reference,
) -> Result<Resolved, PullError> {
    // HEAD can save a GET only if the image is stored.
    if stored(store, reference.clone()).await?.is_some()
        && let Some(digest) = session.manifest_digest(reference.version()).await?
        && reference
            .digest
            .as_ref()
            .is_none_or(|pinned| *pinned == digest)
        && let Some(content) = stored(
            store,
            Reference {
                digest: Some(digest.clone()),
                ..reference.clone()
            },
        )
        .await?
    {
        return Ok(Resolved {
            digest: digest.to_string(),
            content,
        });
    }

    let mut current = session.manifest(reference.version()).await?;
    let digest = current.digest.clone();
    for _ in 0..=INDEX_DEPTH_MAX {
        let document: Value = parse_json(&current)?;
        if document.get("manifests").is_none() {
            return Ok(Resolved {
                digest,
                content: Content::Remote(parse_json(&current)?),
            });
        }
        if document.get("layers").is_some() {
            // Each client would choose for itself which of the two it is (CVE-2021-41190).
            return Err(PullError::Failed(format!(
                "{} is both an index and a manifest",
                current.digest
            )));
        }

        let index: Index = parse_json(&current)?;
        let chosen = Machine::this()
            .choose(index.manifests)
            .map_err(PullError::Refused)?;
        current = session.manifest(chosen.digest.as_str()).await?;
    }

    Err(PullError::Failed(format!(
        "more than {INDEX_DEPTH_MAX} nested indexes"
    )))
}

async fn stored(
    store: &Arc<ImageStore>,
    reference: Reference,
) -> Result<Option<Content>, PullError> {
    let store = store.clone();
    blocking(move || {
        let Some(image) = store.find(&reference)? else {
            return Ok(None);
        };
        Ok(store.record(&image.id)?.map(|record| Content::Stored {
            id: image.id,
            record: Box::new(record),
        }))
    })
    .await
}

fn parse_json<T: serde::de::DeserializeOwned>(manifest: &ManifestBytes) -> Result<T, PullError> {
    let what = |error| PullError::Failed(format!("manifest {}: {error}", manifest.digest));
    go_json::from_slice(&manifest.bytes).map_err(what)
}
