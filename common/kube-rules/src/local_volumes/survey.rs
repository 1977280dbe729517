//! The one rule that says whose data a directory holds.
//!
//! A [`Survey`] puts a node's directories beside the cluster's PersistentVolumes. Neither side is
//! trusted alone: a restore takes the API back in time, and a directory's name says only what was
//! true when it was given. Where the two disagree, the verdict is a conflict, nothing is deleted,
//! and a person decides. `docs/design/volumes.md` has the argument.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use super::{
    ClaimRequest, Form, Move, Record, VolumeCopy, annotation, claim_of, directory_of, host_of,
    is_named_after,
};
use crate::annotations::{ENFORCE_SIZE, VOLUME_USED};
use crate::keywords::{Keyword, ReclaimPolicy};

/// JSON. Other releases read it, so new fields need defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    pub copies: Vec<VolumeCopy>,
    /// The copies that lie in a former data directory, by name.
    pub former: BTreeMap<String, FormerCopy>,
    /// They are read after the copies. So a copy that a move has written finds that move, or its
    /// outcome.
    pub references: Vec<Reference>,
    /// The cluster's epoch, which each restore and recovery raises.
    pub epoch: u64,
}

/// What a PersistentVolume says about a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reference {
    pub volume: String,
    /// The claim as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    pub request: Option<ClaimRequest>,
    /// The path as it was when the volume was made or moved. The data directory may have changed
    /// since, so only its last part counts.
    pub path: String,
    pub host: Option<String>,
    /// Whether the volume is on the surveyed node.
    pub is_here: bool,
    /// Whether it is a volume of the built-in provisioner, in an agent's `volumes/`.
    pub is_managed: bool,
    /// Whether a pod has run with it, so that it must have a directory.
    pub is_used: bool,
    /// Whether its claim is gone, and the controller is deleting it.
    pub is_being_deleted: bool,
    /// Whether the volume is on another node, which has not just said that it has the directory.
    /// Older agents know the field by its former name, and keep their copy too.
    #[serde(rename = "isNodeDown")]
    pub is_unconfirmed: bool,
    pub moving_to: Option<Move>,
}

/// A volume's directory in a data directory that the agent no longer uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerCopy {
    pub path: String,
    pub age: FormerAge,
}

/// How a [`FormerCopy`] compares with the copy in the present data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FormerAge {
    /// The present copy has all that it has.
    Stale,
    /// It may have writes that the present copy lacks.
    Newer,
    /// A pod runs with it, or there is no present copy. Pods get this one.
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    InUse,
    /// A move is about to put it into use.
    Arriving,
    /// Its claim was deleted, or another copy has replaced it. Only such a copy is ever deleted
    /// unasked.
    Kept,
    /// The API knows nothing of its volume.
    Unclaimed,
    Conflict(Conflict),
}

/// Why a copy may, or may not, have the last write of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("its volume names it, but another copy has taken its place")]
    Superseded,
    #[error("its volume names it, but it was set aside")]
    SetAside,
    #[error("its volume names another copy, which may be older")]
    Unnamed,
    #[error("the copy in a former data directory may be newer, or is still in use")]
    Former,
}

impl Reference {
    /// `None` unless the volume is a directory of a node.
    pub fn of(volume: &PersistentVolume, is_here: bool) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let local = spec.local.as_ref().map(|local| &local.path);
        let path = local.or(spec.host_path.as_ref().map(|host| &host.path))?;

        let is_in_volumes = path.rsplit('/').nth(1) == Some("volumes");
        let provisioned = directory_of(volume);
        let phase = volume.status.as_ref().and_then(|it| it.phase.as_deref());
        let policy = spec.persistent_volume_reclaim_policy.as_deref();
        let size = spec.capacity.as_ref().and_then(|it| it.get("storage"));

        Some(Self {
            volume: volume.metadata.name.clone()?,
            claim: claim_of(volume),
            request: size.map(|size| ClaimRequest {
                size: size.0.clone(),
                access_modes: spec.access_modes.clone().unwrap_or_default(),
                class: spec.storage_class_name.clone().unwrap_or_default(),
                is_retained: ReclaimPolicy::Retain.is(policy),
                is_size_enforced: annotation(&volume.metadata, ENFORCE_SIZE) == Some("true"),
            }),
            path: path.trim_end_matches('/').to_owned(),
            host: host_of(volume).map(str::to_owned),
            is_here,
            is_managed: is_in_volumes && provisioned.and_then(VolumeCopy::plain).is_some(),
            is_used: annotation(&volume.metadata, VOLUME_USED).is_some(),
            is_being_deleted: provisioned.is_some()
                && ReclaimPolicy::Delete.is(policy)
                && matches!(phase, Some("Released" | "Failed")),
            is_unconfirmed: !is_here,
            moving_to: Move::of(volume),
        })
    }

    pub fn directory(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the volume is this directory of the surveyed node.
    pub fn names(&self, directory: &str) -> bool {
        self.is_here && self.directory() == directory
    }

    fn has_copy(&self, copy: &VolumeCopy) -> bool {
        // The first directory of an imported volume may have any name.
        let successor = match &copy.record {
            Some(Record::Exported { to, .. }) => Some(&to.directory),
            _ => None,
        };
        let mut names = successor.into_iter().chain([&copy.name]);
        self.directory() == copy.name || names.any(|name| is_named_after(name, &self.volume))
    }
}

