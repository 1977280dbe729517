//! How much the volumes' disk can take, who has taken it, and the early deletion of kept copies.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_rules::local_volumes::{Change, DELETED_EARLY, Form, Size, Survey, VolumeCopy};

use super::{KeeperError, OlderServer, VolumeKeeper};
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Note;
use crate::eviction::payer::{Ledger, VolumeUse};
use crate::eviction::threshold::{Resource, Shortage, Signal};
use crate::limits::VOLUME_DISK_FREE_PERCENT_MIN;
use crate::spec::quantity::units;

/// The file system of `volumes/`.
pub(crate) struct Disk {
    capacity: Size,
    available: Size,
    /// What has to stay free.
    reserved: Size,
    /// Whether the pods' own files are on it too.
    pub has_pods: bool,
}

impl Disk {
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let of = |resource| Shortage {
            resource,
            threshold: amount(resource, self.reserved),
            available: amount(resource, self.available),
        };
        let mut both = [Resource::Disk, Resource::Inodes].map(of).into_iter();
        both.find(|shortage| shortage.deficit() > 0)
    }

    /// What a claim of this size may have. It names no number of inodes, so it gets its share of
    /// the disk's, and no less than the reserve.
    fn allowance(&self, bytes: u64) -> Size {
        let share = u128::from(bytes) * u128::from(self.capacity.inodes)
            / u128::from(self.capacity.bytes.max(1));
        let share = u64::try_from(share).unwrap_or(u64::MAX);
        Size {
            bytes,
            inodes: share.max(self.reserved.inodes),
        }
    }
}

impl VolumeKeeper {
    /// Measures all copies, which may take long. `None` if the node cannot list them.
    pub(crate) async fn ledger(
        self: &Arc<Self>,
        disk: &Disk,
        resource: Resource,
    ) -> Option<Ledger> {
        let mut copies = self.list().await.ok()?.copies;
        if copies.is_empty() {
            return None;
        }
        let surveyed = self.with_survey(OlderServer::Refuse, |_, survey| Ok(survey));
        let survey = surveyed.await.unwrap_or_else(|_| {
            // Without the API no copy may go, but the notes still have the claims' sizes.
            copies.retain(|copy| copy.form == Form::Plain);
            Survey {
                copies,
                ..Survey::default()
            }
        });

        let mut uses = BTreeMap::new();
        for copy in survey.copies.iter().filter(|it| it.form <= Form::Plain) {
            let measured = self.sizes.afresh(copy).await;
            let used = amount(resource, measured.map(|it| it.size).unwrap_or_default());

            let request = survey.volume_of(copy).and_then(|it| it.request.as_ref());
            let request = request.or(copy.request.as_ref());
            let bytes = request.and_then(|it| units(&it.size));
            let allowed = disk.allowance(bytes.map_or(u64::MAX, i64::unsigned_abs));

            let volume = VolumeUse {
                amount: used,
                excess: used.saturating_sub(amount(resource, allowed)),
            };
            uses.insert(copy.file_name(), volume);
        }
        Some(Ledger {
            survey,
            uses,
            has_pods: disk.has_pods,
        })
    }

    /// Deletes a kept copy before its time, if it is still expendable. Returns whether it did.
    pub(crate) async fn discard(self: &Arc<Self>, copy: VolumeCopy) -> bool {
        let remove = move |keeper: &Self, survey: Survey| {
            let is_expendable = survey.copies.contains(&copy) && survey.is_expendable(&copy);
            if is_expendable {
                keeper.apply(&[Change::Remove(copy.clone())])?;
                keeper.report_early_deletion(&copy);
            }
            Ok(is_expendable)
        };
        let discard = async {
            let is_discarded = self.with_survey(OlderServer::Refuse, remove).await?;
            self.purge().await?;
            Ok(is_discarded)
        };

        discard.await.unwrap_or_else(|error: KeeperError| {
            warn_unless_outage!(error = error.to_string(), "cannot delete a kept volume");
            false
        })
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
        let disk = self.disk()?;
        Some(Size {
            bytes: disk.available.bytes.saturating_sub(disk.reserved.bytes),
            // Some file systems, such as btrfs, have no fixed number of inodes.
            inodes: match disk.capacity.inodes {
                0 => u64::MAX,
                _ => disk.available.inodes.saturating_sub(disk.reserved.inodes),
            },
        })
    }

    pub(crate) fn disk(&self) -> Option<Disk> {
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

        Some(Disk {
            capacity: Size {
                bytes: capacity,
                inodes: disk.f_files,
            },
            available: Size {
                bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
                inodes: disk.f_favail,
            },
            reserved: Size {
                bytes: reserved_bytes,
                inodes: reserved(disk.f_files, Signal::NodeInodes, Signal::ImageInodes),
            },
            has_pods,
        })
    }
}

fn amount(resource: Resource, size: Size) -> u64 {
    match resource {
        Resource::Inodes => size.inodes,
        _ => size.bytes,
    }
}
