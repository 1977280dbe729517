//! What the control plane, node agents and commands agree on about the volumes of the built-in
//! provisioner: which are kept after their deletion, and how one moves to another node.

use k8s_openapi::api::core::v1::{Node, NodeSelector, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::affinity;

/// If this annotation of a StorageClass or a PersistentVolume is `false`, a deleted volume is not
/// kept.
pub const KEEP_DELETED: &str = "kontiki/keep-deleted";
/// This annotation holds the uid of the deleted claim, on a PersistentVolume that an undo has
/// brought back. It stays until the volume is bound.
pub const RESTORES: &str = "kontiki/restores";
/// This annotation of a PersistentVolume holds a [`Move`]. No pod starts with the volume meanwhile.
pub const MOVE: &str = "kontiki/move";
/// This annotation holds the time at which the controller ends the move. The mover asks for more
/// time by removing the annotation, so only the controller's clock counts.
pub const MOVE_EXPIRES: &str = "kontiki/move-expires";
/// The route of the API server that copies a volume as its [`Move`] says.
pub const COPY_PATH: &str = "/kontiki/v1/volumes/copy";
/// The label of a Node by which a volume's affinity ties the volume to that node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const PROVISIONER: &str = "kontiki/local-path";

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
