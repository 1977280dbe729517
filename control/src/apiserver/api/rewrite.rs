//! Stores an object as it would be stored now, for [storage migrations](crate::apiserver::migration).
//!
//! Clients read the same object before and after, so admission and the history have no part in it.

use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::status::ApiError;
use kontiki_schema::stored::parse;

use super::Api;
use crate::limits;
use crate::storage::{Precondition, Stored, Written};

impl Api {
    /// Gives an object the current storage version, schema and encryption key, unless it has them.
    ///
    /// # Errors
    /// 413 or 422 if that can never succeed. 503 if `unchanged` does not hold.
    pub(crate) async fn rewrite(
        &self,
        kind: &Arc<Kind>,
        mut stored: Stored,
        unchanged: Option<&Precondition>,
    ) -> Result<(), ApiError> {
        let converter = &self.inner.converter;
        let encryption = self.storage().encryption();
        let name = String::from_utf8_lossy(&stored.key).into_owned();
        let ttl_s = kind.strategy.storage_ttl_s().unwrap_or(0);

        for _ in 0..limits::CONFLICT_RETRIES_MAX {
            let Some(object) = converter.decode(kind, &stored).await? else {
                let message = format!("{name} is not a JSON object; it can only be deleted");
                return Err(ApiError::new(422, "Invalid", message));
            };
            let old = converter.decrypt(kind, &stored)?;
            let new = converter.encode(kind, &object).await?;
            if !encryption.is_stale(kind, &stored) && (new == old || parse(&new) == parse(&old)) {
                return Ok(());
            }

            let (value, fence) = encryption.seal(kind, &stored.key, new).await?;
            let conditions: Vec<_> = fence.into_iter().chain(unchanged.cloned()).collect();
            let written = self.storage().update(
                stored.key.clone(),
                value,
                stored.mod_revision,
                &conditions,
                ttl_s,
            );
            match written.await? {
                Written::Done(_) | Written::Conflict(None) => return Ok(()),
                // The other writer may be a server that lags, and has used the old version.
                Written::Conflict(Some(current)) => stored = current,
                Written::PreconditionFailed => break,
            }
        }

        let message = format!("{name}, its definition or the encryption key has changed");
        Err(ApiError::unavailable(message, 1))
    }
}
