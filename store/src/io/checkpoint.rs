//! Temporary directories for checkpoints that are sent to or received from other members.
//!
//! They share one directory next to the state, on the same file system, so that a checkpoint can be
//! created with hard links and installed by renaming. Dropping the handle removes the directory;
//! leftovers of a crash are removed at startup, except for a snapshot that may be resumed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::disk::{Node, disk};

const PARTIAL: &str = "partial";

/// Allocates directories for checkpoints.
#[derive(Clone, Debug)]
pub struct Checkpoints {
    root: PathBuf,
    next: Arc<AtomicU64>,
}

impl Checkpoints {
    /// Clears `root` and uses it.
    ///
    /// # Errors
    /// When the directory cannot be emptied or created.
    pub fn open(root: PathBuf) -> io::Result<Self> {
        disk().create_dir(&root)?;
        for name in disk().list(&root)? {
            let path = root.join(&name);
            match disk().stat(&path)? {
                Node::Dir if name == PARTIAL => {}
                Node::Dir => disk().remove_tree(&path)?,
                Node::File { .. } => disk().remove(&path)?,
            }
        }

        Ok(Self {
            root,
            next: Arc::new(AtomicU64::new(0)),
        })
    }

    /// A path for a checkpoint to be created; the directory does not exist yet.
    #[must_use]
    pub fn outgoing(&self) -> CheckpointDir {
        self.named("out")
    }

    /// A path for a checkpoint to be received; the directory does not exist yet.
    #[must_use]
    pub fn incoming(&self) -> CheckpointDir {
        self.named("in")
    }

    /// Where a snapshot stays until it is complete.
    pub(crate) fn partial(&self) -> PathBuf {
        self.root.join(PARTIAL)
    }

    /// Moves that snapshot out of the way of the next one.
    pub(crate) fn complete(&self) -> io::Result<CheckpointDir> {
        let dir = self.incoming();
        disk().rename(&self.partial(), dir.path())?;
        disk().sync_dir(&self.root)?;
        Ok(dir)
    }

    fn named(&self, direction: &str) -> CheckpointDir {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        CheckpointDir {
            path: self.root.join(format!("{direction}-{number}")),
        }
    }
}

/// A checkpoint's directory, removed on drop unless it was moved away.
#[derive(Debug)]
pub struct CheckpointDir {
    path: PathBuf,
}

impl CheckpointDir {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for CheckpointDir {
    fn drop(&mut self) {
        if let Err(error) = disk().remove_tree(&self.path) {
            tracing::warn!(dir = %self.path.display(), %error, "cannot remove a checkpoint's directory");
        }
    }
}
