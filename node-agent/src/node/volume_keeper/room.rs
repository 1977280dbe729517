//! How much the volumes' disk can take, and the early deletion of kept copies when it is short.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_rules::local_volumes::{Change, DELETED_EARLY, Size, Survey, VolumeCopy};

use super::{KeeperError, OlderServer, VolumeKeeper, blocking};
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Note;
use crate::eviction::threshold::{Resource, Signal};
use crate::limits::VOLUME_DISK_FREE_PERCENT_MIN;

impl VolumeKeeper {
    /// Deletes one kept copy for lack of the resource. Returns whether it did.
    pub(crate) async fn make_room(self: &Arc<Self>, resource: Resource) -> bool {
        self.try_to_make_room(resource)
            .await
            .unwrap_or_else(|error| {
                warn_unless_outage!(error = error.to_string(), "cannot delete a kept volume");
                false
            })
    }

    async fn try_to_make_room(self: &Arc<Self>, resource: Resource) -> Result<bool, KeeperError> {
        let copies = self.list().await?.copies;
        if copies.iter().all(|copy| copy.kept_until().is_none()) {
            return Ok(false);
        }
        self.measure_all_kept(&copies).await;

        let discard = move |keeper: &Self, survey: Survey| {
            let weight = |copy: &VolumeCopy| {
                let size = keeper.known_size(copy).unwrap_or_default();
                match resource {
                    Resource::Inodes => size.inodes,
                    _ => size.bytes,
                }
            };
            let Some(copy) = survey.expendable(weight) else {
                return Ok(false);
            };

            keeper.apply(&[Change::Remove(copy.clone())])?;
            keeper.report_early_deletion(copy);
            Ok(true)
        };
        let is_discarded = self.with_survey(OlderServer::Refuse, discard).await?;
        self.purge().await?;
        Ok(is_discarded)
    }

    /// Tells the administrator through the Node, and the tenant in the claim's namespace.
    pub(super) fn report_early_deletion(&self, copy: &VolumeCopy) {
        let node = &self.config.node_name;
        let owner = copy.claim.as_deref().unwrap_or("an unknown claim");
        let note = Note {
            is_warning: true,
            reason: DELETED_EARLY,
            message: format!(
                "Node {node} is short of disk space, and has deleted the kept volume {} of {owner}",
                copy.name
            ),
            field_path: None,
        };
        tracing::warn!(
            volume = copy.name,
            claim = copy.claim,
            "short of disk space: deleting a kept volume"
        );

        if let Some((namespace, name)) = owner.split_once('/') {
            let claim = ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("PersistentVolumeClaim".to_owned()),
                namespace: Some(namespace.to_owned()),
                name: Some(name.to_owned()),
                ..ObjectReference::default()
            };
            self.recorder.record_object(claim, note.clone());
        }
        self.recorder.record_node(node, note);
    }

    /// What the disk has beyond the thresholds at which the agent begins to delete.
    pub(super) fn room(&self) -> Option<Size> {
        let disk = rustix::fs::statvfs(&self.volumes.dir).ok()?;
        let data_dir = &self.config.data_dir;
        let has_pods = self.volumes.shares_disk_with(data_dir);
        let has_images = self.volumes.shares_disk_with(&data_dir.join("images"));

        let reserved = |capacity: u64, of_pods: Signal, of_images: Signal| {
            let signals = [(has_pods, of_pods), (has_images, of_images)];
            let shared = signals.into_iter().filter(|(is_shared, _)| *is_shared);
            let thresholds = &self.config.eviction_hard;
            let usable = shared.map(|(_, it)| thresholds.usable(it, capacity.cast_signed()));
            capacity - usable.min().map_or(capacity, i64::unsigned_abs)
        };

        let capacity = disk.f_blocks.saturating_mul(disk.f_frsize);
        let mut reserved_bytes = reserved(capacity, Signal::NodeDisk, Signal::ImageDisk);
        if !has_pods {
            reserved_bytes = reserved_bytes.max(capacity / 100 * VOLUME_DISK_FREE_PERCENT_MIN);
        }
        let reserved_inodes = reserved(disk.f_files, Signal::NodeInodes, Signal::ImageInodes);

        let available = disk.f_bavail.saturating_mul(disk.f_frsize);
        Some(Size {
            bytes: available.saturating_sub(reserved_bytes),
            // Some file systems, such as btrfs, have no fixed number of inodes.
            inodes: match disk.f_files {
                0 => u64::MAX,
                _ => disk.f_favail.saturating_sub(reserved_inodes),
            },
        })
    }

    /// Eviction does not watch a disk that has only volumes.
    pub(super) async fn is_own_disk_short(self: &Arc<Self>) -> Result<bool, KeeperError> {
        let keeper = self.clone();
        blocking(move || {
            let is_own = !keeper.volumes.shares_disk_with(&keeper.config.data_dir);
            Ok(is_own && keeper.room().is_some_and(|room| room.bytes == 0))
        })
        .await
    }
}
