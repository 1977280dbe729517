//! Encrypts all stored Secrets and their history with the current key, a page at a time.
//!
//! One pass is enough: a server that has not seen the switch to this key cannot write a Secret.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _};

use super::RotationError;
use crate::apiserver::api::{Api, core_kind};
use crate::history::record::Pool;
use crate::limits;
use crate::storage::encryption::key_name;
use crate::storage::{Storage, StoreFailure, Stored, Written};

const SECRETS: &str = "/registry/secrets/";
const HISTORY: &str = Pool::Secrets.prefix();

/// The progress of a pass. A new leader starts again, and finds most of the work done.
#[derive(Default)]
pub(super) struct Rewrite {
    step: String,
    next: String,
    /// The keys of Secrets that cannot be decrypted. They must not be retired.
    needed: BTreeSet<String>,
}

impl Rewrite {
    /// Rewrites a page. Returns what is left, if anything is.
    pub(super) async fn next_page(
        &mut self,
        api: &Api,
        step: &str,
    ) -> Result<Option<String>, RotationError> {
        if self.step != step {
            *self = Self {
                step: step.to_owned(),
                next: SECRETS.to_owned(),
                needed: BTreeSet::new(),
            };
        }

        let storage = api.storage();
        let prefix = if self.next.starts_with(SECRETS) {
            SECRETS
        } else {
            HISTORY
        };
        let page = storage
            .range(prefix, &self.next, limits::REWRITE_PAGE, 0)
            .await?;
        let next = page
            .items
            .last()
            .map(|stored| format!("{}\0", String::from_utf8_lossy(&stored.key)));

        let rewrites: Vec<_> = page
            .items
            .into_iter()
            .map(|stored| rewrite(storage, stored))
            .collect();
        let rewrites = futures::stream::iter(rewrites).buffer_unordered(limits::REWRITES_AT_ONCE);
        let needed: Vec<Option<String>> = rewrites.try_collect().await?;
        // A key that only the history needs may be retired.
        if prefix == SECRETS {
            self.needed.extend(needed.into_iter().flatten());
        }

        self.next = next.unwrap_or_else(|| self.next.clone());
        if page.remaining > 0 {
            return Ok(Some(format!("{} more", page.remaining)));
        }
        if prefix == SECRETS {
            HISTORY.clone_into(&mut self.next);
            return Ok(Some("their history".to_owned()));
        }

        // The store's revisions still have the old values.
        match storage.compact(storage.revision().await?).await {
            Ok(()) | Err(StoreFailure::Compacted) => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    pub(super) fn needs(&self, key: &str) -> bool {
        self.needed.contains(key)
    }
}

/// Returns the name of the Secret's key if it cannot be decrypted.
async fn rewrite(storage: &Storage, stored: Stored) -> Result<Option<String>, RotationError> {
    let kind = core_kind("secrets");
    let encryption = storage.encryption();
    if !encryption.is_stale(kind, &stored) {
        return Ok(None);
    }
    let Some(plain) = encryption.try_open(kind, &stored) else {
        return Ok(key_name(&stored.value));
    };

    let (value, fence) = encryption.seal(kind, &stored.key, plain).await?;
    let failed = |why: &str| {
        RotationError::Invalid(format!("{}: {why}", String::from_utf8_lossy(&stored.key)))
    };
    let key = stored.key.clone();
    let written = storage.update(key, value, stored.mod_revision, fence.as_slice(), 0);
    match written.await {
        // A concurrent write has used the current key.
        Ok(Written::Done(_) | Written::Conflict(_)) => Ok(None),
        Ok(Written::PreconditionFailed) => Err(failed("the encryption key has changed")),
        Err(StoreFailure::TooLarge(_)) => Err(failed("too large to be encrypted")),
        Err(failure) => Err(failure.into()),
    }
}
