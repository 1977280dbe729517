//! The attach-detach controller: keeps a VolumeAttachment for each node whose pods need an
//! [`Attachable`] volume.
//!
//! A driver's attacher does the work. A volume stays attached until the node no longer lists it
//! in `volumesInUse`, because a pod may be finished or gone before its volume is unmounted. Keys
//! are PersistentVolumes, and the nodes of kubelets, which mount a volume only once their status
//! lists it as attached.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::attachment::{Attachable, IN_TREE_ATTACHER, unique_name};
use kontiki_rules::csi::attachment_name;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_rules::kubelet::is_kubelet;
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan, Step};
use super::{limits, pods};
use crate::cluster::indexes::volume_of;

const NAME: &str = "attachdetach-controller";
/// The namespace in the keys of nodes. Those of volumes have none.
const NODES: &str = "nodes";
/// The taint by which an administrator states that the node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

#[derive(Debug)]
pub(crate) struct AttachDetach;

impl Controller for AttachDetach {
    fn name(&self) -> &'static str {
        NAME
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let bound_to =
            |claim: &Key| volumes::volume_name(cluster.claims.get(claim)?).map(Key::cluster);
        match changed {
            Changed::Pod(change) => keys.extend(
                volumes::claims_of(change.object()).filter_map(|(_, claim)| bound_to(&claim)),
            ),
            Changed::PersistentVolumeClaim(change) => {
                keys.extend(volumes::volume_name(change.object()).map(Key::cluster))
            }
            Changed::PersistentVolume(change) => keys.push(change.object().key()),
            Changed::VolumeAttachment(change) => {
                keys.extend(volume_of(change.object()));
                keys.push(Key::new(NODES, &change.object().spec.node_name));
            }
            Changed::CSIDriver(_) => keys.extend(cluster.volumes.iter().map(|volume| volume.key())),
            Changed::Node(change) => {
                let attachments = cluster
                    .attachments
                    .by(&Index::Node(change.object().name().to_owned()));
                keys.extend(attachments.filter_map(|attachment| volume_of(attachment)));
                keys.extend(
                    is_kubelet(change.object()).then(|| Key::new(NODES, change.object().name())),
                );
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        if key.namespace == NODES {
            return report(cluster, &key.name).map_or_else(Plan::nothing, Plan::one);
        }

        let mut plan = Plan::nothing();
        let Some(volume) = cluster.volumes.get(key) else {
            return plan;
        };
        let (Some(spec), Some(source)) = (&volume.spec, &Attachable::of(volume)) else {
            return plan;
        };

        let mut wanted = users(cluster, volume);
        let mut steps = Vec::new();
        let mut is_attached = false;
        for attachment in cluster.attachments.by(&Index::Volume(key.clone())) {
            // Also one that is being detached: the next node has to wait until it is gone.
            is_attached = true;
            let node = attachment.spec.node_name.as_str();
            if wanted.remove(node).is_some() || attachment.is_terminating() {
                steps.extend(confirm(attachment));
                continue;
            }
            let node = cluster.nodes.get(&Key::cluster(node));
            match node.map_or(Some(now), |node| detachable_at(node, source, now)) {
                Some(at) if at <= now => steps.push(detach(attachment)),
                Some(at) => plan.wake(at),
                None => {}
            }
        }

        let driver = cluster.csi_drivers.get(&Key::cluster(&source.attacher));
        // A driver without a CSIDriver object needs attaching too.
        if driver.is_none_or(|driver| driver.spec.attach_required != Some(false)) {
            let is_shared = spec
                .access_modes
                .iter()
                .flatten()
                .any(|mode| mode.ends_with("Many"));
            for (node, pod) in wanted {
                steps.push(if is_attached && !is_shared {
                    refuse(pod, key)
                } else {
                    attach(key, source, node)
                });
                is_attached = true;
            }
        }

        plan.then(steps);
        plan
    }
}

/// Brings a kubelet's `status.volumesAttached` up to date. Agents read the VolumeAttachments
/// themselves.
fn report(cluster: &Cluster, name: &str) -> Option<Action> {
    let node = cluster
        .nodes
        .get(&Key::cluster(name))
        .filter(|node| is_kubelet(node))?;

    let attached = cluster
        .attachments
        .by(&Index::Node(name.to_owned()))
        .filter_map(|attachment| {
            attachment
                .status
                .as_ref()
                .filter(|status| status.attached && !attachment.is_terminating())?;
            let source = Attachable::of(cluster.volumes.get(&volume_of(attachment)?)?)?;
            Some(unique_name(&source.attacher, &source.handle))
        });
    let attached: BTreeSet<_> = attached.collect();

    let listed = node
        .status
        .iter()
        .flat_map(|status| status.volumes_attached.iter().flatten());
    if attached == listed.map(|volume| volume.name.clone()).collect() {
        return None;
    }

    let volumes: Vec<_> = attached
        .iter()
        .map(|name| json!({"name": name, "devicePath": ""}))
        .collect();
    let patch = json!({"status": {"volumesAttached": volumes}});
    Some(object::patch(
        &Resource::NODE,
        node.as_ref(),
        Some("status"),
        patch,
    ))
}

/// Returns one pod for each node that needs the volume.
fn users<'a>(cluster: &'a Cluster, volume: &PersistentVolume) -> BTreeMap<&'a str, &'a Pod> {
    let claim = volumes::claimant(volume).and_then(|key| cluster.claims.get(&key));
    let claim = claim.filter(|claim| {
        volumes::is_for(volume, claim) && volumes::volume_name(claim) == Some(volume.name())
    });
    let Some(claim) = claim else {
        return BTreeMap::new();
    };

    let using = cluster
        .pods
        .by(&Index::Claim(claim.key()))
        .filter(|pod| !pods::is_finished(pod) && volumes::is_using(pod, claim));
    using
        .filter_map(|pod| Some((pods::node_name(pod)?, &**pod)))
        .collect()
}

