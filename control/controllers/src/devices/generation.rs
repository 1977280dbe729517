//! Creates a pod's claims from their templates, and names them in its status.
//!
//! Names follow from the pod's uid, so a retry or a second leader creates no second claim.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::{self, Object};
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_rules::devices;
use kontiki_rules::events::EventRecord;
use serde_json::json;

use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, EventText, OutcomeEvents, Plan, Step};
use crate::pods::names::Suffixes;
use crate::{limits, pods};

/// This annotation of a generated claim names its entry in the pod's `spec.resourceClaims`.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
const COMPONENT: &str = "resource_claim";
const FAILED: &str = "FailedResourceClaimCreation";

/// The keys of this controller are pods.
#[derive(Debug)]
pub(crate) struct ClaimGeneration;

impl Controller for ClaimGeneration {
    fn name(&self) -> &'static str {
        super::CLAIM_CONTROLLER
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Pod(change) if templated(change.object()).next().is_some() => {
                keys.push(change.object().key());
            }
            Changed::ResourceClaim(change) if change.alters(Object::controller) => {
                let versions = change.old.iter().chain(&change.new);
                keys.extend(versions.filter_map(|claim| claim.controlled_by(&Resource::POD)));
            }
            Changed::ResourceClaimTemplate(change) if change.old.is_none() => {
                let pods = cluster
                    .pods
                    .by(&Index::ClaimTemplate(change.object().key()));
                keys.extend(pods.map(|pod| pod.key()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let Some(pod) = cluster.pods.get(key).filter(|pod| pods::is_active(pod)) else {
            return plan;
        };

        let owned: HashMap<&str, &str> = cluster
            .resource_claims
            .owned_by(&**pod)
            .filter_map(|claim| Some((claim.annotation(ENTRY_ANNOTATION)?, claim.name())))
            .collect();
        let cached = |name: &str| cluster.resource_claims.get(&Key::new(&key.namespace, name));
        let stored = generated_names(pod);

        let mut names = stored.clone();
        let mut missing = Vec::new();
        for entry in templated(pod) {
            match (stored.get(&*entry.name), owned.get(&*entry.name)) {
                // The status says that the pod needs none.
                (Some(None), _) => {}
                (Some(Some(name)), _)
                    if cached(name).is_some_and(|it| devices::is_owned_by(it, pod)) => {}
                (_, Some(name)) => {
                    names.insert(&entry.name, Some(name));
                }
                (former, None) => missing.push((entry, former.copied().flatten())),
            }
        }

        if missing.is_empty() && names != stored {
            let status = |(entry, name): (&str, Option<&str>)| PodResourceClaimStatus {
                name: entry.to_owned(),
                resource_claim_name: name.map(str::to_owned),
            };
            let statuses: Vec<_> = names.into_iter().map(status).collect();
            plan.patch_status(
                &Resource::POD,
                &**pod,
                json!({"resourceClaimStatuses": statuses}),
            );
        } else if pods::can_create(cluster, &key.namespace) {
            missing.truncate(limits::CLAIMS_PER_SYNC_MAX);
            // The cache may show the pod's status before the claim that it names.
            let unseen = missing
                .iter()
                .filter_map(|(_, former)| former.filter(|it| cached(it).is_none()));
            plan.then(unseen.map(|name| require_absent(pod, name)));
            plan.then(missing.iter().map(|(entry, _)| create(cluster, pod, entry)));
        }
        plan
    }
}

fn templated(pod: &Pod) -> impl Iterator<Item = &PodResourceClaim> {
    devices::entries(pod).filter(|entry| entry.resource_claim_template_name.is_some())
}

/// Returns the names of the generated claims, by entry.
fn generated_names(pod: &Pod) -> BTreeMap<&str, Option<&str>> {
    pod.status
        .iter()
        .flat_map(|status| status.resource_claim_statuses.iter().flatten())
        .map(|status| (&*status.name, status.resource_claim_name.as_deref()))
        .collect()
}

fn require_absent(pod: &Pod, claim: &str) -> Step {
    let target = Target::new(Resource::RESOURCE_CLAIM, pod.namespace(), claim);
    let uid = String::new();
    Action::RequireAbsent { target, uid }.into()
}

/// Without the template, it is a warning.
fn create(cluster: &Cluster, pod: &Pod, entry: &PodResourceClaim) -> Step {
    let about = object::reference(&Resource::POD, pod);
    let context = format!("PodResourceClaim {}: ", entry.name);
    let name = entry
        .resource_claim_template_name
        .as_deref()
        .unwrap_or_default();
    let Some(template) = cluster
        .claim_templates
        .get(&Key::new(pod.namespace(), name))
    else {
        let message = format!("{context}resource claim template {name:?} not found");
        return EventRecord {
            about,
            component: COMPONENT,
            warning: true,
            reason: FAILED,
            message,
        }
        .into();
    };

    let template = template.spec.clone().unwrap_or_default();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(ENTRY_ANNOTATION.to_owned(), entry.name.clone());
    // The claim waits for the pod, so a foreground deletion of the pod must not wait for the claim.
    let owner = OwnerReference {
        block_owner_deletion: None,
        ..object::controller_reference(&Resource::POD, pod)
    };

    let object = json!({
        "apiVersion": "resource.k8s.io/v1",
        "kind": "ResourceClaim",
        "metadata": {
            "name": free_name(cluster, pod, &entry.name),
            "namespace": pod.namespace(),
            "labels": metadata.labels,
            "annotations": annotations,
            "ownerReferences": [owner],
            // Saves the scheduler a write before the allocation.
            "finalizers": [devices::FINALIZER],
        },
        "spec": template.spec,
    });
    Step {
        action: Action::Create {
            resource: Resource::RESOURCE_CLAIM,
            namespace: pod.namespace().to_owned(),
            object,
        },
        outcome_events: Some(OutcomeEvents {
            about,
            component: COMPONENT,
            success: None,
            failure: Some(EventText::new(FAILED, context)),
        }),
    }
}

fn free_name(cluster: &Cluster, pod: &Pod, entry: &str) -> String {
    let suffixes = Suffixes::new(&format!("{}-{entry}", pod.name()), pod.uid());
    let is_taken = |name: &str| {
        cluster
            .resource_claims
            .get(&Key::new(pod.namespace(), name))
            .is_some()
    };
    let mut names = suffixes.fresh(std::iter::empty(), 1, is_taken);
    names.pop().expect("there are more names than claims")
}
