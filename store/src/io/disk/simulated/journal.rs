//! What a simulated disk holds: the page cache, the durable image, and the operations between the
//! two.
//!
//! Changes of names reach the disk in order, as in ext4 and XFS. Writes reach it in any order until
//! their file is synced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) type Inode = usize;

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Write {
        file: Inode,
        offset: usize,
        bytes: Vec<u8>,
    },
    Sync {
        file: Inode,
    },
    /// Names a file, or a directory if there is none.
    Link {
        path: PathBuf,
        file: Option<Inode>,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Remove {
        tree: PathBuf,
    },
    SyncDir {
        dir: PathBuf,
    },
}

impl Operation {
    pub(super) fn changes_names(&self) -> bool {
        matches!(
            self,
            Self::Link { .. } | Self::Rename { .. } | Self::Remove { .. }
        )
    }

    fn changes(&self, dir: &Path) -> bool {
        match self {
            Self::Link { path, .. } | Self::Remove { tree: path } => path.parent() == Some(dir),
            Self::Rename { from, to } => from.parent() == Some(dir) || to.parent() == Some(dir),
            _ => false,
        }
    }

    pub(super) fn writes(&self, inode: Inode) -> bool {
        matches!(self, Self::Write { file, .. } if *file == inode)
    }
}

#[derive(Clone, Default)]
pub(super) struct Image {
    /// A directory has no inode.
    pub(super) names: BTreeMap<PathBuf, Option<Inode>>,
    pub(super) files: Vec<Vec<u8>>,
}

impl Image {
    pub(super) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Write {
                file,
                offset,
                bytes,
            } => self.files[*file][*offset..][..bytes.len()].copy_from_slice(bytes),
            Operation::Link { path, file } => drop(self.names.insert(path.clone(), *file)),
            Operation::Rename { from, to } => {
                let moved: Vec<_> = self
                    .names
                    .extract_if(.., |path, _| path.starts_with(from))
                    .collect();
                for (path, file) in moved {
                    self.names.insert(
                        to.iter().chain(path.strip_prefix(from).unwrap()).collect(),
                        file,
                    );
                }
            }
            Operation::Remove { tree } => self.names.retain(|path, _| !path.starts_with(tree)),
            Operation::Sync { .. } | Operation::SyncDir { .. } => {}
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Journal {
    pub(super) cached: Image,
    pub(super) durable: Image,
    /// Not durable yet, each with the time at which it is done. A blocking step issues all of its
    /// operations at once, so that time may be in the future.
    pub(super) pending: Vec<(Duration, Operation)>,
}

impl Journal {
    /// Carries out the syncs that are done by `now`.
    pub(super) fn settle(&mut self, now: Duration) {
        let is_due = |(done, operation): &(Duration, Operation)| {
            *done <= now
                && matches!(
                    operation,
                    Operation::Sync { .. } | Operation::SyncDir { .. }
                )
        };

        while let Some(at) = self.pending.iter().position(is_due) {
            let synced: Vec<_> = match self.pending.remove(at).1 {
                Operation::Sync { file } => self
                    .pending
                    .extract_if(..at, |(_, earlier)| earlier.writes(file))
                    .collect(),
                Operation::SyncDir { dir } => {
                    // Names reach the disk in order, so earlier changes in other directories become
                    // durable too.
                    let last = self.pending[..at]
                        .iter()
                        .rposition(|(_, earlier)| earlier.changes(&dir));
                    let end = last.map_or(0, |last| last + 1);
                    self.pending
                        .extract_if(..end, |(_, earlier)| earlier.changes_names())
                        .collect()
                }
                _ => unreachable!("only syncs are due"),
            };

            synced
                .iter()
                .for_each(|(_, operation)| self.durable.apply(operation));
        }
    }

    /// Takes back the operations that a process killed at `now` never got to.
    pub(super) fn interrupt(&mut self, now: Duration) {
        self.settle(now);
        if self.pending.iter().any(|(done, _)| *done > now) {
            self.pending.retain(|(done, _)| *done <= now);
            self.cached = self.durable.clone();
            self.pending
                .iter()
                .for_each(|(_, operation)| self.cached.apply(operation));
        }
    }

    /// Empties the page cache, after `survivors` has chosen what else has reached the disk.
    pub(super) fn lose_power(
        &mut self,
        now: Duration,
        survivors: impl FnOnce(Vec<Operation>) -> Vec<Operation>,
    ) {
        self.settle(now);
        let issued = self.pending.drain(..).filter(|(done, _)| *done <= now);
        for operation in survivors(issued.map(|(_, operation)| operation).collect()) {
            self.durable.apply(&operation);
        }
        self.cached = self.durable.clone();
    }
}
