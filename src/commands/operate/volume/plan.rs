//! Decides whether a local volume can move, and what that means for its pods. It does no I/O.

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kontiki_admin::api;
use kontiki_rules::affinity;
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_rules::local_volumes::{HOSTNAME, Move, VolumeCopy, directory_of, host_of, node_of};
use kube::ResourceExt as _;

use crate::commands::inspect::status::report::NodeRow;

/// Where the target gets the volume's data from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// From the source.
    Copy,
    /// From a copy that it holds, with this file name. The source need not be there any more.
    Existing(String),
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub namespace: String,
    pub claim: String,
    pub volume: String,
    /// The node that has the volume.
    pub source: String,
    pub source_directory: String,
    /// The node that gets the volume.
    pub target: String,
    /// The value of the target's label [`HOSTNAME`].
    pub target_host: String,
    /// The directory in which the target has its volumes.
    pub target_parent: String,
    /// What the user has to know before the move.
    pub notes: Vec<String>,
    pub origin: Origin,
    /// The nodes that can confirm that a pod has stopped.
    ready_nodes: Vec<String>,
}

impl Plan {
    pub fn new(
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        nodes: &[Node],
        pods: &[Pod],
        target: &str,
        origin: Origin,
    ) -> Result<Self> {
        ensure_movable(claim, volume)?;

        let name = volume.name_any();
        let directory = directory_of(volume)
            .with_context(|| format!("{name} is not a volume of the built-in provisioner"))?;
        ensure!(
            VolumeCopy::plain(&name).is_some(),
            "the name of the volume {name} must begin with pvc-, and have no dot"
        );
        let source = match (node_of(volume, nodes), &origin) {
            (Some(source), _) => source.name_any(),
            (None, Origin::Existing(_)) => host_of(volume).unwrap_or_default().to_owned(),
            (None, Origin::Copy) => bail!(
                "the node of the volume {name} is gone; `kontiki volume list` shows other copies"
            ),
        };

        let node = nodes
            .iter()
            .find(|node| node.name_any() == target)
            .with_context(|| format!("the cluster has no node {target}"))?;
        let parent = node
            .annotations()
            .get(VOLUME_DIRECTORY)
            .with_context(|| format!("node {target} has no directory for volumes"))?;
        let host = node
            .labels()
            .get(HOSTNAME)
            .with_context(|| format!("node {target} has no label {HOSTNAME}"))?;

        let ready = nodes.iter().filter(|node| NodeRow::of(node).is_ready);
        let mut plan = Self {
            namespace: claim.namespace().unwrap_or_default(),
            claim: claim.name_any(),
            volume: name,
            source,
            source_directory: directory.to_owned(),
            target: target.to_owned(),
            target_host: host.clone(),
            target_parent: parent.clone(),
            notes: Vec::new(),
            origin,
            ready_nodes: ready.map(Node::name_any).collect(),
        };

        for pod in pods.iter().filter(|pod| needs(pod, &claim.name_any())) {
            plan.notes.extend(fate(pod, node));
            if plan.forces_out(pod) {
                let name = pod.name_any();
                let note = format!("Not wait for {name} to stop, because its node is down");
                plan.notes.push(note);
            }
        }
        if let Some(unfinished) = Move::of(volume) {
            let note = format!("End the unfinished move to {}", unfinished.node);
            plan.notes.push(note);
        }
        Ok(plan)
    }

    /// Whether the pod is deleted by force. If it still runs, it writes to a copy that is given up.
    pub fn forces_out(&self, pod: &Pod) -> bool {
        let is_down = |node: &str| !self.ready_nodes.iter().any(|ready| ready == node);
        self.origin != Origin::Copy && node_name(pod).is_some_and(is_down)
    }

    /// Returns the claim as `NAMESPACE/NAME`.
    pub fn claim_key(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }

    pub fn volume_path(&self) -> String {
        api::object_path("v1/persistentvolumes", "", &self.volume)
    }

    /// Returns the steps of a move that the user confirms.
    pub fn steps(&self) -> Vec<String> {
        let Self { source, target, .. } = self;
        let claim = self.claim_key();
        let last = format!("Move the volume of {claim} from {source} to {target}");

        self.notes.iter().cloned().chain([last]).collect()
    }
}

