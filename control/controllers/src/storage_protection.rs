//! Removes the finalizers that keep claims, volumes and volume attributes classes while something
//! uses them.
//!
//! Admission adds them to new objects, and this controller to older ones.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::volumes::volume_phase;
use kontiki_informers::{object, volumes};
use kontiki_rules::keywords::VolumePhase;
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

/// Protects one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// The protection of claims, which pods use.
    Claims,
    /// The protection of volumes, which claims are bound to.
    Volumes,
    /// The protection of classes, which claims and volumes name.
    AttributesClasses,
}

impl Controller for Protection {
    fn name(&self) -> &'static str {
        match self {
            Self::Claims => "pvc-protection-controller",
            Self::Volumes => "pv-protection-controller",
            Self::AttributesClasses => "volumeattributesclass-protection-controller",
        }
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match (self, changed) {
            (Self::Claims, Changed::PersistentVolumeClaim(change)) => {
                keys.push(change.object().key())
            }
            (Self::Claims, Changed::Pod(change)) => {
                let is_leaving = |key: &Key| {
                    cluster
                        .claims
                        .get(key)
                        .is_some_and(|claim| claim.is_terminating())
                };
                keys.extend(
                    volumes::claims_of(change.object())
                        .map(|(_, key)| key)
                        .filter(is_leaving),
                );
            }
            (Self::Volumes, Changed::PersistentVolume(change)) => keys.push(change.object().key()),
            (Self::AttributesClasses, Changed::VolumeAttributesClass(change)) => {
                keys.push(change.object().key());
            }
            (
                Self::AttributesClasses,
                Changed::PersistentVolumeClaim(_) | Changed::PersistentVolume(_),
            ) => {
                let leaving = cluster
                    .attributes_classes
                    .iter()
                    .filter(|class| class.is_terminating());
                keys.extend(leaving.map(|class| class.key()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        match self {
            Self::Claims => cluster.claims.get(key).map_or_else(Plan::nothing, |claim| {
                let is_used = cluster
                    .pods
                    .by(&Index::Claim(key.clone()))
                    .any(|pod| volumes::is_using(pod, claim));
                // A pod that has just been bound to its node may be missing in the cache.
                let unused = Action::RequireUnused {
                    claim: Arc::clone(claim),
                };
                protect(
                    &Resource::PERSISTENT_VOLUME_CLAIM,
                    claim.as_ref(),
                    "kubernetes.io/pvc-protection",
                    is_used,
                    Some(unused),
                )
            }),
            Self::Volumes => cluster
                .volumes
                .get(key)
                .map_or_else(Plan::nothing, |volume| {
                    let is_used = is_claimed(volume);
                    protect(
                        &Resource::PERSISTENT_VOLUME,
                        volume.as_ref(),
                        "kubernetes.io/pv-protection",
                        is_used,
                        None,
                    )
                }),
            Self::AttributesClasses => {
                let kind = &Resource::VOLUME_ATTRIBUTES_CLASS;
                let class = cluster.attributes_classes.get(key);
                let is_used = names_class(cluster, &key.name);
                class.map_or_else(Plan::nothing, |class| {
                    protect(
                        kind,
                        class.as_ref(),
                        "kubernetes.io/vac-protection",
                        is_used,
                        None,
                    )
                })
            }
        }
    }
}

/// A claim may be bound before the phase of its volume says so.
fn is_claimed(volume: &PersistentVolume) -> bool {
    let claim = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    match volume_phase(volume) {
        Some(VolumePhase::Bound) => true,
        Some(VolumePhase::Released | VolumePhase::Failed) => false,
        _ => claim.is_some_and(|uid| !uid.is_empty()),
    }
}

/// Whether a claim or volume has or wants this VolumeAttributesClass.
fn names_class(cluster: &Cluster, name: &str) -> bool {
    let is_named = |class: Option<&String>| class.is_some_and(|class| class == name);
    let mut claims = cluster.claims.iter();
    let mut volumes = cluster.volumes.iter();

    claims.any(|claim| {
        let status = claim.status.as_ref();
        let modified = status.and_then(|status| status.modify_volume_status.as_ref());
        is_named(
            claim
                .spec
                .as_ref()
                .and_then(|spec| spec.volume_attributes_class_name.as_ref()),
        ) || is_named(
            status.and_then(|status| status.current_volume_attributes_class_name.as_ref()),
        ) || is_named(
            modified.and_then(|modified| modified.target_volume_attributes_class_name.as_ref()),
        )
    }) || volumes.any(|volume| {
        is_named(
            volume
                .spec
                .as_ref()
                .and_then(|spec| spec.volume_attributes_class_name.as_ref()),
        )
    })
}

/// Adds the finalizer, or removes it from a deleted object that nothing uses. `condition` has to
/// hold for the latter.
fn protect(
    kind: &Resource,
    object: &impl Object,
    finalizer: &str,
    is_used: bool,
    condition: Option<Action>,
) -> Plan {
    let is_leaving = object.is_terminating();
    let is_protected = object.has_finalizer(finalizer);
    // Only two states need a write: alive without the finalizer, and deleted with it.
    if is_leaving != is_protected || (is_leaving && is_used) {
        return Plan::nothing();
    }

    let others = object
        .metadata()
        .finalizers
        .iter()
        .flatten()
        .map(String::as_str)
        .filter(|name| *name != finalizer);
    let finalizers: Vec<&str> = others.chain((!is_leaving).then_some(finalizer)).collect();
    let patch = json!({"metadata": {"finalizers": finalizers}});

    let mut plan = Plan::nothing();
    if is_leaving {
        plan.then(condition.map(Into::into));
    }
    plan.then([object::patch(kind, object, None, patch).into()]);
    plan
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::fixture::{NOW, now};

    fn check(protection: Protection, key: Key, objects: impl IntoIterator<Item = Value>) -> String {
        let now: Timestamp = now();
        let plan = protection.reconcile(
            &Cluster::default().with(objects),
            &key,
            &Attempt::default(),
            now,
        );
        let lines = plan.actions().map(|action| match action {
            Action::Patch { patch, .. } => patch["metadata"]["finalizers"].to_string(),
            Action::RequireUnused { claim } => format!("{} is unused", claim.key()),
            other => panic!("unexpected {other:?}"),
        });
        lines.collect::<Vec<_>>().join(", ")
    }

    fn claim(metadata: &Value) -> Value {
        let mut claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "a"}});
        claim["metadata"]
            .as_object_mut()
            .unwrap()
            .extend(metadata.as_object().unwrap().clone());
        claim
    }

