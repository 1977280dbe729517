//! Copies a snapshot while its keys are changed or left out, for moves between Kontiki and
//! kube-apiserver.
//!
//! The copy is compacted: it has only the latest version of each key, at its original revision.
//! Only the keys are held in memory.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use kontiki_api::mvccpb::KeyValue;
use prost::Message as _;

use super::schema::{self, FINISHED_COMPACTION, KEY, META, Pair, SCHEDULED_COMPACTION};
use super::{BoltError, Bucket, Db, Source, Value, Writer, trailer};
use crate::engine::Step;
use crate::mvcc::record::{Kind, Stamp};

/// Returns what the copy has in place of a key and its value.
pub type Edit<'a, E> = dyn FnMut(KeyValue) -> Result<Option<KeyValue>, E> + 'a;

/// The keys that exist at a snapshot's revision.
pub struct LiveKeys<'a, S: ?Sized> {
    db: &'a Db<'a, S>,
    records: Bucket,
    /// The stamp of each live key's last change, in ascending order.
    latest: Vec<Stamp>,
    revision: i64,
}

impl<'a, S: Source + ?Sized> LiveKeys<'a, S> {
    /// Reads all records.
    ///
    /// # Errors
    /// When the file is damaged or not etcd's.
    pub fn of(db: &'a Db<'a, S>) -> Result<Self, BoltError> {
        let records = db.bucket(&db.root(), KEY.as_bytes())?;
        let records = records.ok_or_else(|| wrong_record("missing"))?;

        let mut revision = compaction_floor(db)?;
        let mut latest: HashMap<Bytes, Stamp> = HashMap::new();
        db.walk(&records, &mut |key, value| {
            let (stamp, kind) = schema::parse_revision(KEY, key)?;
            revision = revision.max(stamp.main);

            let key = decode(&value)?.key;
            match kind {
                // A record without a key only marks a revision.
                Kind::Put if !key.is_empty() => latest.insert(key, stamp),
                Kind::Put | Kind::Delete => latest.remove(&key),
            };
            Ok::<_, BoltError>(Step::Next)
        })?;

        let mut latest: Vec<Stamp> = latest.into_values().collect();
        latest.sort_unstable();
        Ok(Self {
            db,
            records,
            latest,
            revision,
        })
    }

    pub fn count(&self) -> usize {
        self.latest.len()
    }

    /// Visits the keys in the order of their last changes.
    ///
    /// # Errors
    /// When the file is damaged, or `visit` fails.
    pub fn for_each<E: From<BoltError>>(
        &self,
        visit: &mut dyn FnMut(KeyValue) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_stamped(&mut |_, kv| visit(kv))
    }

    fn for_each_stamped<E: From<BoltError>>(
        &self,
        visit: &mut dyn FnMut(Stamp, KeyValue) -> Result<(), E>,
    ) -> Result<(), E> {
        self.db.walk(&self.records, &mut |key, value| {
            let (stamp, _) = schema::parse_revision(KEY, key)?;
            if self.latest.binary_search(&stamp).is_ok() {
                visit(stamp, decode(&value)?)?;
            }
            Ok(Step::Next)
        })
    }

    /// Writes a snapshot with its checksum into an empty file, which is also open for reading.
    ///
    /// # Errors
    /// When the original is damaged, or writing or `edit` fails.
    pub fn rewrite<E: From<BoltError>>(
        &self,
        file: &File,
        edit: &mut Edit<'_, E>,
    ) -> Result<(), E> {
        let mut writer = Writer::seeking(file).map_err(BoltError::Io)?;
        self.fill(&mut writer, edit)?;
        let size = writer.finish_file().map_err(BoltError::Io)?.size();

        let sum = trailer::sum(file)?;
        Ok(file.write_all_at(&sum, size).map_err(BoltError::Io)?)
    }

    fn fill<W: Write, E: From<BoltError>>(
        &self,
        writer: &mut Writer<W>,
        edit: &mut Edit<'_, E>,
    ) -> Result<(), E> {
        self.db.walk(&self.db.root(), &mut |name, value| {
            let Value::Bucket(bucket) = value else {
                return Ok(Step::Next);
            };

            writer.begin_bucket(name);
            if name == KEY.as_bytes() {
                self.fill_keys(writer, edit)?;
            } else {
                self.copy(writer, name, &bucket)?;
            }
            writer.end_bucket().map_err(BoltError::Io)?;
            Ok(Step::Next)
        })
    }

    fn fill_keys<W: Write, E: From<BoltError>>(
        &self,
        writer: &mut Writer<W>,
        edit: &mut Edit<'_, E>,
    ) -> Result<(), E> {
        let mut last = 0;
        self.for_each_stamped::<E>(&mut |stamp, kv| {
            if let Some(kv) = edit(kv)? {
                last = stamp.main;
                let (key, length) = schema::revision_key(stamp, Kind::Put);
                let put = writer.put(&key[..length], &kv.encode_to_vec());
                put.map_err(BoltError::Io)?;
            }
            Ok(())
        })?;

        // The revision must not go back with the keys that are left out.
        if self.revision > last {
            let put = writer.put(&schema::revision(self.revision), &[]);
            put.map_err(BoltError::Io)?;
        }
        Ok(())
    }