/// `None` while a healthy node has the volume mounted.
fn detachable_at(node: &Node, source: &Attachable, now: Timestamp) -> Option<Timestamp> {
    let in_use = node
        .status
        .as_ref()
        .and_then(|status| status.volumes_in_use.as_deref())
        .unwrap_or_default();
    let is_shut_down = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten())
        .any(|taint| taint.key == OUT_OF_SERVICE);
    if is_shut_down || !in_use.contains(&unique_name(&source.attacher, &source.handle)) {
        return Some(now);
    }

    let unready = object::node_condition(node, "Ready")
        .filter(|ready| ready.status != ConditionStatus::True.name())?;
    Some(object::seconds_after(
        unready.last_transition_time.as_ref()?.0,
        limits::FORCED_DETACH_S,
    ))
}

fn attach(volume: &Key, source: &Attachable, node: &str) -> Step {
    let object = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "VolumeAttachment",
        "metadata": {"name": attachment_name(&source.attacher, &source.handle, node)},
        "spec": {"attacher": source.attacher, "nodeName": node, "source": {"persistentVolumeName": volume.name}},
    });
    Action::Create {
        resource: Resource::VOLUME_ATTACHMENT,
        namespace: String::new(),
        object,
    }
    .into()
}

/// Stands in for the attacher that in-tree volumes lack.
fn confirm(attachment: &VolumeAttachment) -> Option<Step> {
    let is_attached = attachment
        .status
        .as_ref()
        .is_some_and(|status| status.attached);
    if is_attached || attachment.spec.attacher != IN_TREE_ATTACHER {
        return None;
    }

    let patch = json!({"status": {"attached": true}});
    Some(
        object::patch(
            &Resource::VOLUME_ATTACHMENT,
            attachment,
            Some("status"),
            patch,
        )
        .into(),
    )
}

fn detach(attachment: &VolumeAttachment) -> Step {
    let target = object::target(&Resource::VOLUME_ATTACHMENT, attachment);
    let uid = attachment.uid().to_owned();
    Action::delete(target, uid).into()
}

