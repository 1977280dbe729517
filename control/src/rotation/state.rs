//! What rotations keep in the store, below `/kontiki/rotation/`.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Phase, Record, RotationError, Target};
use crate::limits;
use crate::storage::{Storage, StoreFailure, Stored, Written};

pub(super) const PREFIX: &str = "/kontiki/rotation/";
const RECORD: &str = "/kontiki/rotation/record";
pub(super) const KEY_NAMES: &str = "/kontiki/rotation/encryption-keys";
const TOKEN_KEY_END: &str = "/kontiki/rotation/token-key-end";
const REPORTS: &str = "/kontiki/rotation/servers/";
pub(super) const PARCELS: &str = "/kontiki/rotation/sealed/";

/// The names of the cluster's encryption keys. Each server makes its keyring agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyNames {
    pub primary: Option<String>,
    /// All that a stored Secret may need.
    pub used: Vec<String>,
    /// Servers delete these and no others, so a key from another time or cluster is never lost.
    pub retired: Vec<String>,
}

/// What a server says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The step that it has completed.
    pub(super) step: String,
    /// The keys that it asks for, and the public key to seal them to.
    pub(super) lacks: Vec<String>,
    pub(super) recipient: String,
    /// The keys that Kontiki does not manage there, each with the reason.
    pub unmanaged: BTreeMap<Target, String>,
}

/// All of it, at one revision.
#[derive(Debug, Default)]
pub struct State {
    pub record: Option<Record>,
    record_revision: i64,
    pub(super) key_names: Option<KeyNames>,
    pub(super) key_names_revision: i64,
    /// When the former token keys stop verifying, as Unix time. Their rotation is over, so that
    /// others can begin.
    pub token_key_end_s: Option<u64>,
    token_key_end_revision: i64,
    /// The reports, by member id.
    pub reports: BTreeMap<u64, Report>,
    /// The parcels, by recipient.
    pub(super) parcels: BTreeMap<String, Bytes>,
    /// Names by id. Only read while servers have to agree on something.
    pub members: BTreeMap<u64, String>,
}

impl State {
    /// # Errors
    /// When the store does not answer, or holds something else.
    pub async fn read(storage: &Storage) -> Result<Self, RotationError> {
        let mut state = Self::default();
        for stored in storage.range(PREFIX, PREFIX, 0, 0).await?.items {
            let key = String::from_utf8_lossy(&stored.key);
            if key == RECORD {
                state.record = Some(parse(&stored)?);
                state.record_revision = stored.mod_revision;
            } else if key == KEY_NAMES {
                state.key_names = Some(parse(&stored)?);
                state.key_names_revision = stored.mod_revision;
            } else if key == TOKEN_KEY_END {
                state.token_key_end_s = parse(&stored)?;
                state.token_key_end_revision = stored.mod_revision;
            } else if let Some(id) = key
                .strip_prefix(REPORTS)
                .and_then(|id| u64::from_str_radix(id, 16).ok())
            {
                state.reports.insert(id, parse(&stored)?);
            } else if let Some(recipient) = key.strip_prefix(PARCELS) {
                state
                    .parcels
                    .insert(recipient.to_owned(), stored.value.clone());
            }
        }

        if state.record.is_some()
            || state
                .reports
                .values()
                .any(|report| !report.lacks.is_empty())
        {
            // After the record, so that a server which is missing here starts from this phase or a
            // later one.
            state.members = members(storage).await?;
            state.reports.retain(|id, _| state.members.contains_key(id));
        }
        Ok(state)
    }

    /// Whether Secrets are encrypted with a key that Kontiki manages.
    pub fn encrypts(&self) -> bool {
        self.key_names
            .as_ref()
            .is_some_and(|names| names.primary.is_some())
    }

    /// The names of the members that have not completed the current phase.
    pub fn laggards(&self) -> Vec<&str> {
        let step = self.record.as_ref().map(|record| &record.step);
        let is_behind = |id: &u64| self.reports.get(id).map(|report| &report.step) != step;
        self.members
            .iter()
            .filter(|(id, _)| is_behind(id))
            .map(|(_, name)| name.as_str())
            .collect()
    }

    /// Whether every member asks for this key.
    pub(super) fn is_lost(&self, name: &str) -> bool {
        let lacks = |id| {
            self.reports
                .get(id)
                .is_some_and(|report: &Report| report.lacks.iter().any(|key| key == name))
        };
        !self.members.is_empty() && self.members.keys().all(lacks)
    }

    /// Replaces or deletes the record, unless it has changed since it was read. Tells whether it
    /// had not.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn set_record(
        &self,
        storage: &Storage,
        record: Option<&Record>,
    ) -> Result<bool, RotationError> {
        let written = match record {
            Some(record) => {
                // A command that is killed during its check must not leave a rotation behind.
                let ttl_s = if record.phase == Phase::Check {
                    limits::ROTATION_CHECK_TTL_S
                } else {
                    0
                };
                storage
                    .update(RECORD, encode(record), self.record_revision, &[], ttl_s)
                    .await?
            }
            None => storage.delete(RECORD, self.record_revision).await?,
        };
        Ok(matches!(written, Written::Done(_)))
    }

    /// Writes the record and other values at once, unless another leader has acted since this was
    /// read.
    pub(super) async fn commit(
        &self,
        storage: &Storage,
        record: Option<&Record>,
        mut values: Vec<(String, Bytes)>,
    ) -> Result<(), RotationError> {
        values.extend(record.map(|record| (RECORD.to_owned(), encode(record))));
        let expected = [
            (RECORD, self.record_revision),
            (KEY_NAMES, self.key_names_revision),
            (TOKEN_KEY_END, self.token_key_end_revision),
        ];
        Ok(storage.put_all(&expected, values).await?)
    }
}

impl Report {
    pub(super) async fn publish(&self, storage: &Storage, id: u64) -> Result<(), StoreFailure> {
        storage
            .put_all(&[], vec![(format!("{REPORTS}{id:x}"), encode(self))])
            .await
    }
}

impl KeyNames {
    pub(super) fn entry(&self) -> (String, Bytes) {
        (KEY_NAMES.to_owned(), encode(self))
    }
}

pub(super) fn token_key_end(unix_s: Option<u64>) -> (String, Bytes) {
    (TOKEN_KEY_END.to_owned(), encode(&unix_s))
}

async fn members(storage: &Storage) -> Result<BTreeMap<u64, String>, StoreFailure> {
    let listed = storage
        .cluster()
        .member_list(pb::MemberListRequest { linearizable: true })
        .await?;

    // A member has no name until it has started.
    let name = |member: pb::Member| {
        if member.name.is_empty() {
            member.peer_ur_ls.join(",")
        } else {
            member.name
        }
    };
    Ok(listed
        .into_inner()
        .members
        .into_iter()
        .map(|member| (member.id, name(member)))
        .collect())
}

fn parse<T: DeserializeOwned>(stored: &Stored) -> Result<T, RotationError> {
    let key = String::from_utf8_lossy(&stored.key);
    serde_json::from_slice(&stored.value)
        .map_err(|error| RotationError::Invalid(format!("{key}: {error}")))
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("records serialize to JSON")
        .into()
}
