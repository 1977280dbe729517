//! What the control plane, node agents and commands agree on about the volumes of the built-in
//! provisioner: whose data a directory holds, and how a volume moves to another node.
//!
//! [`copy`] has what a node's disk says, [`survey`] judges it against the API, and [`changes`] says
//! what the node does about a request. [`new_volume`] builds the PersistentVolume.

mod changes;
mod copy;
#[cfg(test)]
mod model;
mod new_volume;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, NodeSelector, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::changes::{Change, Disposal, Place, Refusal};
pub use self::copy::{
    ClaimRequest, DELETED_VOLUME_KEPT, Form, Record, VolumeCopy, is_named_after, new_copy_name,
    stem,
};
pub use self::new_volume::{DELETION_FINALIZER, NewVolume};
pub use self::survey::{Conflict, FormerAge, FormerCopy, Reference, Survey, Verdict};
use crate::affinity;
use crate::annotations::VOLUME_USED;

/// If this annotation of a StorageClass or a PersistentVolume is `false`, a deleted volume is not
/// kept.
pub const KEEP_DELETED: &str = "kontiki/keep-deleted";
/// This annotation holds the uid of the deleted claim, on a PersistentVolume that an undo has
/// brought back. It stays until the volume is bound.
pub const RESTORES: &str = "kontiki/restores";
/// This annotation accompanies [`RESTORES`] if the deleted volume had the reclaim policy `Retain`.
pub const STAYS_RETAINED: &str = "kontiki/stays-retained";
/// This annotation of a PersistentVolume holds a [`Move`]. No pod starts with the volume meanwhile.
pub const MOVE: &str = "kontiki/move";
/// This annotation holds the time at which the controller ends the move. The mover asks for more
/// time by removing the annotation, so only the controller's clock counts.
pub const MOVE_EXPIRES: &str = "kontiki/move-expires";
/// This annotation holds the directory of a [`Move`] once its node has the data. Only an API server
/// sets it.
pub const MOVE_VERIFIED: &str = "kontiki/move-verified";
/// This annotation lists the copies that the last moves have left, each as a [`Move`].
pub const LEFT_COPIES: &str = "kontiki/left-copies";
/// The route of the API server that copies a volume as its [`Move`] says. The right to it is also
/// the right to begin and to end a move.
pub const COPY_PATH: &str = "/kontiki/v1/volumes/copy";
/// The route of the API server that has a node take one of its copies for that of a [`Move`].
pub const ADOPT_PATH: &str = "/kontiki/v1/volumes/adopt";
/// The route of the API server at which a node asks for the [`Reference`]s to a list of
/// directories, and for those of its other volumes.
pub const REFERENCES_PATH: &str = "/kontiki/v1/volumes/references";
/// The reason of the Event about a kept copy that was deleted before its time.
pub const DELETED_EARLY: &str = "KeptVolumeDeleted";
/// The label of a Node by which a volume's affinity ties the volume to that node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// This annotation of a PersistentVolume names its provisioner.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
pub const PROVISIONER: &str = "kontiki/local-path";

/// Where a volume is going. Each attempt has a directory of its own, so that no late request and no
/// pod takes one copy for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub node: String,
    pub directory: String,
}

/// A directory in an agent's answer to `GET /volumes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVolume {
    pub directory: String,
    /// The claim as `NAMESPACE/NAME`. It is only shown to people.
    pub claim: Option<String>,
    /// `None` unless the volume is deleted.
    pub kept: Option<Kept>,
}

/// How long a node keeps a deleted volume, and how much space that takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub until: Timestamp,
    /// `None` until the agent has measured the volume.
    pub bytes: Option<u64>,
}

/// An agent's answer to `GET /volume-inventory`. Other releases read it, so new fields need
/// defaults.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Inventory {
    pub survey: Survey,
    /// Why the node does not use its `volumes/`, and the remedy. The survey is empty then.
    pub disk_problem: Option<String>,
    /// What the node can take before it deletes kept copies or evicts pods.
    pub room: Option<Size>,
    /// The sizes of the kept copies that are measured, by file name.
    pub kept_bytes: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub bytes: u64,
    pub inodes: u64,
}

