//! Runs openraft's storage test suite on our adapters, with an in-memory stub and with the real
//! state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::requests::Requests;
use super::state_machine::Machine;
use super::types::{Entry, Payload, Types, log_id};
use super::{StateMachine, Storage};
use crate::command::{Command, Reply, Response};
use crate::engine;
use crate::ids::MemberId;
use crate::io::checkpoint::Checkpoints;
use crate::io::disk::LocalDisk;
use crate::io::random::SystemRandom;
use crate::state::watermark::read_applied;
use crate::state::{Applied, Context, State, StateOptions};
use crate::wal::{Wal, WalOptions};
use crate::wal_format::EntryId;
use crate::wal_format::segment::Owner;

/// A state machine without data: it stores only its position.
#[derive(Default)]
struct Marked {
    applied: Applied,
    committed: MarkedStorage,
}

#[derive(Clone, Default)]
struct MarkedStorage(Arc<Mutex<Applied>>);

impl StateMachine for Marked {
    type Storage = MarkedStorage;

    fn applied(&self) -> &Applied {
        &self.applied
    }

    fn apply(&mut self, _context: &Context, _command: &Command) -> Reply {
        Ok(Response::PublishMember)
    }

    fn commit(&mut self, applied: Applied) {
        *self.committed.0.lock() = applied.clone();
        self.applied = applied;
    }

    fn storage(&self) -> MarkedStorage {
        self.committed.clone()
    }

    fn install(&mut self, dir: &Path) -> io::Result<()> {
        let index = std::fs::read(dir.join("index"))?;
        let consensus = Bytes::from(std::fs::read(dir.join("mark"))?);
        let index = u64::from_le_bytes(index.try_into().map_err(|_| io::ErrorKind::InvalidData)?);
        self.commit(Applied {
            index: crate::ids::LogIndex(index),
            consensus,
        });
        Ok(())
    }
}

impl Storage for MarkedStorage {
    fn flush(&self) -> io::Result<Applied> {
        Ok(self.0.lock().clone())
    }

    fn checkpoint(&self, dir: &Path) -> io::Result<Applied> {
        let applied = self.0.lock().clone();
        std::fs::create_dir(dir)?;
        std::fs::write(dir.join("index"), applied.index.0.to_le_bytes())?;
        std::fs::write(dir.join("mark"), &applied.consensus)?;
        Ok(applied)
    }

    fn unflushed_bytes(&self) -> u64 {
        0
    }
}

fn log(dir: &Path) -> LogStore {
    let options = WalOptions {
        dir: dir.join("log"),
        owner: Owner {
            cluster: 1,
            member: 2,
        },
        segment_bytes: 16 << 10,
        cache_bytes: 2 << 10,
        fsync: false,
    };
    LogStore::new(
        Arc::new(Wal::open(Arc::new(LocalDisk), &SystemRandom, options).unwrap()),
        MemberId(1),
    )
}

struct OnMarked;

impl StoreBuilder<Types, LogStore, Machine<Marked>, tempfile::TempDir> for OnMarked {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, Machine<Marked>), openraft::StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let checkpoints = Checkpoints::open(dir.path().join("checkpoints")).unwrap();
        let log = log(dir.path());
        let machine = Machine::new(
            Marked::default(),
            checkpoints,
            Requests::new(MemberId(1), 0),
        )
        .unwrap();
        Ok((dir, log, machine))
    }
}

struct OnState;

impl StoreBuilder<Types, LogStore, Machine<State>, tempfile::TempDir> for OnState {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, Machine<State>), openraft::StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let checkpoints = Checkpoints::open(dir.path().join("checkpoints")).unwrap();
        let log = log(dir.path());
        let state = State::open(&dir.path().join("state"), StateOptions::default()).unwrap();
        let machine = Machine::new(state, checkpoints, Requests::new(MemberId(1), 0)).unwrap();
        Ok((dir, log, machine))
    }
}

/// All source files below `dir` that mention openraft.
fn naming_openraft(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let named = entries.flat_map(|path| match path.is_dir() {
        true => naming_openraft(&path),
        false if std::fs::read_to_string(&path).unwrap().contains("openraft") => vec![path],
        false => Vec::new(),
    });
    named.collect()
}

#[test]
fn only_this_module_names_openraft() {
    let sources = Path::new("src");
    let (own, folder) = (sources.join("consensus.rs"), sources.join("consensus"));
    let mut naming = naming_openraft(sources);
    assert!(naming.contains(&own), "the source directory is readable");
    naming.retain(|path| *path != own && !path.starts_with(&folder));
    assert_eq!(
        naming,
        [""; 0].map(PathBuf::from),
        "use `consensus::raft` instead"
    );
}

#[test]
fn openrafts_storage_suite_passes_with_a_stub_state() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime
        .block_on(async { Suite::test_all(OnMarked).await })
        .unwrap();
}

#[test]
fn openrafts_storage_suite_passes_with_the_real_state() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime
        .block_on(async { Suite::test_all(OnState).await })
        .unwrap();
}

/// At startup, Raft replays the log and then asks for the snapshot, up to which it may purge the
/// log.
#[tokio::test]
async fn the_snapshot_after_a_replay_survives_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let open = || State::open(&dir.path().join("state"), StateOptions::default()).unwrap();
    let checkpoints = Checkpoints::open(dir.path().join("checkpoints")).unwrap();
    let mut machine = Machine::new(open(), checkpoints, Requests::new(MemberId(1), 0)).unwrap();
    let last = log_id(EntryId {
        term: 1,
        leader: 1,
        index: 7,
    });
    let replayed = Entry {
        log_id: last,
        payload: Payload::Blank,
    };
    machine
        .apply(futures::stream::iter([Ok((replayed, None))]))
        .await
        .unwrap();

    let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(last));
    // A crash leaves the files as they are now.
    let state = dir.path().join("state");
    let files =
        engine::generation_path(&state, engine::current_generation(&state).unwrap().unwrap());
    assert_eq!(read_applied(&files).unwrap().index.0, last.index);
}
