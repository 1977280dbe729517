//! The pods bound to each node, and the objects they refer to.
//!
//! A question looks only at the node's pods in one namespace, and parses only those that mention
//! the name. So nothing is kept per pod, and the size of the cluster does not matter.

use std::collections::HashMap;

use kontiki_kinds::catalog::core::pod::{claim_name, is_mirror, secrets_of_volume};
use kontiki_schema::typed::core_v1;
use serde_json::Value;

/// Kinds of objects that a node may access because of its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Referent {
    /// The bound pod.
    Pod,
    Secret,
    ConfigMap,
    /// A PersistentVolumeClaim.
    Claim,
    ServiceAccount,
    ResourceClaim,
}

pub trait BoundPods {
    /// Whether `test` holds for the name and the JSON of any pod of this node and namespace.
    fn any(&self, node: &str, namespace: &str, test: &dyn Fn(&str, &[u8]) -> bool) -> bool;

    /// Whether a pod bound to `node` is the object or refers to it.
    fn refers_to(&self, node: &str, referent: Referent, namespace: &str, name: &str) -> bool {
        self.any(node, namespace, &|pod, json| {
            let may_refer = match referent {
                Referent::Pod => return pod == name,
                // The claim of an ephemeral volume is named after its pod.
                Referent::Claim => name.starts_with(pod) || mentions(json, name),
                Referent::Secret
                | Referent::ConfigMap
                | Referent::ServiceAccount
                | Referent::ResourceClaim => mentions(json, name),
            };
            may_refer
                && references(json)
                    .iter()
                    .any(|(kind, referred)| *kind == referent && referred == name)
        })
    }
}

/// A source without pods, for users that are not nodes.
pub struct NoPods;

impl BoundPods for NoPods {
    fn any(&self, _node: &str, _namespace: &str, _test: &dyn Fn(&str, &[u8]) -> bool) -> bool {
        false
    }
}

/// Whether an encoded object may refer to a name. JSON escapes none of the characters that names of
/// objects have.
pub fn mentions(json: &[u8], name: &str) -> bool {
    str::from_utf8(json).is_ok_and(|json| json.contains(name))
}

/// References of a pod. Mirror pods have none, because the agent itself writes them.
fn references(json: &[u8]) -> Vec<(Referent, String)> {
    match serde_json::from_slice::<Value>(json) {
        Ok(pod) if !is_mirror(&pod) => named_by(core_v1::Pod::of(&pod)),
        _ => Vec::new(),
    }
}

/// The first kind of object that the pod's spec refers to, in NodeRestriction's words. Issued
/// tokens and certificates count.
pub fn first_reference(pod: &Value) -> Option<&'static str> {
    let pod = core_v1::Pod::of(pod);
    let named = named_by(pod);
    let kinds = [
        (Referent::ServiceAccount, "a service account"),
        (Referent::Secret, "secrets"),
        (Referent::ConfigMap, "configmaps"),
        (Referent::Claim, "persistentvolumeclaims"),
    ];
    if let Some((_, what)) = kinds
        .iter()
        .find(|(kind, _)| named.iter().any(|(referent, _)| referent == kind))
    {
        return Some(what);
    }

    if !pod.spec().resource_claims().is_empty() {
        return Some("resourceclaims");
    }

    let volumes = pod.spec().volumes();
    if volumes.iter().any(|volume| volume.csi().is_present()) {
        return Some("csidrivers (via CSI volumes)");
    }
    if volumes.iter().any(|volume| volume.glusterfs().is_present()) {
        return Some("endpoints (via glusterFS volumes)");
    }

    let mut sources = volumes
        .iter()
        .flat_map(|volume| volume.projected().sources());
    sources.find_map(|source| {
        if source.cluster_trust_bundle().is_present() {
            Some("clustertrustbundles")
        } else if source.service_account_token().is_present() {
            Some("service account tokens")
        } else {
            source
                .pod_certificate()
                .is_present()
                .then_some("pod certificates")
        }
    })
}

/// All objects named in a pod's spec, and the claims that were generated for it.
fn named_by(pod: core_v1::Pod<'_>) -> Vec<(Referent, String)> {
    let mut found = Vec::new();
    let spec = pod.spec();
    let mut add = |referent, name: &str| {
        if !name.is_empty() {
            found.push((referent, name.to_owned()));
        }
    };

    add(Referent::ServiceAccount, spec.service_account_name());
    spec.image_pull_secrets()
        .iter()
        .for_each(|secret| add(Referent::Secret, secret.name()));

    for container in spec.all_containers() {
        for variable in container.env() {
            add(
                Referent::Secret,
                variable.value_from().secret_key_ref().name(),
            );
            add(
                Referent::ConfigMap,
                variable.value_from().config_map_key_ref().name(),
            );
        }
        for source in container.env_from() {
            add(Referent::Secret, source.secret_ref().name());
            add(Referent::ConfigMap, source.config_map_ref().name());
        }
    }

    for volume in spec.volumes() {
        volume_references(volume, pod.metadata().name(), &mut add);
    }
    resource_claims(pod).for_each(|name| add(Referent::ResourceClaim, name));
    found
}

/// NodeRestriction keeps a node from changing these parts of the status.
fn resource_claims(pod: core_v1::Pod<'_>) -> impl Iterator<Item = &str> {
    let statuses = pod.status().resource_claim_statuses().iter();
    let generated: HashMap<_, _> = statuses
        .map(|status| (status.name(), status.resource_claim_name()))
        .collect();

    let entries = pod.spec().resource_claims().iter();
    let extended = pod.status().extended_resource_claim_status();
    entries
        .filter_map(move |entry| {
            entry
                .resource_claim_name()
                .or_else(|| *generated.get(entry.name())?)
        })
        .chain([extended.resource_claim_name()])
}

fn volume_references(volume: core_v1::Volume<'_>, pod: &str, add: &mut impl FnMut(Referent, &str)) {
    secrets_of_volume(volume).for_each(|name| add(Referent::Secret, name));
    add(Referent::ConfigMap, volume.config_map().name());
    for source in volume.projected().sources() {
        add(Referent::ConfigMap, source.config_map().name());
    }
    if let Some(claim) = claim_name(pod, volume) {
        add(Referent::Claim, &claim);
    }
}