impl Survey {
    pub fn judge(&self, copy: &VolumeCopy) -> Verdict {
        if matches!(copy.form, Form::Arriving | Form::Removing) {
            return Verdict::Arriving;
        }
        // An administrator may point a volume at a kept directory.
        if copy.form != Form::Plain && self.holder(&copy.file_name()).is_some() {
            return Verdict::InUse;
        }
        if self.former_age(&copy.name) > Some(FormerAge::Stale) {
            return Verdict::Conflict(Conflict::Former);
        }

        match self.volume_of(copy) {
            Some(volume) if volume.names(&copy.name) => self.judge_named(copy),
            Some(volume) => self.judge_unnamed(copy, volume),
            None if copy.form != Form::Plain => Verdict::Kept,
            None if self.is_being_deleted(&copy.name) => Verdict::InUse,
            None => Verdict::Unclaimed,
        }
    }

    fn judge_named(&self, copy: &VolumeCopy) -> Verdict {
        let is_latest = self.latest(&copy.name) == Some(copy);

        match (copy.form, &copy.record) {
            _ if self.is_superseded(copy) => Verdict::Conflict(Conflict::Superseded),
            (Form::Plain, _) => Verdict::InUse,
            // An undo or a restore has brought the volume back.
            (_, Some(Record::Deleted)) if is_latest => Verdict::InUse,
            _ => Verdict::Conflict(Conflict::SetAside),
        }
    }

    fn judge_unnamed(&self, copy: &VolumeCopy, volume: &Reference) -> Verdict {
        let is_target = |moving: &Move| moving.directory == copy.name;
        if copy.form == Form::Plain && volume.moving_to.as_ref().is_some_and(is_target) {
            return Verdict::Arriving;
        }

        let is_left_over = match (copy.form, &copy.record) {
            // The volume names this directory on another node: a disk has changed machines.
            _ if volume.directory() == copy.name => false,
            // The API has gone back to a time before this copy became the volume.
            (Form::Kept(_), Some(Record::Deleted)) => false,
            (Form::Kept(_), _) | (_, Some(Record::Replaced)) => true,
            (_, Some(Record::Exported { to, epoch })) => {
                *epoch == self.epoch || to.directory == volume.directory()
            }
            (_, Some(Record::Imported { epoch })) => *epoch == self.epoch,
            (_, Some(Record::Deleted) | None) => false,
        };
        if is_left_over {
            Verdict::Kept
        } else {
            Verdict::Conflict(Conflict::Unnamed)
        }
    }

    /// Whether another copy has, or may have, gone on from this one.
    pub(super) fn is_superseded(&self, copy: &VolumeCopy) -> bool {
        match &copy.record {
            Some(Record::Replaced) => true,
            Some(Record::Exported { epoch, .. }) => {
                *epoch != self.epoch || copy.form != Form::Plain
            }
            Some(Record::Deleted | Record::Imported { .. }) | None => false,
        }
    }

    /// The volume of which this is a copy, unless that is gone or being deleted.
    pub fn volume_of(&self, copy: &VolumeCopy) -> Option<&Reference> {
        let related = || self.living().find(|volume| volume.has_copy(copy));
        self.holder(&copy.name).or_else(related)
    }

    /// Whether the node may delete the copy unasked, when its day is over or for room.
    pub fn is_expendable(&self, copy: &VolumeCopy) -> bool {
        copy.kept_until().is_some()
            && self.judge(copy) == Verdict::Kept
            && !self.is_last_resort(copy)
    }

    /// Whether a kept copy may be all that is left of a volume that nobody has deleted.
    pub fn is_last_resort(&self, copy: &VolumeCopy) -> bool {
        match (self.volume_of(copy), &copy.record) {
            (Some(volume), _) if volume.is_here => !self.has_directory(volume.directory()),
            (Some(volume), _) => volume.is_unconfirmed,
            // A restore may have made the API forget the volume, and then no node is asked for it.
            (None, Some(Record::Exported { epoch, .. })) => *epoch != self.epoch,
            (None, _) => false,
        }
    }

    fn has_directory(&self, name: &str) -> bool {
        self.copies.iter().any(|copy| copy.file_name() == name)
            || self.former_age(name) == Some(FormerAge::Current)
    }

    /// The volumes of this node that have had data, and have no directory.
    pub fn missing(&self) -> impl Iterator<Item = &Reference> {
        self.living().filter(|volume| {
            let name = volume.directory();
            let is_found = self.latest(name).is_some() || self.former.contains_key(name);
            volume.is_here && volume.is_managed && volume.is_used && !is_found
        })
    }

    /// The copy with this name that is plain, or else was set aside last.
    pub fn latest(&self, name: &str) -> Option<&VolumeCopy> {
        self.whole_copies(name).max_by_key(|copy| copy.form)
    }

    /// There are several if a directory was created beside a kept one, by hand or by 0.5.0.
    pub(super) fn whole_copies(&self, name: &str) -> impl Iterator<Item = &VolumeCopy> {
        let is_whole = |copy: &VolumeCopy| copy.form <= Form::Plain;
        let copies = self.copies.iter();
        copies.filter(move |copy| copy.name == name && is_whole(copy))
    }

    pub(super) fn holder(&self, directory: &str) -> Option<&Reference> {
        self.living().find(|volume| volume.names(directory))
    }

    pub(super) fn is_being_deleted(&self, directory: &str) -> bool {
        let mut volumes = self.references.iter();
        volumes.any(|volume| volume.is_being_deleted && volume.directory() == directory)
    }

    pub(super) fn former_age(&self, name: &str) -> Option<FormerAge> {
        self.former.get(name).map(|former| former.age)
    }

    fn living(&self) -> impl Iterator<Item = &Reference> {
        let volumes = self.references.iter();
        volumes.filter(|volume| !volume.is_being_deleted)
    }
}