    fn pod(node: &str, volume: &Value) -> Value {
        let volumes = json!([volume]);
        json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"},
               "spec": {"nodeName": node, "containers": [], "volumes": volumes}})
    }

    #[test]
    fn a_deleted_claim_is_kept_while_a_pod_on_a_node_uses_it() {
        let of_claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        let key = Key::new("a", "data");
        let finalizers = json!(["x", "kubernetes.io/pvc-protection"]);
        let leaving = || claim(&json!({"deletionTimestamp": NOW, "finalizers": finalizers}));
        let released = "a/data is unused, [\"x\"]";
        let check = |objects: Vec<Value>| check(Protection::Claims, key.clone(), objects);

        assert_eq!(check(vec![leaving()]), released);
        assert_eq!(check(vec![leaving(), pod("n", &of_claim)]), "");
        assert_eq!(check(vec![leaving(), pod("", &of_claim)]), released);
        assert_eq!(
            check(vec![
                leaving(),
                pod("n", &json!({"name": "v", "emptyDir": {}}))
            ]),
            released
        );
        assert_eq!(
            check(vec![claim(&json!({}))]),
            r#"["kubernetes.io/pvc-protection"]"#
        );
        assert_eq!(check(vec![claim(&json!({"finalizers": finalizers}))]), "");
    }

    #[test]
    fn a_deleted_volume_is_kept_while_it_is_bound() {
        let volume = |phase: &str| {
            let metadata = json!({"name": "v", "deletionTimestamp": NOW, "finalizers": ["kubernetes.io/pv-protection"]});
            json!({"kind": "PersistentVolume", "metadata": metadata, "status": {"phase": phase}})
        };
        let check = |phase: &str| check(Protection::Volumes, Key::cluster("v"), [volume(phase)]);
        assert_eq!(
            (check("Bound"), check("Released")),
            (String::new(), "[]".to_owned())
        );
    }
}
