//! What the leader does: makes new keys, and moves the record to the next phase.
//!
//! Each move is one transaction that depends on the record, so a former leader does no harm.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_auth::pki::encryption::keyring::Keyring;
use kontiki_auth::pki::store::StoreAuthority;
use kontiki_auth::pki::{ClusterKeys, ClusterPki};

use super::rewrite::Rewrite;
use super::state::{KeyNames, token_key_end};
use super::{Phase, Record, RotationError, State, Target, clients};
use crate::apiserver::api::Api;
use crate::storage::encryption::Key;
use crate::{clock, limits};

type Values = Vec<(String, Bytes)>;

pub(super) struct Leader {
    api: Api,
    pki: Arc<ClusterPki>,
    folder: PathBuf,
    store_authority: Option<StoreAuthority>,
    rewrite: Rewrite,
}

impl Leader {
    pub(super) fn new(
        api: Api,
        pki: Arc<ClusterPki>,
        folder: PathBuf,
        authority: Option<StoreAuthority>,
    ) -> Self {
        Self {
            api,
            pki,
            folder,
            store_authority: authority,
            rewrite: Rewrite::default(),
        }
    }

    pub(super) async fn advance(&mut self, state: &State) -> Result<(), RotationError> {
        let storage = self.api.storage().clone();
        let names = state.key_names.clone().unwrap_or_default();
        if let Some(lost) = names.primary.clone().filter(|name| state.is_lost(name)) {
            // As after a restore from a snapshot alone. The lost key stays in use, so that it works
            // once it is back.
            let new = self.create_encryption_key()?;
            tracing::warn!(
                lost,
                new,
                "no server has the encryption key, so new Secrets get another"
            );
            let used = [&names.used[..], std::slice::from_ref(&new)].concat();

            // A rotation of this key that is under way starts over.
            let again = state
                .record
                .as_ref()
                .filter(|record| record.target == Target::EncryptionKey);
            let again = again
                .filter(|record| record.phase > Phase::Create)
                .map(|record| record.at(Phase::Create));
            let names = KeyNames {
                primary: Some(new),
                used,
                ..names
            };
            return state
                .commit(&storage, again.as_ref(), vec![names.entry()])
                .await;
        }

        if state.record.is_none()
            && state
                .token_key_end_s
                .is_some_and(|end_s| end_s <= clock::unix_s())
        {
            return state
                .commit(&storage, None, self.retire_token_keys().await?)
                .await;
        }

        let Some(record) = state
            .record
            .as_ref()
            .filter(|record| record.phase != Phase::Check)
        else {
            return Ok(());
        };
        if record.new.as_ref().is_some_and(|new| state.is_lost(new)) {
            // The only server that had it has been removed.
            return state
                .commit(&storage, Some(&record.at(Phase::Create)), Vec::new())
                .await;
        }

        let (waiting, outcome) = match self.obstacle(state, record).await {
            Ok(None) => match self.move_on(state, record, names).await {
                Ok(()) => return Ok(()),
                Err(error) => (format!("this error to pass: {error}"), Err(error)),
            },
            Ok(Some(waiting)) => (waiting, Ok(())),
            Err(error) => (format!("this error to pass: {error}"), Err(error)),
        };

        if waiting != record.waiting && !matches!(outcome, Err(RotationError::Store(_))) {
            let record = Record {
                waiting,
                ..record.clone()
            };
            state.set_record(&storage, Some(&record)).await?;
        }
        outcome
    }

    /// Does the leader's share of the phase. Returns what has to happen before the next one.
    async fn obstacle(
        &mut self,
        state: &State,
        record: &Record,
    ) -> Result<Option<String>, RotationError> {
        let laggards = state.laggards();
        if !laggards.is_empty() {
            return Ok(Some(listed("server", &laggards)));
        }

        if record.target == Target::Ca {
            clients::publish_authority(&self.api, &self.pki).await?;
        }
        match (record.phase, record.target) {
            (Phase::Migrate, Target::EncryptionKey) => {
                self.rewrite.next_page(&self.api, &record.step).await
            }
            (Phase::Migrate, Target::Ca) => {
                clients::move_to_authority(&self.api, &self.pki, record).await
            }
            (Phase::Migrate, Target::TokenKey) => {
                clients::move_to_token_key(&self.api, &self.pki, record).await
            }
            _ => Ok(None),
        }
    }