fn refuse(pod: &Pod, volume: &Key) -> Step {
    let message = format!(
        "Multi-Attach error for volume \"{volume}\": it is exclusively attached to another node"
    );
    let about = object::reference(&Resource::POD, pod);
    EventRecord {
        about,
        component: NAME,
        warning: true,
        reason: "FailedAttachVolume",
        message,
    }
    .into()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::cluster::fixture::{now, stamp};

    /// What happens to a volume that is attached to the node `old`, when its pod has moved to
    /// another one.
    fn after_a_move(mode: &str, old: Value) -> Vec<&'static str> {
        let csi = json!({"driver": "d", "volumeHandle": "h"});
        with_a_pod_on("new", ("csi", &csi), mode, old)
    }

    fn with_a_pod_on(
        node: &str,
        (kind, source): (&str, &Value),
        mode: &str,
        old: Value,
    ) -> Vec<&'static str> {
        let attacher = if kind == "csi" { "d" } else { IN_TREE_ATTACHER };
        let claim = json!({"namespace": "a", "name": "c"});
        let cluster = Cluster::default().with([
            json!({"kind": "Node", "metadata": {"name": "old"}, "spec": {"taints": old["taints"]}, "status": old}),
            json!({"kind": "PersistentVolumeClaim", "metadata": claim, "spec": {"volumeName": "v"}}),
            json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
                   "spec": {"claimRef": claim, "accessModes": [mode], kind: source}}),
            json!({"kind": "VolumeAttachment", "metadata": {"name": "x"},
                   "spec": {"attacher": attacher, "nodeName": "old", "source": {"persistentVolumeName": "v"}}}),
            json!({"kind": "Pod", "metadata": {"namespace": "a", "name": "p"},
                   "spec": {"nodeName": node, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}}),
        ]);
        let name = |action: &Action| match action {
            Action::Create { .. } => "attach",
            Action::Delete { .. } => "detach",
            Action::Patch { .. } => "confirm",
            _ => "refuse",
        };
        AttachDetach
            .reconcile(&cluster, &Key::cluster("v"), &Attempt::default(), now())
            .actions()
            .map(name)
            .collect()
    }

    #[test]
    fn in_tree_volumes_need_no_attacher_and_are_on_one_node_at_a_time() {
        for (kind, source, name) in [
            (
                "iscsi",
                json!({"targetPortal": "a:1", "iqn": "q", "lun": 2}),
                "kubernetes.io/iscsi/a:1:q:2",
            ),
            (
                "fc",
                json!({"targetWWNs": ["a", "b"], "lun": 2}),
                "kubernetes.io/fc/[a b]:2",
            ),
            ("fc", json!({"wwids": ["a"]}), "kubernetes.io/fc/[a]"),
            ("flexVolume", json!({"driver": "a/b"}), "a/b/v"),
        ] {
            let on = |node, old| with_a_pod_on(node, (kind, &source), "ReadWriteOnce", old);

            assert_eq!(on("old", json!({})), ["confirm"]);
            assert_eq!(on("new", json!({"volumesInUse": [name]})), ["refuse"]);
            assert_eq!(on("new", json!({})), ["detach", "refuse"]);
        }

        let csi = json!({"driver": "d", "volumeHandle": "h"});
        assert!(with_a_pod_on("old", ("csi", &csi), "ReadWriteOnce", json!({})).is_empty());
    }

    #[test]
    fn a_kubelet_is_told_which_volumes_are_attached() {
        let reported = |runtime: &str, is_attached: bool, listed: &Value| {
            let status = json!({"nodeInfo": {"containerRuntimeVersion": runtime}, "volumesAttached": listed});
            let cluster = Cluster::default().with([
                json!({"kind": "Node", "metadata": {"name": "n"}, "status": status}),
                json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
                       "spec": {"csi": {"driver": "d", "volumeHandle": "h"}}}),
                json!({"kind": "VolumeAttachment", "metadata": {"name": "x"}, "status": {"attached": is_attached},
                       "spec": {"attacher": "d", "nodeName": "n", "source": {"persistentVolumeName": "v"}}}),
            ]);
            let plan =
                AttachDetach.reconcile(&cluster, &Key::new(NODES, "n"), &Attempt::default(), now());
            plan.actions().find_map(|action| match action {
                Action::Patch { patch, .. } => Some(patch["status"]["volumesAttached"].clone()),
                _ => None,
            })
        };

        let (none, one) = (
            json!([]),
            json!([{"name": "kubernetes.io/csi/d^h", "devicePath": ""}]),
        );
        assert_eq!(reported("containerd://2", true, &none).as_ref(), Some(&one));
        assert_eq!(
            reported("containerd://2", false, &one).as_ref(),
            Some(&none)
        );
        assert_eq!(
            [
                reported("containerd://2", true, &one),
                reported("kontiki://1", true, &none)
            ],
            [None, None]
        );
    }

    #[test]
    fn an_exclusive_volume_moves_only_after_its_node_has_let_go() {
        let mounted = |ready: &str, since_s: i64, taint: &str| {
            let since = stamp(-since_s);
            json!({"volumesInUse": ["kubernetes.io/csi/d^h"], "taints": [{"key": taint, "effect": "NoExecute"}],
                   "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]})
        };
        assert_eq!(
            after_a_move("ReadWriteMany", mounted("True", 999, "other")),
            ["attach"]
        );

        for node in [
            mounted("True", 999, "other"),
            mounted("Unknown", 359, "other"),
        ] {
            assert_eq!(after_a_move("ReadWriteOnce", node), ["refuse"]);
        }
        for node in [
            json!({}),
            mounted("Unknown", 360, "other"),
            mounted("Unknown", 1, OUT_OF_SERVICE),
        ] {
            assert_eq!(after_a_move("ReadWriteOnce", node), ["detach", "refuse"]);
        }
    }
}
