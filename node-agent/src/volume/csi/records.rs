//! The CSI volumes that may be mounted, on disk. Unmounting must work after a restart, when the pod
//! is gone from the API.

#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_rules::attachment::unique_name;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::volume::in_tree::Plugin;

/// One pod's use of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) pod_uid: String,
    pub(super) driver: String,
    pub(super) handle: String,
    /// The pod's own mount point.
    pub(super) target: PathBuf,
    /// The mount point that the pods of this node share.
    pub(super) staging: Option<PathBuf>,
    pub(super) needs_attachment: bool,
    pub(super) needs_republish: bool,
    /// Takes the place of a driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plugin: Option<Plugin>,
}

impl Record {
    /// Calls with the same key run one at a time.
    pub(super) fn lock_key(&self) -> String {
        let shared = self.plugin.as_ref().and_then(Plugin::shared_target);
        shared.map_or_else(|| unique_name(&self.driver, &self.handle), str::to_owned)
    }
}

pub(super) struct Records {
    path: PathBuf,
    all: Mutex<Vec<Record>>,
    /// Held during a change, so that readers need not wait for the disk.
    writing: Mutex<()>,
}

impl Records {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let all = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        Ok(Self {
            path,
            all: Mutex::new(all),
            writing: Mutex::default(),
        })
    }

    pub(super) fn find(&self, matches: impl Fn(&Record) -> bool) -> Vec<Record> {
        self.all
            .lock()
            .iter()
            .filter(|record| matches(record))
            .cloned()
            .collect()
    }

    /// The record's staging path, unless another pod uses it.
    pub(super) fn sole_staging<'a>(&self, record: &'a Record) -> Option<&'a Path> {
        let users = self.find(|other| other.staging == record.staging);
        record.staging.as_deref().filter(|_| users.len() == 1)
    }

    /// Adds or removes the record of a mount point. Blocks until the change is durable.
    pub(super) fn set(&self, record: Record, is_present: bool) -> io::Result<()> {
        let _writing = self.writing.lock();
        if self.all.lock().contains(&record) == is_present {
            return Ok(());
        }

        // Memory changes only after the disk has.
        let mut all = self.find(|other| other.target != record.target);
        all.extend(is_present.then_some(record));
        kontiki_data_dir::durable::write(&self.path, &serde_json::to_vec(&all)?)?;
        *self.all.lock() = all;
        Ok(())
    }
}