    fn copy<W: Write>(
        &self,
        writer: &mut Writer<W>,
        name: &[u8],
        bucket: &Bucket,
    ) -> Result<(), BoltError> {
        let mut pairs = pairs(self.db, bucket)?;
        if name == META.as_bytes() {
            pairs.retain(|(key, _)| !COMPACTIONS.contains(&key.as_slice()));
            let floor = schema::revision(self.revision);
            pairs.extend(COMPACTIONS.map(|key| (key.to_vec(), floor.to_vec())));
            pairs.sort();
        }

        for (key, value) in pairs {
            writer.put(&key, &value)?;
        }
        Ok(())
    }
}

const COMPACTIONS: [&[u8]; 2] = [FINISHED_COMPACTION, SCHEDULED_COMPACTION];

/// The floor is the snapshot's revision if the newest changes were deletions that have been
/// compacted.
fn compaction_floor<S: Source + ?Sized>(db: &Db<'_, S>) -> Result<i64, BoltError> {
    // An empty store is at revision 1.
    let mut floor = 1;
    if let Some(meta) = db.bucket(&db.root(), META.as_bytes())? {
        for (key, value) in pairs(db, &meta)? {
            if COMPACTIONS.contains(&key.as_slice()) {
                floor = floor.max(schema::parse_revision(META, &value)?.0.main);
            }
        }
    }
    Ok(floor)
}

fn pairs<S: Source + ?Sized>(db: &Db<'_, S>, bucket: &Bucket) -> Result<Vec<Pair>, BoltError> {
    let mut pairs = Vec::new();
    db.walk(bucket, &mut |key, value| {
        if let Value::Plain(value) = value {
            pairs.push((key.to_vec(), value.to_vec()));
        }
        Ok::<_, BoltError>(Step::Next)
    })?;
    Ok(pairs)
}

fn decode(value: &Value<'_>) -> Result<KeyValue, BoltError> {
    match value {
        Value::Plain(record) => KeyValue::decode(*record).map_err(wrong_record),
        Value::Bucket(_) => Err(wrong_record("contains a bucket")),
    }
}

fn wrong_record(what: impl std::fmt::Display) -> BoltError {
    BoltError::Schema {
        bucket: KEY,
        what: what.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::status;
    use super::*;

    /// One change per revision, from 2 on. `None` deletes.
    fn snapshot(changes: &[(&'static str, Option<&'static str>)]) -> Vec<u8> {
        let fill = |mut writer: Writer<Vec<u8>>| {
            writer.begin_bucket(KEY.as_bytes());
            for (revision, (key, value)) in (2..).zip(changes) {
                let kind = value.map_or(Kind::Delete, |_| Kind::Put);
                let (stamp, length) = schema::revision_key(Stamp::first(revision), kind);
                let kv = KeyValue {
                    key: (*key).into(),
                    value: value.unwrap_or_default().into(),
                    mod_revision: revision,
                    ..KeyValue::default()
                };
                writer.put(&stamp[..length], &kv.encode_to_vec()).unwrap();
            }
            writer.end_bucket().unwrap();
            writer.begin_bucket(META.as_bytes());
            writer.end_bucket().unwrap();
            writer.finish().unwrap()
        };

        let (layout, _) = fill(Writer::measuring(Vec::new()));
        fill(Writer::writing(Vec::new(), layout).unwrap()).1
    }

    #[test]
    fn a_copy_has_the_latest_versions_and_never_an_earlier_revision() {
        let original = snapshot(&[
            ("kept", Some("old")),
            ("deleted", Some("old")),
            ("kept", Some("new")),
            ("deleted", None),
            ("dropped", Some("old")),
        ]);
        let db = Db::open(&original[..]).unwrap();

        let copy = tempfile::tempfile().unwrap();
        let mut edit = |kv: KeyValue| {
            let value = kv.value.to_ascii_uppercase().into();
            Ok::<_, BoltError>((kv.key != "dropped").then_some(KeyValue { value, ..kv }))
        };
        let live = LiveKeys::of(&db).unwrap();
        live.rewrite(&copy, &mut edit).unwrap();

        trailer::verify(&copy).unwrap();
        let db = Db::open(&copy).unwrap();
        let mut found = Vec::new();
        let live = LiveKeys::of(&db).unwrap();
        live.for_each::<BoltError>(&mut |kv| {
            found.push((kv.key, kv.value, kv.mod_revision));
            Ok(())
        })
        .unwrap();

        assert_eq!(found, [("kept".into(), "NEW".into(), 4)]);
        assert_eq!(status::status(&db).unwrap().revision, 6);
        assert_eq!(compaction_floor(&db).unwrap(), 6);
    }
}
