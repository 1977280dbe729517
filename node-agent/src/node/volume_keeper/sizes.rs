//! Measures local volumes. A walk can outlast the request that has begun it, and the next request
//! then waits for the same walk.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::local_volumes::{Contents, Form, Size, VolumeCopy};
use parking_lot::Mutex;

use crate::eviction::DiskUse;
use crate::io::spawn_blocking;
use crate::limits::VOLUME_SIZE_KEPT;
use crate::node::eviction::disk_usage;

/// Yields the contents, and when they were known. `None` if the directory cannot be read.
type Walk = Shared<BoxFuture<'static, Option<(Contents, Instant)>>>;

pub(super) struct Sizes {
    dir: PathBuf,
    /// By file name.
    walks: Mutex<BTreeMap<String, Walk>>,
}

impl Sizes {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            walks: Mutex::default(),
        }
    }

    pub(super) async fn of(&self, copy: &VolumeCopy) -> Option<Contents> {
        let walk = self.walk(copy);
        Some(walk.await?.0)
    }

    /// Works like [`Self::of`], but takes no earlier walk for a copy that pods may have changed.
    pub(super) async fn afresh(&self, copy: &VolumeCopy) -> Option<Contents> {
        if copy.form == Form::Plain {
            self.walks.lock().remove(&copy.file_name());
        }
        self.of(copy).await
    }

    /// The size, if a walk has ended.
    pub(super) fn known(&self, copy: &VolumeCopy) -> Option<Size> {
        let walks = self.walks.lock();
        let (contents, _) = walks.get(&copy.file_name())?.peek()?.as_ref()?;
        Some(contents.size)
    }

    pub(super) fn retain(&self, copies: &[VolumeCopy]) {
        let names: Vec<String> = copies.iter().map(VolumeCopy::file_name).collect();
        self.walks.lock().retain(|name, _| names.contains(name));
    }

    fn walk(&self, copy: &VolumeCopy) -> Walk {
        let name = copy.file_name();
        let mut walks = self.walks.lock();

        // Only a kept copy never changes.
        let is_current = |walk: &&Walk| match (*walk).clone().now_or_never() {
            None => true,
            Some(None) => false,
            Some(Some((_, at))) => {
                matches!(copy.form, Form::Kept(_)) || at.elapsed() < VOLUME_SIZE_KEPT
            }
        };
        if let Some(walk) = walks.get(&name).filter(is_current) {
            return walk.clone();
        }

        let (dir, beneath) = (self.dir.clone(), PathBuf::from(&name));
        let task = spawn_blocking(move || {
            let mut modified_s = None;
            let measured = disk_usage::measure_visiting(&dir, &beneath, |status| {
                modified_s = modified_s.max(Some(status.st_mtime));
            });

            let DiskUse { bytes, inodes } = measured.ok()?;
            let contents = Contents {
                size: Size { bytes, inodes },
                modified: modified_s.and_then(|it| Timestamp::from_second(it).ok()),
            };
            Some((contents, Instant::now()))
        });
        let walk = task.map(|ended| ended.ok().flatten()).boxed().shared();
        walks.insert(name, walk.clone());
        walk
    }
}
