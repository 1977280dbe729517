//! Converts a data directory that `etcdutl snapshot restore` has written, so that scripts which
//! restore etcd keep working.
//!
//! A directory on which etcd has run is left alone: its database may lack entries of its log, and
//! differ from those of the other members. The original goes only once its replacement is durable,
//! and the next start finishes an interrupted conversion.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use kontiki_data_dir::durable;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use sha2::{Digest, Sha256};

use super::etcd_wal::{self, Founding};
use super::{BUILDING, Restore, RestoreError, at, build, install, token};
use crate::bolt::{BoltError, Db, Source, Value, schema};
use crate::config::identity::place_among;
use crate::engine::Step;
use crate::limits::RESTORED_LOG_BYTES_MAX;

const DATABASE: &str = "member/snap/db";
const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";
/// The original, from when its replacement is complete until that is in place.
const REPLACED: &str = "member.converted";

/// Does nothing to any other directory. Blocking.
///
/// # Errors
/// When the database is unusable or in use, or the disk fails.
pub fn convert(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), RestoreError> {
    let member = data_dir.join("member");
    let segment = wal_dir.unwrap_or(&member.join("wal")).join(FIRST_SEGMENT);
    let replaced = data_dir.join(REPLACED);

    if !replaced.exists() {
        if !data_dir.join(DATABASE).exists() {
            return Ok(());
        }
        let Some(founding) = read_founding(&segment).map_err(at(&segment))? else {
            return Ok(());
        };
        build_replacement(data_dir, wal_dir, founding)?;
        fs::rename(&member, &replaced).map_err(at(&member))?;
    }
    if !member.exists() {
        install(data_dir)?;
    }

    if wal_dir.is_some() && segment.exists() {
        fs::remove_file(&segment).map_err(at(&segment))?;
    }
    fs::remove_dir_all(&replaced).map_err(at(&replaced))
}

fn read_founding(segment: &Path) -> io::Result<Option<Founding>> {
    if !segment.exists() {
        return Ok(None);
    }

    let mut log = Vec::new();
    File::open(segment)?
        .take(RESTORED_LOG_BYTES_MAX)
        .read_to_end(&mut log)?;
    Ok(etcd_wal::founding(log.into()))
}

fn build_replacement(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    founding: Founding,
) -> Result<(), RestoreError> {
    let snapshot = data_dir.join(DATABASE);
    let file = File::open(&snapshot).map_err(at(&snapshot))?;
    if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK)
    {
        return Err(RestoreError::InUse(snapshot));
    }
    tracing::info!(dir = %data_dir.display(), "converting a data directory that etcdutl has restored");

    let db = Db::open(&file as &dyn Source)?;
    let restore = Restore {
        snapshot,
        data_dir: data_dir.to_owned(),
        wal_dir: wal_dir.map(Path::to_owned),
        name: founding.name,
        peers: founding.peers,
        token: token(&founding.cluster_id.to_string(), &sum_of_keys(&db)?),
        skip_hash_check: true,
        bump_revision: 0,
        mark_compacted: false,
    };
    let place = place_among(&restore.name, restore.peers.clone(), &restore.token);

    let building = data_dir.join(BUILDING);
    if building.exists() {
        fs::remove_dir_all(&building).map_err(at(&building))?;
    }
    durable::create_dir(&building).map_err(at(&building))?;
    let built = build(&restore, &place, &db, &building);
    if built.is_err() {
        // It may have filled the disk. The original error is the one to report.
        let _ = fs::remove_dir_all(&building);
    }
    built.map(drop)
}

/// Not of the file, whose pages etcdutl may arrange differently on each member.
fn sum_of_keys(db: &Db<'_, dyn Source + '_>) -> Result<Vec<u8>, BoltError> {
    let mut sum = Sha256::new();
    if let Some(keys) = db.bucket(&db.root(), schema::KEY.as_bytes())? {
        db.walk(&keys, &mut |revision, record| {
            sum.update(revision);
            if let Value::Plain(record) = record {
                sum.update(record);
            }
            Ok::<_, BoltError>(Step::Next)
        })?;
    }
    Ok(sum.finalize().to_vec())
}