/// An agent's answer to `GET /volumes/NAME/size`, which is `null` until it has measured the copy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Contents {
    pub size: Size,
    /// The latest time of modification among the files, as pods have set it.
    pub modified: Option<Timestamp>,
}

/// The body of a request to [`ADOPT_PATH`].
#[derive(Debug, Serialize, Deserialize)]
pub struct AdoptRequest {
    pub volume: String,
    /// The copy's file name, on the node of the volume's [`Move`].
    pub copy: String,
}

/// The body of a request to [`COPY_PATH`].
#[derive(Debug, Serialize, Deserialize)]
pub struct CopyRequest {
    pub volume: String,
}

/// A line of the answer to a [`CopyRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyProgress {
    /// The bytes that have arrived so far.
    Received(u64),
    /// The copy is durable, and equal to its source.
    Verified,
    Failed(String),
}

impl Move {
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        serde_json::from_str(annotation(&volume.metadata, MOVE)?).ok()
    }
}

/// Whether an update of the volume may give it this path. A move ends with one such write, so that
/// a failure leaves one copy in use.
pub fn may_switch(volume: &PersistentVolume, path: &str) -> bool {
    let (Some(moving), Some(_)) = (Move::of(volume), directory_of(volume)) else {
        return false;
    };
    let name = volume.metadata.name.as_deref().unwrap_or_default();

    // A volume that no pod has used has nothing to copy.
    let is_ready = annotation(&volume.metadata, MOVE_VERIFIED) == Some(&moving.directory)
        || annotation(&volume.metadata, VOLUME_USED).is_none();
    is_ready
        && path.rsplit('/').next() == Some(&moving.directory)
        && is_named_after(&moving.directory, name)
}

/// Reads [`LEFT_COPIES`]. Whoever may patch the volume can write that, so the copies of other
/// volumes are ignored.
pub fn left_copies(volume: &PersistentVolume) -> Vec<Move> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let listed = annotation(&volume.metadata, LEFT_COPIES).unwrap_or_default();

    let mut copies: Vec<Move> = serde_json::from_str(listed).unwrap_or_default();
    copies.retain(|copy| is_named_after(&copy.directory, name));
    copies
}

/// Whether a StorageClass or a PersistentVolume wants deleted data gone at once.
pub fn forbids_keeping(metadata: &ObjectMeta) -> bool {
    annotation(metadata, KEEP_DELETED).is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

/// The name of the volume's directory; `None` unless the built-in provisioner has made the volume.
pub fn directory_of(volume: &PersistentVolume) -> Option<&str> {
    let path = &volume.spec.as_ref()?.local.as_ref()?.path;
    let is_provisioned = annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER);
    path.rsplit('/').next().filter(|_| is_provisioned)
}

/// Returns the volume's claim as `NAMESPACE/NAME`.
pub fn claim_of(volume: &PersistentVolume) -> Option<String> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let namespace = claim.namespace.as_ref()?;
    let name = claim.name.as_ref()?;
    Some(format!("{namespace}/{name}"))
}

/// Returns the host name that ties the volume to its node.
pub fn host_of(volume: &PersistentVolume) -> Option<&str> {
    let terms = required_nodes(volume)?.node_selector_terms.iter();
    let mut expressions = terms.flat_map(|term| term.match_expressions.iter().flatten());
    let host = expressions.find(|expression| expression.key == HOSTNAME)?;
    Some(host.values.as_ref()?.first()?)
}

/// Finds the node that has the volume. Any node can give itself the volume's host name as its
/// label, so the node that has this name is preferred.
pub fn node_of<'a>(
    volume: &PersistentVolume,
    nodes: impl IntoIterator<Item = &'a Node>,
) -> Option<&'a Node> {
    let required = required_nodes(volume)?;
    nodes
        .into_iter()
        .filter(|node| affinity::satisfies(required, node))
        .min_by_key(|node| node.metadata.name.as_deref() != host_of(volume))
}

fn required_nodes(volume: &PersistentVolume) -> Option<&NodeSelector> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    affinity.required.as_ref()
}

fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    Some(metadata.annotations.as_ref()?.get(name)?)
}
