//! Reads the [history](crate::history). The caller decides who may see it, and masks it.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::catalog::{Catalog, Kind};
use kontiki_schema::status::{ApiError, qualified_resource};
use serde_json::Value;

use super::journal::Journal;
use super::{Api, ObjectKey};
use crate::history::record::{Pool, RecordKey};
use crate::history::{Change, Subject, Verb, Write};
use crate::limits;
use crate::storage::Stored;

const NAMESPACES: &str = "/registry/namespaces/";

/// A record whose value has not been read yet.
pub(crate) struct Listed {
    pub version: i64,
    pub record: RecordKey,
    pub(super) key: Bytes,
}

impl Journal {
    pub(crate) fn keeps_history(&self) -> bool {
        self.recorder.budget > 0
    }

    /// The history has nothing from before this time.
    pub(crate) fn retention_start(&self) -> Timestamp {
        let unix_us = self.recorder.oldest_kept_us().try_into();
        Timestamp::from_microsecond(unix_us.unwrap_or(0)).unwrap_or_default()
    }

    /// The records since a time whose subject is wanted, oldest first.
    pub(crate) async fn list_records(
        &self,
        since_us: u64,
        is_wanted: impl Fn(&Subject) -> bool,
    ) -> Result<Vec<Listed>, ApiError> {
        // Servers that have not restarted yet may still add some.
        if !self.keeps_history() {
            return Ok(Vec::new());
        }

        let mut listed = Vec::new();
        for pool in Pool::ALL {
            let start = pool.start(since_us.max(self.recorder.oldest_kept_us()));
            for (key, version) in self.storage.keys(pool.prefix(), &start).await? {
                let record = RecordKey::decode(&key).filter(|record| is_wanted(&record.subject));
                // A copy, which does not hold on to the whole response.
                listed.extend(record.map(|record| Listed {
                    version,
                    record,
                    key: Bytes::copy_from_slice(&key),
                }));
            }
        }

        listed.sort_unstable_by_key(|listed| listed.version);
        Ok(listed)
    }

    /// Reads the listed records. A record that has been trimmed meanwhile is left out.
    pub(crate) async fn read_records(&self, listed: &[Listed]) -> Result<Vec<Change>, ApiError> {
        let reads: Vec<_> = listed
            .iter()
            .map(|listed| self.storage.get(listed.key.clone()))
            .collect();
        let values: Vec<_> = futures::stream::iter(reads)
            .buffered(limits::RECORDS_READS_AT_ONCE)
            .try_collect()
            .await?;

        let catalog = self.caches.catalog();
        let change = |(listed, (stored, _)): (&Listed, (Option<Stored>, i64))| {
            let Listed {
                version, record, ..
            } = listed;
            let time = Timestamp::from_microsecond(record.unix_us.try_into().ok()?).ok()?;
            let write = self.open_record(&catalog, &record.subject, &stored?);
            Some(Change {
                version: *version,
                time,
                subject: record.subject.clone(),
                write,
            })
        };
        Ok(listed.iter().zip(values).filter_map(change).collect())
    }

    fn open_record(&self, catalog: &Catalog, subject: &Subject, stored: &Stored) -> Write {
        let kind = versions(catalog, &subject.resource).next();
        let plain = match kind {
            Some(kind) => self.storage.encryption().try_open(kind, stored),
            None => Some(stored.value.clone()),
        };

        plain
            .and_then(|plain| serde_json::from_slice(&plain).ok())
            .unwrap_or_else(|| Write {
                verb: Verb::Updated,
                user: String::new(),
                api_version: String::new(),
                kind: kind.map_or(&subject.resource, |kind| &kind.kind).clone(),
                admission_us: 0,
                before: Value::Null,
                after: Value::Null,
                omitted: Some("this server cannot decrypt its record".to_owned()),
                provenance: Default::default(),
            })
    }
}

impl Api {
    /// The object as it is now, in the API version of its newest change if that is still served.
    pub(crate) async fn present(
        &self,
        subject: &Subject,
        newest: &Write,
    ) -> Result<Option<(Arc<Kind>, Option<Value>)>, ApiError> {
        let catalog = self.catalog();
        let served: Vec<_> = versions(&catalog, &subject.resource).collect();
        let same = served
            .iter()
            .find(|kind| kind.api_version() == newest.api_version);
        let Some(kind) = same.or(served.first()).map(|kind| Arc::clone(kind)) else {
            return Ok(None);
        };

        let key = ObjectKey::new(
            &kind,
            kind.namespaced.then_some(&*subject.namespace),
            &subject.name,
        );
        match self.read(key).await {
            Ok((object, _)) => Ok(Some((kind, Some(object)))),
            Err(error) if error.code == 404 => Ok(Some((kind, None))),
            Err(error) => Err(error),
        }
    }

    /// The revision at which each namespace was created.
    pub(crate) async fn namespace_creations(&self) -> Result<HashMap<String, i64>, ApiError> {
        let keys = self.inner.storage.keys(NAMESPACES, NAMESPACES).await?;
        let created = |(key, revision): (Bytes, i64)| {
            (
                String::from_utf8_lossy(&key[NAMESPACES.len()..]).into(),
                revision,
            )
        };
        Ok(keys.into_iter().map(created).collect())
    }

    /// Gives the resource its full name, and drops the namespace of a cluster-scoped one. `None` if
    /// it is not served.
    pub(crate) fn resolve(&self, subject: &mut Subject) -> Option<Arc<Kind>> {
        let catalog = self.catalog();
        let given = subject.resource.to_lowercase();
        let (name, group) = given
            .split_once('.')
            .map_or((&*given, None), |(name, group)| (name, Some(group)));

        let is_meant = |kind: &&Arc<Kind>| {
            let mut names = [&kind.resource, &kind.singular]
                .into_iter()
                .chain(&kind.short_names);
            let is_named = names.any(|known| known == name) || kind.kind.eq_ignore_ascii_case(name);
            kind.is_stored()
                && !name.is_empty()
                && is_named
                && group.is_none_or(|group| group == kind.group)
        };

        let Some(kind) = catalog.kinds().iter().find(is_meant) else {
            subject.resource = given;
            return None;
        };
        subject.resource = qualified_resource(&kind.group, &kind.resource);
        if !kind.namespaced && !subject.name.is_empty() {
            subject.namespace.clear();
        }
        Some(kind.clone())
    }
}

/// The served versions of a resource such as `deployments.apps`.
fn versions<'a>(catalog: &'a Catalog, resource: &'a str) -> impl Iterator<Item = &'a Arc<Kind>> {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    catalog
        .with_resource(resource)
        .filter(move |kind| kind.group == group)
}
