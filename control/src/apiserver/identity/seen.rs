//! Notices a restore with etcd's tools, which keep the store's ID if they get the same flags.
//!
//! The store's revision proves nothing, since such a restore may raise it. That of a key goes back
//! in any case. So the servers write the identity's record again now and then, and each keeps on
//! its own disk how far the record had got.

#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};

use kontiki_data_dir::durable;
use serde::{Deserialize, Serialize};

use crate::limits::IDENTITY_CHECKS_PER_WRITE;

/// In a server's data directory.
pub const SEEN_FILE: &str = "cluster-seen";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub store_id: u64,
    pub epoch: u64,
    /// Of the record's last write.
    pub revision: i64,
}

pub(super) struct Seen {
    file: PathBuf,
    latest: Option<Position>,
    /// For how many checks the record has stayed there.
    repeats: u32,
}

impl Seen {
    /// A server without the file, such as a new one, leaves the noticing to the others.
    pub(super) fn read(data_dir: &Path) -> Self {
        let file = data_dir.join(SEEN_FILE);
        let bytes = std::fs::read(&file).unwrap_or_default();
        Self {
            file,
            latest: serde_json::from_slice(&bytes).ok(),
            repeats: 0,
        }
    }

    /// Whether this store has had a later record.
    pub(super) fn is_past(&self, found: Position) -> bool {
        self.latest.is_some_and(|latest| {
            found.store_id == latest.store_id
                && (found.epoch, found.revision) < (latest.epoch, latest.revision)
        })
    }

    /// Remembers what a check has found. Returns whether the record is due to be written again.
    pub(super) async fn note(&mut self, found: Position) -> bool {
        if self.latest.replace(found) == Some(found) {
            self.repeats += 1;
            return self.repeats >= IDENTITY_CHECKS_PER_WRITE;
        }
        self.repeats = 0;

        let file = self.file.clone();
        let write = move || durable::write(&file, &serde_json::to_vec(&found)?);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot record how far the store has got");
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(store_id: u64, epoch: u64, revision: i64) -> Position {
        Position {
            store_id,
            epoch,
            revision,
        }
    }

    #[tokio::test]
    async fn a_restarted_server_knows_an_older_record_of_the_same_store() {
        let dir = tempfile::tempdir().unwrap();
        Seen::read(dir.path()).note(position(1, 20, 500)).await;

        let seen = Seen::read(dir.path());

        for (found, is_past) in [
            (position(1, 20, 499), true),
            (position(1, 19, 900), true),
            (position(1, 20, 500), false),
            (position(1, 21, 3), false),
            (position(2, 20, 499), false),
        ] {
            assert_eq!(seen.is_past(found), is_past, "{found:?}");
        }
    }

    #[tokio::test]
    async fn the_record_is_due_only_if_no_server_has_written_it_for_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let mut seen = Seen::read(dir.path());
        for _ in 0..IDENTITY_CHECKS_PER_WRITE {
            assert!(!seen.note(position(1, 20, 500)).await);
        }

        assert!(seen.note(position(1, 20, 500)).await);
        assert!(!seen.note(position(1, 20, 501)).await);
    }
}
