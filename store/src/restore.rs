//! Creates a member's data directory from a snapshot: the start of a new cluster with existing
//! data.
//!
//! The state database receives the snapshot's contents. The log is empty and starts after a virtual
//! entry, which is the same on every member restored from the same file and at which the membership
//! is the initial cluster. To Raft, each member looks as if it had just installed a snapshot, so
//! any of them can be elected. The directory is renamed to its final name last, so an interrupted
//! restore leaves nothing that could be started.
//!
//! The ids of the cluster and its members are derived from the flags and the snapshot. With the
//! flags alone, they would equal those of the cluster that the snapshot was taken from, whose
//! members would mistake this one for a member that has lost its log.

#![allow(clippy::disallowed_methods, reason = "writes a data directory")]

mod etcd_wal;
pub mod etcdutl;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use kontiki_api::etcdserverpb as pb;
use kontiki_data_dir::format::{self, FormatError};
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::bolt::import::{self, Changes, ImportError, Imported};
use crate::bolt::trailer::{self, TrailerError};
use crate::bolt::{BoltError, Db, Source};
use crate::cluster::Address;
use crate::cluster::join::{ListedMember, MemberList};
use crate::config::identity::{InitialMembership, place_among};
use crate::consensus::state_machine::Mark;
use crate::consensus::types::{Membership, StoredMembership, Vote, log_id};
use crate::engine::{Engine, EngineOptions};
use crate::ids::MemberId;
use crate::io::disk::LocalDisk;
use crate::io::random::SystemRandom;
use crate::member::{Peer, member_file};
use crate::wal::{Wal, WalOptions};
use crate::wal_format::EntryId;
use crate::wal_format::segment::Owner;
use crate::{codec, engine, limits};

/// The member's directory until it is complete.
const BUILDING: &str = "member.restoring";

/// Restores one member.
#[derive(Clone, Debug)]
pub struct Restore {
    pub snapshot: PathBuf,
    pub data_dir: PathBuf,
    /// The log's directory; inside the data directory by default.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    /// The members of the new cluster, this one included.
    pub peers: Vec<Peer>,
    pub token: String,
    /// Accept a file without a checksum, such as one copied from etcd's data directory.
    pub skip_hash_check: bool,
    pub bump_revision: i64,
    pub mark_compacted: bool,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub struct Restored {
    pub imported: Imported,
    /// The member's place in the new cluster.
    pub place: InitialMembership,
}

/// Why a restore failed. The messages about directories are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("data-dir {0:?} not empty or could not be read")]
    DataDir(PathBuf),
    #[error("wal-dir {0:?} exists")]
    WalDir(PathBuf),
    #[error("{path} is in use: stop etcd first, or save a snapshot from it", path = .0.display())]
    InUse(PathBuf),
    #[error("{path}: {source}", path = .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Trailer(#[from] TrailerError),
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("the log: {0}")]
    Log(String),
}

/// Restores one member. Blocking.
///
/// # Errors
/// When the snapshot is unusable or a directory is not empty. Partial results are removed.
pub fn restore(restore: &Restore) -> Result<Restored, RestoreError> {
    check_directories(restore)?;
    let snapshot = &restore.snapshot;
    let file = File::open(snapshot).map_err(at(snapshot))?;

    // bbolt locks a database while it is open; reading it then would not yield a consistent copy.
    if rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
        return Err(RestoreError::InUse(snapshot.clone()));
    }
    restore_from(restore, &file)
}

/// Works like [`restore`], with `snapshot` in place of the file.
///
/// # Errors
/// As [`restore`].
pub fn restore_from(restore: &Restore, snapshot: &dyn Source) -> Result<Restored, RestoreError> {
    check_directories(restore)?;
    let Restore {
        data_dir, wal_dir, ..
    } = restore;

    // Needed even if it is not checked: the new ids are derived from it.
    let sum = if restore.skip_hash_check {
        trailer::sum(snapshot)?
    } else {
        trailer::verify(snapshot)?
    };
    let place = place_among(
        &restore.name,
        restore.peers.clone(),
        &token(&restore.token, &sum),
    );
    let db = Db::open(snapshot)?;

    let existed = data_dir.exists();
    let building = data_dir.join(BUILDING);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&building)
        .map_err(at(&building))?;

    let built = build(restore, &place, &db, &building)
        .and_then(|imported| install(data_dir).map(|()| imported));
    if built.is_err() {
        // The original error is the one to report.
        let _ = fs::remove_dir_all(&building);
        let _ = wal_dir.as_ref().map(fs::remove_dir_all);
        if !existed {
            let _ = fs::remove_dir(data_dir);
        }
    }

    Ok(Restored {
        imported: built?,
        place,
    })
}

fn check_directories(
    Restore {
        data_dir, wal_dir, ..
    }: &Restore,
) -> Result<(), RestoreError> {
    if !is_free(data_dir) {
        return Err(RestoreError::DataDir(data_dir.clone()));
    }
    wal_dir
        .as_ref()
        .filter(|dir| dir.exists())
        .map_or(Ok(()), |dir| Err(RestoreError::WalDir(dir.clone())))
}