    async fn move_on(
        &self,
        state: &State,
        record: &Record,
        names: KeyNames,
    ) -> Result<(), RotationError> {
        let storage = self.api.storage();
        let mut next = match record.phase {
            Phase::Check | Phase::Create => record.at(Phase::Trust),
            Phase::Trust => record.at(Phase::Use),
            Phase::Use => record.at(Phase::Migrate),
            Phase::Migrate => record.at(Phase::Retire),
            Phase::Retire => {
                let next = Record::new(&record.queue, Phase::Create, record.is_forced);
                if state.set_record(storage, next.as_ref()).await? {
                    tracing::info!(key = record.target.name(), "rotated a key");
                }
                return Ok(());
            }
        };

        let values = match record.target {
            Target::EncryptionKey => self.encryption_values(&mut next, names)?,
            Target::TokenKey if next.phase == Phase::Retire => {
                match clients::tokens_renewed_s(&self.api, record).await? {
                    Some(end_s) if !record.is_forced => vec![token_key_end(Some(end_s))],
                    _ => self.retire_token_keys().await?,
                }
            }
            Target::Ca | Target::TokenKey => self.cluster_values(&next).await?,
            Target::StoreCa => {
                if next.phase == Phase::Trust {
                    let unmanaged = || {
                        RotationError::Invalid("the leader does not have the store's CA".to_owned())
                    };
                    let authority = self.store_authority.as_ref().ok_or_else(unmanaged)?;
                    next.new = Some(authority.create_next()?);
                }
                Vec::new()
            }
        };

        state.commit(storage, Some(&next), values).await
    }

    /// The key is on this server's disk before the store names it.
    fn create_encryption_key(&self) -> Result<String, RotationError> {
        let mut keyring = Keyring::read(&self.folder)?;
        let key = Key::generate();
        let name = key.name.clone();
        keyring.add([key]);
        keyring.write(&self.folder)?;
        Ok(name)
    }

    fn encryption_values(
        &self,
        next: &mut Record,
        mut names: KeyNames,
    ) -> Result<Values, RotationError> {
        match next.phase {
            Phase::Trust => {
                next.new = Some(self.create_encryption_key()?);
                names.used.extend(next.new.clone());
            }
            Phase::Use => names.primary.clone_from(&next.new),
            Phase::Retire => {
                let is_needed = |name: &String| {
                    names.primary.as_ref() == Some(name) || self.rewrite.needs(name)
                };
                (names.used, names.retired) = std::mem::take(&mut names.used)
                    .into_iter()
                    .partition(is_needed);
            }
            Phase::Check | Phase::Create | Phase::Migrate => return Ok(Vec::new()),
        }
        Ok(vec![names.entry()])
    }

    async fn cluster_values(&self, next: &Record) -> Result<Values, RotationError> {
        let mut keys = ClusterKeys::fetch(self.api.storage().kv()).await?;
        match (next.target == Target::Ca, next.phase) {
            (true, Phase::Trust) => keys.add_authority()?,
            (true, Phase::Use) => keys.switch_authority(),
            (true, Phase::Retire) => keys.retire_authority(),
            (false, Phase::Trust) => keys.add_token_key()?,
            (false, Phase::Use) => keys.switch_token_key(),
            (_, Phase::Check | Phase::Create | Phase::Migrate | Phase::Retire) => {
                return Ok(Vec::new());
            }
        }
        Ok(keys.entries())
    }

    async fn retire_token_keys(&self) -> Result<Values, RotationError> {
        let mut keys = ClusterKeys::fetch(self.api.storage().kv()).await?;
        keys.retire_token_key();
        Ok([keys.entries(), vec![token_key_end(None)]].concat())
    }
}

/// Such as `nodes a, b and 7 more`.
pub(super) fn listed(noun: &str, names: &[impl AsRef<str>]) -> String {
    let (shown, rest) = names.split_at(names.len().min(limits::ROTATION_NAMED_MAX));
    let shown: Vec<&str> = shown.iter().map(AsRef::as_ref).collect();
    let shown = shown.join(", ");
    match (names.len(), rest.len()) {
        (1, _) => format!("{noun} {shown}"),
        (_, 0) => format!("{noun}s {shown}"),
        (_, more) => format!("{noun}s {shown} and {more} more"),
    }
}
