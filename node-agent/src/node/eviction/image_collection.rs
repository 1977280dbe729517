//! Removes images that no pod needs when their disk fills up.
//!
//! The evictor calls it at regular intervals, and before it stops a pod for lack of disk space.
//! Which images go is decided in [`crate::eviction::images`].

#![allow(clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;

use super::availability;
use super::driver::Evictor;
use crate::eviction::images;
use crate::eviction::images::History;
use crate::image::{Image, pinned_images};
use crate::io::blocking_at;
use crate::limits::IMAGE_COLLECTION_INTERVAL_S;

pub(crate) struct ImageCollector<'a> {
    evictor: &'a Evictor,
    history: History,
    due: Instant,
    has_failed: bool,
}

impl<'a> ImageCollector<'a> {
    pub(crate) fn new(evictor: &'a Evictor) -> Self {
        Self {
            evictor,
            history: History::default(),
            due: Instant::now(),
            has_failed: false,
        }
    }

    /// Works like [`Self::collect`], and reports a disk that stays too full.
    pub(crate) async fn collect_if_due(&mut self) {
        if Instant::now() < self.due {
            return;
        }
        self.due = Instant::now() + Duration::from_secs(IMAGE_COLLECTION_INTERVAL_S.unsigned_abs());

        let has_failed = !self.collect().await;
        if has_failed {
            let low = self.evictor.config.image_collection.low_percent;
            let message = |_: &str, _: &str| {
                format!(
                    "The disk of the images is more than {low}% full, and no more images can be removed."
                )
            };
            self.evictor.record(true, "FreeDiskSpaceFailed", message);
            // As with a kubelet, this one marks a repeated failure.
            if self.has_failed {
                self.evictor.record(true, "ImageGCFailed", message);
            }
        }
        self.has_failed = has_failed;
    }

    /// Above the high threshold, removes images down to the low one. Returns whether there were
    /// enough.
    pub(crate) async fn collect(&mut self) -> bool {
        let config = self.evictor.config.clone();
        let space = || availability::image_space(&config.data_dir.join("images"));
        let mut removable = self.removable().await;
        let Some(before) = space() else { return true };
        let Some(excess) = config
            .image_collection
            .excess_bytes(before.available, before.capacity)
        else {
            return true;
        };

        let mut removed_bytes = 0_u64;
        loop {
            // Each measure can be too low: sizes are those of compressed layers, and during a pull,
            // layers are deleted later.
            let gained_bytes =
                space().map_or(0, |now| now.available.saturating_sub(before.available));
            if removed_bytes.max(gained_bytes) >= excess {
                return true;
            }

            let Some(image) = removable.first() else {
                return false;
            };
            tracing::info!(
                image = image.id,
                "above --image-gc-high-threshold: removing an unused image"
            );
            removed_bytes = removed_bytes.saturating_add(image.size_bytes);
            self.evictor.images.remove(vec![image.id.clone()]).await;

            // Pods may have arrived meanwhile. An image that could not be removed is not tried
            // again.
            let rest = removable.split_off(1);
            removable = self.removable().await;
            removable.retain(|image| rest.iter().any(|other| other.id == image.id));
        }
    }

    /// Removes all images that may go.
    pub(crate) async fn remove_all(&mut self) {
        let ids: Vec<_> = self
            .removable()
            .await
            .into_iter()
            .map(|image| image.id)
            .collect();
        if !ids.is_empty() {
            tracing::info!(
                images = ids.len(),
                "the disk is almost full: removing unused images"
            );
            self.evictor.images.remove(ids).await;
        }
    }

    async fn removable(&mut self) -> Vec<Image> {
        let Evictor {
            config,
            images,
            pod_table,
            ..
        } = self.evictor;
        let all = images.list().await;
        let mut unused = images::unused(&all, &pod_table.all());

        // If the pins cannot be read, any image may be in use.
        let pinned = blocking_at(&config.data_dir, pinned_images::list)
            .await
            .flatten()
            .inspect_err(|error| tracing::warn!(%error, "cannot tell which images are in use"));
        unused.retain(|id| pinned.as_ref().is_ok_and(|pinned| !pinned.contains(id)));
        self.history.observe(
            all,
            &unused,
            config.image_collection.age_min,
            Timestamp::now(),
        )
    }
}
