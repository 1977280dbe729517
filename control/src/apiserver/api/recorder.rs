//! Adds the [history](crate::history)'s record to the transaction of a write.
//!
//! A write never fails for its record: one that is too large loses its content, and a full store
//! deletes without one, which opens a [gap](super::gaps).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kontiki_rules::keywords::{ConditionStatus, Keyword, RestartPolicy};
use kontiki_schema::status::{ApiError, qualified_resource};
use kontiki_schema::typed::{self, batch_v1, core_v1};
use serde_json::Value;
use tokio::sync::Notify;

use super::journal::Journal;
use super::{ObjectKey, WriteOptions};
use crate::apiserver::subresource::Subresource;
use crate::history::record::{GAP_LIST_IS_COMPLETE, Pool, RecordKey, is_recorded, weight};
use crate::history::{Provenance, Subject, Verb, Write, delta};
use crate::storage::{Precondition, StoreFailure, Written};
use crate::{clock, limits};

#[derive(Debug)]
pub(super) struct Recorder {
    /// The most bytes that each pool may hold. With 0, no history is kept.
    pub budget: usize,
    retention: Duration,
    /// What this server has added to each pool since it last trimmed it.
    added: [AtomicUsize; Pool::ALL.len()],
    pub has_grown: Notify,
    pub has_opened_gap: Notify,
}

impl Recorder {
    pub(super) fn new(size_max: usize, retention: Duration) -> Self {
        Self {
            budget: size_max / Pool::ALL.len(),
            retention,
            added: Default::default(),
            has_grown: Notify::new(),
            has_opened_gap: Notify::new(),
        }
    }

    pub(super) fn oldest_kept_us(&self) -> u64 {
        clock::unix_us().saturating_sub(self.retention.as_micros().try_into().unwrap_or(u64::MAX))
    }

    pub(super) fn count_anew(&self, pool: Pool) {
        self.added[pool as usize].store(0, Ordering::Relaxed);
    }

    pub(super) fn is_due(&self, pool: Pool) -> bool {
        self.added[pool as usize].load(Ordering::Relaxed)
            > self.budget / limits::RECORDS_TRIMS_PER_BUDGET
    }
}

/// A conditional write of an object, and what it changes.
pub(super) struct Transaction<'a> {
    pub key: ObjectKey<'a>,
    pub options: &'a WriteOptions,
    pub old: Option<&'a Value>,
    /// The new object, and its stored form. `None` deletes.
    pub new: Option<(&'a Value, Bytes)>,
    /// The revision of the old object; 0 for a create.
    pub expected: i64,
    pub preconditions: Vec<Precondition>,
}

impl Journal {
    pub(super) async fn transact(
        &self,
        mut transaction: Transaction<'_>,
    ) -> Result<Written, ApiError> {
        let record = self.record(&transaction).await;
        let without_record = transaction.preconditions.len();
        transaction.preconditions.extend(record);

        let Transaction {
            key,
            new,
            expected,
            mut preconditions,
            ..
        } = transaction;
        let value = new.map(|(_, bytes)| bytes);
        let ttl_s = match value {
            Some(_) => key.kind.strategy.storage_ttl_s().unwrap_or(0),
            None => 0,
        };
        let store = &self.storage;
        let path = || Bytes::from(key.storage_key());
        let mut written = store
            .write(path(), value.clone(), expected, &preconditions, ttl_s)
            .await;

        // The history must never be the reason that a write fails for its size.
        if let Err(failure) = &written
            && preconditions.len() > without_record
            && is_for_size(failure, value.is_none())
        {
            preconditions.truncate(without_record);
            preconditions.extend(value.is_none().then(opening_gap));
            written = store
                .write(path(), value, expected, &preconditions, ttl_s)
                .await;
        }

        if let Some(Precondition::Delete { .. }) = preconditions.last() {
            self.recorder.has_opened_gap.notify_one();
        }
        Ok(written?)
    }

    /// Returns the additions to the transaction that store the record, if the write gets one.
    async fn record(&self, transaction: &Transaction<'_>) -> Vec<Precondition> {
        let recorder = &self.recorder;
        let key = transaction.key;
        if recorder.budget == 0 {
            return Vec::new();
        }

        let unix_us = clock::unix_us();
        let Some((mut write, object)) = describe(transaction, unix_us) else {
            return Vec::new();
        };

        let encode = |write: &Write| serde_json::to_vec(write).expect("JSON values serialize");
        let mut plain = encode(&write);
        let stored_size = transaction.new.as_ref().map_or(0, |(_, bytes)| bytes.len());
        if plain.len() + stored_size > limits::RECORDS_TRANSACTION_SIZE_MAX
            || plain.len() > recorder.budget / 4
        {
            write.before = Value::Null;
            write.after = Value::Null;
            write.omitted = Some("too large to keep".into());
            write.provenance.managers.clear();
            plain = encode(&write);
        }

        let subject = Subject {
            resource: qualified_resource(&key.kind.group, &key.kind.resource),
            namespace: key.namespace.unwrap_or_default().to_owned(),
            name: key.name.to_owned(),
        };
        let pool = Pool::of(key.kind, object);
        let size = plain.len();
        let record_key = RecordKey {
            pool,
            unix_us,
            size,
            is_automatic: write.is_automatic(),
            subject,
        };
        let path = record_key.encode();

        // Only a deletion gets this far without the encryption key.
        let Ok((value, fence)) = self
            .storage
            .encryption()
            .seal(key.kind, path.as_bytes(), plain.into())
            .await
        else {
            return vec![opening_gap()];
        };

        recorder.added[pool as usize].fetch_add(weight(size), Ordering::Relaxed);
        if recorder.is_due(pool) {
            recorder.has_grown.notify_one();
        }

        fence
            .into_iter()
            .chain([Precondition::Put {
                key: path.into(),
                value,
            }])
            .collect()
    }
}