/// The token from which the ids are derived: the same on every member that restores the same
/// snapshot.
fn token(configured: &str, sum: &[u8]) -> String {
    let sum: String = sum.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{configured} restored from {sum}")
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}

fn is_free(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn build(
    restore: &Restore,
    place: &InitialMembership,
    db: &Db<'_, dyn Source + '_>,
    building: &Path,
) -> Result<Imported, RestoreError> {
    let first = first_entry(&place.peers);
    let state_dir = building.join("state");
    let imported = build_state(restore, &place.peers, db, &state_dir, first)?;

    let log_dir = restore
        .wal_dir
        .clone()
        .unwrap_or_else(|| building.join("log"));
    build_log(place, &log_dir, first)?;

    let listed = |(id, peer): (&MemberId, &Peer)| ListedMember {
        id: *id,
        name: peer.name.clone(),
        peer_urls: peer.peer_urls.clone(),
    };
    // The flags of the next start lead to other ids.
    let roster = MemberList {
        cluster: place.cluster_id,
        members: place.peers.iter().map(listed).collect(),
    };
    member_file::save(building, &roster).map_err(at(building))?;

    Ok(imported)
}

fn install(data_dir: &Path) -> Result<(), RestoreError> {
    let member = data_dir.join("member");
    fs::rename(data_dir.join(BUILDING), &member).map_err(at(&member))?;
    File::open(data_dir)
        .and_then(|dir| dir.sync_all())
        .map_err(at(data_dir))?;

    format::open(data_dir)?;
    Ok(())
}

/// The virtual entry that every member has applied but none holds. As in etcd's restore, its index
/// is that of the last of one entry per member, all in term 1.
fn first_entry(peers: &BTreeMap<MemberId, Peer>) -> EntryId {
    let first = peers.keys().next().expect("a cluster has a member");
    EntryId {
        term: 1,
        leader: first.0,
        index: peers.len() as u64,
    }
}

fn build_state(
    restore: &Restore,
    peers: &BTreeMap<MemberId, Peer>,
    db: &Db<'_, dyn Source + '_>,
    dir: &Path,
    first: EntryId,
) -> Result<Imported, RestoreError> {
    fs::create_dir(dir).map_err(at(dir))?;
    const GENERATION: u64 = 1;
    let options = EngineOptions {
        block_cache_bytes: 8 << 20,
        write_buffer_bytes: limits::RESTORE_BUFFER_BYTES,
    };
    let engine =
        Engine::open(&engine::generation_path(dir, GENERATION), options).map_err(at(dir))?;

    let Restore {
        bump_revision,
        mark_compacted,
        ..
    } = restore;
    let voters: BTreeSet<MemberId> = peers.keys().copied().collect();
    let nodes: BTreeMap<MemberId, Address> = peers
        .iter()
        .map(|(id, peer)| {
            (
                *id,
                Address {
                    peer_urls: peer.peer_urls.clone(),
                },
            )
        })
        .collect();
    let membership = Membership::new(vec![voters], nodes).expect("every voter has an address");
    let last = log_id(first);
    let mark = Mark {
        last: Some(last),
        membership: StoredMembership::new(Some(last), membership),
    };

    // Published from the start, as after etcd's restore.
    let member = |(id, peer): (&MemberId, &Peer)| pb::Member {
        id: id.0,
        name: peer.name.clone(),
        peer_ur_ls: peer.peer_urls.clone(),
        ..pb::Member::default()
    };
    let changes = Changes {
        members: peers.iter().map(member).collect(),
        applied: mark.applied(),
        bump_revision: *bump_revision,
        mark_compacted: *mark_compacted,
    };

    let imported = import::import(db, &engine, &changes)?;
    // The engine has no WAL, so only a flush makes the import durable.
    engine.flush().map_err(at(dir))?;
    drop(engine);
    engine::switch_generation(dir, GENERATION).map_err(at(dir))?;
    Ok(imported)
}

fn build_log(place: &InitialMembership, dir: &Path, first: EntryId) -> Result<(), RestoreError> {
    let options = WalOptions {
        dir: dir.to_owned(),
        owner: Owner {
            cluster: place.cluster_id.0,
            member: place.id.0,
        },
        segment_bytes: limits::LOG_SEGMENT_BYTES,
        cache_bytes: limits::LOG_CACHE_BYTES,
        fsync: true,
    };
    let wal = Wal::open(Arc::new(LocalDisk), &SystemRandom, options)
        .map_err(|error| RestoreError::Log(error.to_string()))?;

    wal.purge(first);
    // Jobs are written in order, so the vote's callback covers the purge too.
    let (done, durable) = mpsc::channel();
    let vote = Vote::new(first.term, MemberId(first.leader));
    wal.save_vote(
        codec::encode(&vote).into(),
        Box::new(move || done.send(()).unwrap_or_default()),
    );
    durable
        .recv()
        .map_err(|error| RestoreError::Log(error.to_string()))
}
