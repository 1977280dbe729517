//! Decides which volumes the target may use, and binds claims only to those.
//!
//! No data is copied. A claim keeps the name of its volume, whether or not the volume comes along.
//! Without it, the claim stays `Pending` and its pods wait. If the name were removed, a
//! provisioner would bind an empty volume, and a database would start on that as if it were new.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use kontiki_rules::local_volumes;
use serde::Deserialize;
use serde_json::json;

use crate::clusters::Outlook;
use crate::difference::{Change, Reason};
use crate::object::{Key, Kind, NamespacedName, Object, Objects};
use crate::origin;

/// What the source's controllers have noted about a binding.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
];

/// Parts of the names of CSI drivers that keep the data on the cluster's own nodes.
const IN_CLUSTER_DRIVERS: [&str; 4] = ["linstor", "longhorn", "openebs", "rook-ceph"];

pub(crate) struct Volumes<'a> {
    source: &'a Objects,
    /// The claims that the source's pods use.
    in_use: BTreeSet<NamespacedName<'a>>,
}

impl<'a> Volumes<'a> {
    pub(crate) fn of(source: &'a Objects) -> Self {
        let in_use = source
            .values()
            .filter(|object| object.kind() == Kind::Pod && !origin::is_finished(object))
            .flat_map(claims_of)
            .collect();
        Self { source, in_use }
    }

    /// Why the target must not have this PersistentVolume.
    pub(crate) fn obstacle(&self, volume: &Object) -> Option<Reason> {
        let spec: PersistentVolumeSpec = volume.spec();
        let mut modes = spec.access_modes.iter().flatten();
        let has_one_writer = modes.any(|mode| mode.starts_with("ReadWriteOnce"));
        let claim = volume.read::<NamespacedName>("/spec/claimRef");

        if matches!(volume.text("/status/phase"), Some("Failed" | "Released")) {
            Some(Reason::Released)
        } else if !is_on_network(&spec) {
            Some(Reason::LocalData)
        } else if has_one_writer && claim.is_some_and(|claim| self.in_use.contains(&claim)) {
            // Neither cluster knows of the other's writer.
            Some(Reason::InUse)
        } else {
            None
        }
    }

    /// Returns what a claim waits for, if the target will not have its volume.
    pub(crate) fn waiting(&self, claim: &Object, outlook: &Outlook<'_>) -> Option<Change> {
        let name = claim.text("/spec/volumeName")?;
        let key = Key::core("PersistentVolume", None, name);
        if outlook.will_have(&key) {
            return None;
        }

        let volume = self.source.get(&key);
        let name = name.to_owned();
        Some(match volume.and_then(|it| self.obstacle(it)) {
            Some(Reason::InUse) => Change::VolumeInUse { volume: name },
            _ => Change::DataMissing {
                volume: name,
                location: volume.and_then(location),
            },
        })
    }
}

pub(crate) fn rewrite_claim(claim: &mut Object) {
    forget_binding(claim);

    // The target would fill in its default class, which the volume does not have.
    if claim.text("/spec/volumeName").is_some() && claim.text("/spec/storageClassName").is_none() {
        claim.fields["spec"]["storageClassName"] = "".into();
    }
}

pub(crate) fn rewrite_volume(volume: &mut Object) -> Change {
    forget_binding(volume);

    // By name, the volume stays reserved for the claim's copy.
    volume.remove("/spec/claimRef", "uid");
    volume.remove("/spec/claimRef", "resourceVersion");

    volume.fields["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    Change::SharedVolume {
        driver: volume.text("/spec/csi/driver").map(str::to_owned),
    }
}

/// A volume of a pod, if it is a claim's.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimVolume<'a> {
    #[serde(borrow)]
    persistent_volume_claim: ClaimSource<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimSource<'a> {
    claim_name: &'a str,
}

fn claims_of(pod: &Object) -> impl Iterator<Item = NamespacedName<'_>> {
    let volumes = pod.read_items::<ClaimVolume>("/spec/volumes");
    volumes.filter_map(|volume| {
        Some(NamespacedName {
            namespace: pod.namespace()?,
            name: volume.persistent_volume_claim.claim_name,
        })
    })
}

fn forget_binding(object: &mut Object) {
    for annotation in BINDING_ANNOTATIONS {
        object.remove_annotation(annotation);
    }
}

/// Whether another cluster can reach the data.
fn is_on_network(spec: &PersistentVolumeSpec) -> bool {
    let affinity = spec.node_affinity.iter().flat_map(|it| &it.required);
    let terms = affinity.flat_map(|it| &it.node_selector_terms);
    let mut expressions = terms.flat_map(|it| it.match_expressions.iter().flatten());
    let is_tied_to_nodes =
        expressions.any(|it| !it.key.ends_with("/zone") && !it.key.ends_with("/region"));

    let is_external = match &spec.csi {
        Some(csi) => !IN_CLUSTER_DRIVERS.iter().any(|it| csi.driver.contains(it)),
        None => spec.nfs.is_some() || spec.iscsi.is_some() || spec.fc.is_some(),
    };
    is_external && !is_tied_to_nodes
}

/// Where the source keeps the data, such as `node:/path`.
fn location(volume: &Object) -> Option<String> {
    let local = volume.text("/spec/local/path");
    let Some(path) = local.or(volume.text("/spec/hostPath/path")) else {
        return volume.text("/spec/csi/driver").map(str::to_owned);
    };

    let typed = serde_json::from_value(json!({"spec": volume.fields["spec"]})).ok();
    Some(match typed.as_ref().and_then(local_volumes::host_of) {
        Some(host) => format!("{host}:{path}"),
        None => path.to_owned(),
    })
}
