//! Imports etcd's bbolt file into a state database: all records with their revisions, leases, users
//! and roles, and the compaction floor.
//!
//! As in etcd's own restore, members, alarms and the cluster version belong to the old cluster and
//! are skipped, and leases restart with their full TTL.

use std::io;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use prost::Message;

use super::schema::{self, StoredLease};
use super::{BoltError, Db, Source, Value};
use crate::engine::{Batch, Engine, Family, Step};
use crate::limits::IMPORT_BATCH_BYTES;
use crate::mvcc::record::{self, Kind, Stamp};
use crate::state::Applied;
use crate::state::auth_records::AuthRecords;
use crate::state::watermark::Watermark;

/// How the imported state differs from the file.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// The members of the new cluster.
    pub members: Vec<pb::Member>,
    /// The log position at which the new cluster starts.
    pub applied: Applied,
    /// The number of revisions to skip, so that clients never see a revision of the old cluster
    /// reused.
    pub bump_revision: i64,
    /// Whether to mark all history as compacted, so that watchers start over.
    pub mark_compacted: bool,
}

/// The result of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    pub revision: i64,
    /// -1 if nothing was compacted.
    pub compact_revision: i64,
    pub records: u64,
    pub leases: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error("state database: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

/// Fills an empty database. The result is durable after the next flush.
///
/// # Errors
/// When the file is damaged or not etcd's, or when writing to the database fails.
pub fn import<S: Source + ?Sized>(
    db: &Db<'_, S>,
    engine: &Engine,
    changes: &Changes,
) -> Result<Imported, ImportError> {
    let mut import = Import {
        db,
        engine,
        batch: Batch::default(),
        imported: Imported::default(),
    };
    import.imported.compact_revision = import.compact_revision()?;
    import.records()?;
    import.leases()?;
    import.auth()?;

    let Changes {
        members,
        applied,
        bump_revision,
        mark_compacted,
    } = changes;
    for member in members {
        let bytes = member.encode_to_vec();
        import
            .batch
            .put(Family::Members, &member.id.to_be_bytes(), &bytes);
    }

    let mut imported = import.imported;
    // The newest changes may have been tombstones that compaction has removed.
    let newest = imported.revision.max(imported.compact_revision).max(1);
    let bumped = newest.checked_add(*bump_revision);
    imported.revision =
        bumped.ok_or_else(|| ImportError::Refused("--bump-revision is too large".to_owned()))?;
    if *mark_compacted {
        imported.compact_revision = imported.revision;
    }

    Watermark {
        revision: imported.revision,
        floor: imported.compact_revision,
        applied: applied.clone(),
    }
    .put(&mut import.batch);
    engine.write(import.batch)?;
    Ok(imported)
}

/// Called with the import, a key and a value.
type VisitPair<'a, I> = dyn FnMut(&mut I, &[u8], &[u8]) -> Result<(), ImportError> + 'a;

struct Import<'a, S: ?Sized> {
    db: &'a Db<'a, S>,
    engine: &'a Engine,
    batch: Batch,
    imported: Imported,
}

impl<S: Source + ?Sized> Import<'_, S> {
    /// Visits the pairs of a bucket; returns false if the bucket is missing.
    fn pairs(
        &mut self,
        bucket: &'static str,
        visit: &mut VisitPair<'_, Self>,
    ) -> Result<bool, ImportError> {
        let Some(found) = self.db.bucket(&self.db.root(), bucket.as_bytes())? else {
            return Ok(false);
        };
        self.db.walk(&found, &mut |key, value| {
            if let Value::Plain(value) = value {
                visit(self, key, value)?;
            }
            Ok::<_, ImportError>(Step::Next)
        })?;
        Ok(true)
    }

    fn compact_revision(&mut self) -> Result<i64, ImportError> {
        let mut floor = -1;
        self.pairs(schema::META, &mut |_, key, value| {
            // A compaction that was only scheduled counts too: its revisions may be partly gone.
            if key == schema::SCHEDULED_COMPACTION || key == schema::FINISHED_COMPACTION {
                floor = floor.max(schema::parse_revision(schema::META, value)?.0.main);
            }
            Ok(())
        })?;
        Ok(floor)
    }

    fn records(&mut self) -> Result<(), ImportError> {
        let mut last = None;
        let found = self.pairs(schema::KEY, &mut |import, key, value| {
            let (stamp, kind) = schema::parse_revision(schema::KEY, key)?;
            // Equal stamps would overwrite each other in the database.
            if last >= Some(stamp) {
                return Err(wrong(stamp, "is duplicated or out of order").into());
            }
            last = Some(stamp);
            import.imported.revision = stamp.main;
            import.record(stamp, kind, value)
        })?;

        if found {
            Ok(())
        } else {
            Err(BoltError::Schema {
                bucket: schema::KEY,
                what: "missing".to_owned(),
            }
            .into())
        }
    }

    fn record(&mut self, stamp: Stamp, kind: Kind, value: &[u8]) -> Result<(), ImportError> {
        let kv = KeyValue::decode(value).map_err(|error| wrong(stamp, &error.to_string()))?;
        if kv.key.is_empty() {
            // A placeholder for a revision without changes, left by a restore with a bumped
            // revision.
            return Ok(());
        }

        let kv = match kind {
            // etcd's tombstones have only the key; ours have the revision too.
            Kind::Delete => KeyValue {
                key: kv.key,
                mod_revision: stamp.main,
                ..KeyValue::default()
            },
            Kind::Put if kv.mod_revision != stamp.main => {
                return Err(wrong(
                    stamp,
                    &format!("contains a change of revision {}", kv.mod_revision),
                )
                .into());
            }
            Kind::Put => kv,
        };

        self.batch.put(
            Family::Records,
            &stamp.to_bytes(),
            &record::encode(kind, &kv),
        );
        self.imported.records += 1;
        self.write_if_full()
    }

    fn leases(&mut self) -> Result<(), ImportError> {
        self.pairs(schema::LEASE, &mut |import, _, value| {
            let lease = StoredLease::decode(value).map_err(|error| BoltError::Schema {
                bucket: schema::LEASE,
                what: error.to_string(),
            })?;
            let id = lease.id.to_be_bytes();
            let ttl = lease.ttl.to_be_bytes();
            import.batch.put(Family::Leases, &id, &ttl);
            import.imported.leases += 1;
            import.write_if_full()
        })?;
        Ok(())
    }

    fn auth(&mut self) -> Result<(), ImportError> {
        let mut contents = AuthRecords::default();
        for bucket in [schema::AUTH, schema::AUTH_ROLES, schema::AUTH_USERS] {
            self.pairs(bucket, &mut |_, key, value| {
                Ok(contents.take(bucket, key, value)?)
            })?;
        }

        let stored = contents.put(&mut self.batch);
        stored.map_err(|error| ImportError::Refused(error.to_string()))
    }

    fn write_if_full(&mut self) -> Result<(), ImportError> {
        if self.batch.size_in_bytes() >= IMPORT_BATCH_BYTES {
            self.engine.write(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }
}

fn wrong(stamp: Stamp, what: &str) -> BoltError {
    BoltError::Schema {
        bucket: schema::KEY,
        what: format!("revision {}/{} {what}", stamp.main, stamp.sub),
    }
}