fn ensure_movable(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<()> {
    // A tenant can name any volume in a claim, so the volume has to name the claim too.
    let holder = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
    ensure!(
        holder == claim.uid(),
        "the claim is not bound to the volume {}",
        volume.name_any()
    );

    ensure!(
        claim.metadata.deletion_timestamp.is_none(),
        "the claim is being deleted"
    );

    let owners = claim.owner_references();
    ensure!(
        owners.iter().all(|owner| !KindName::Pod.is(&owner.kind)),
        "the volume is ephemeral, so it ends with its pod"
    );
    Ok(())
}

/// Whether the pod has the claim, and has not ended.
pub fn needs(pod: &Pod, claim: &str) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    claims_of(pod).any(|name| name == claim) && !matches!(phase, Some("Succeeded" | "Failed"))
}

pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

fn claims_of(pod: &Pod) -> impl Iterator<Item = &str> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()))
}

/// Says what the move does to a pod of the claim. A pod without a node stays, and gets no note.
fn fate(pod: &Pod, target: &Node) -> Option<String> {
    node_name(pod)?;

    let outlook = if pod.owner_references().is_empty() {
        ", WHICH NOTHING CREATES AGAIN"
    } else if !affinity::accepts(pod, target) {
        ", WHOSE NODE SELECTOR OR AFFINITY EXCLUDES THE NEW NODE"
    } else if target.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        ", WHOSE SUCCESSOR WAITS UNTIL THE NEW NODE IS UNCORDONED"
    } else if claims_of(pod).nth(1).is_some() {
        ", whose successor starts only once all its local volumes are on one node"
    } else {
        ""
    };
    Some(format!("Delete the pod {}{outlook}", pod.name_any()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Plans to move the volume `pvc-c` from node `a` to node `b`, after a change to one field.
    fn plan_with(pointer: &str, value: Value) -> Result<Plan> {
        let node = |name: &str| {
            json!({"metadata": {
                "name": name, "labels": {HOSTNAME: name}, "annotations": {VOLUME_DIRECTORY: "/v"},
            }})
        };
        let owners =
            json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "s"}]);
        let on_a =
            json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": ["a"]}]});
        let mut all = json!({
            "claim": {"metadata": {
                "namespace": "shop", "name": "data", "uid": "c", "ownerReferences": owners,
            }},
            "volume": {
                "metadata": {
                    "name": "pvc-c",
                    "annotations": {"pv.kubernetes.io/provisioned-by": "kontiki/local-path"},
                },
                "spec": {
                    "claimRef": {"uid": "c"},
                    "local": {"path": "/v/pvc-c"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [on_a]}},
                },
            },
            "nodes": [node("a"), node("b")],
            "pod": {
                "metadata": {"name": "db-0", "ownerReferences": owners},
                "spec": {
                    "containers": [], "nodeName": "a", "nodeSelector": {},
                    "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
                },
            },
        });
        *all.pointer_mut(pointer).unwrap() = value;

        Plan::new(
            &from_value(all["claim"].take()).unwrap(),
            &from_value(all["volume"].take()).unwrap(),
            &from_value::<Vec<Node>>(all["nodes"].take()).unwrap(),
            &[from_value(all["pod"].take()).unwrap()],
            "b",
            Origin::Copy,
        )
    }

    #[test]
    fn the_plan_says_what_happens_to_each_pod() {
        let table = [
            (
                "/pod/metadata/name",
                json!("p"),
                "pod p\nMove the volume of shop/data from a to b",
            ),
            (
                "/pod/metadata/ownerReferences",
                json!([]),
                "NOTHING CREATES AGAIN",
            ),
            (
                "/pod/spec/nodeSelector",
                json!({HOSTNAME: "a"}),
                "EXCLUDES THE NEW NODE",
            ),
        ];

        for (pointer, value, expected) in table {
            let text = plan_with(pointer, value).unwrap().steps().join("\n");
            assert!(text.contains(expected), "{pointer}: {text}");
        }
    }

    #[test]
    fn a_move_that_cannot_work_is_refused() {
        let table = [
            (
                "/volume/spec/claimRef/uid",
                json!("other"),
                "not bound to the volume",
            ),
            (
                "/volume/metadata/annotations",
                json!({}),
                "not a volume of the built-in",
            ),
            (
                "/claim/metadata/ownerReferences/0/kind",
                json!("Pod"),
                "ephemeral",
            ),
            ("/nodes/0/metadata/labels", json!({}), "is gone"),
            ("/nodes/1/metadata/name", json!("c"), "no node b"),
            (
                "/nodes/1/metadata/annotations",
                json!({}),
                "no directory for volumes",
            ),
        ];

        for (pointer, value, expected) in table {
            let refusal = plan_with(pointer, value).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{pointer}: {refusal}");
        }
    }
}