/// Takes the place of a deletion's record.
fn opening_gap() -> Precondition {
    Precondition::Delete {
        key: GAP_LIST_IS_COMPLETE.into(),
    }
}

/// Whether the store has refused a transaction that it may take without the record.
fn is_for_size(failure: &StoreFailure, deletes: bool) -> bool {
    matches!(failure, StoreFailure::TooLarge(_)) || (deletes && *failure == StoreFailure::NoSpace)
}

/// Returns the record's content and the newest state of the object, or `None` if the history leaves
/// the write out.
fn describe<'a>(transaction: &Transaction<'a>, unix_us: u64) -> Option<(Write, &'a Value)> {
    let Transaction {
        key, options, old, ..
    } = *transaction;
    let new = transaction.new.as_ref().map(|(object, _)| *object);
    let is_marked = |object: &Value| typed::metadata(object).deletion_timestamp().is_some();
    let verb = match (old, new) {
        (None, _) => Verb::Created,
        (Some(_), None) => Verb::Deleted,
        (Some(old), Some(new)) if is_marked(new) && !is_marked(old) => Verb::Deleting,
        (Some(_), Some(_)) if is_status(&options.subresource) => return None,
        (Some(_), Some(_)) => Verb::Updated,
    };
    if !is_recorded(key.kind, verb, &options.user.name) {
        return None;
    }

    let (before, after) = match (old, new) {
        (Some(old), Some(new)) => delta::between(old, new)?,
        (Some(old), None) => (delta::essence(old), Value::Null),
        // A creation's content is derived from the later changes when it is read.
        (None, _) => (Value::Null, Value::Null),
    };

    let admission_us = options
        .received_us
        .map_or(0, |received_us| unix_us.saturating_sub(received_us));
    let write = Write {
        verb,
        user: options.user.name.clone(),
        api_version: key.kind.api_version(),
        kind: key.kind.kind.clone(),
        admission_us,
        before,
        after,
        omitted: None,
        provenance: provenance(transaction),
    };
    Some((write, new.or(old)?))
}

fn provenance(transaction: &Transaction<'_>) -> Provenance {
    let kind = transaction.key.kind;
    let new = transaction.new.as_ref().map(|(object, _)| *object);
    let restoration = transaction.options.restoration.as_ref();
    let mut provenance = Provenance {
        undoes: restoration
            .map(|restoration| restoration.undoes.clone())
            .unwrap_or_default(),
        ..Provenance::default()
    };
    // Most writes update objects that a controller owns, and no tool applies those.
    let Some(old) = transaction
        .old
        .filter(|old| new.is_none() || Pool::of(kind, old) != Pool::Owned)
    else {
        return provenance;
    };

    let ownership = |object| {
        managers(object)
            .map(|entry| ["manager", "operation", "fieldsV1"].map(|field| &entry[field]))
    };
    if Pool::of(kind, old) != Pool::Owned && new.is_none_or(|new| ownership(old).ne(ownership(new)))
    {
        provenance.managers = managers(old).cloned().collect();
    }

    if new.is_none() {
        typed::metadata(old).uid().clone_into(&mut provenance.uid);
        provenance.is_finished = is_finished(&kind.group, &kind.resource, old);
    }
    provenance
}

/// Returns the entries of `managedFields`, except those of the status, which the history omits.
fn managers(object: &Value) -> impl Iterator<Item = &Value> {
    let entries = typed::metadata(object).managed_fields().iter();
    entries
        .filter(|entry| !is_status(entry.subresource()))
        .map(|entry| entry.json())
}

fn is_status(subresource: &str) -> bool {
    Subresource::parse(subresource) == Some(Subresource::Status)
}

fn is_finished(group: &str, resource: &str, object: &Value) -> bool {
    match (group, resource) {
        // A deletion ends a running pod too, but one that always restarts had not finished.
        ("", "pods") => {
            let pod = core_v1::Pod::of(object);
            matches!(pod.status().phase(), "Succeeded" | "Failed")
                && !RestartPolicy::Always.is(pod.spec().restart_policy())
        }
        ("batch", "jobs") => {
            batch_v1::Job::of(object)
                .status()
                .conditions()
                .iter()
                .any(|condition| {
                    matches!(condition.type_(), "Complete" | "Failed")
                        && ConditionStatus::True.is(condition.status())
                })
        }
        _ => false,
    }
}
