//! The PersistentVolumeClaims of a StatefulSet's pods, and who owns them.
//!
//! A claim outlives its pod. The retention policy is enforced with owner references, so that the
//! garbage collector deletes the claim with the set, or with a pod that is scaled away.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use serde_json::json;

use super::{COMPONENT, KIND, View, identity};
use crate::plan::{EventText, OutcomeEvents, Step};
use crate::pods;

/// Whether a pod's ordinal is within the range of its set.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Standing {
    Wanted,
    Surplus,
}

/// `spec.persistentVolumeClaimRetentionPolicy`.
#[derive(Clone, Copy)]
struct Retention {
    when_deleted: Policy,
    when_scaled: Policy,
}

#[derive(Clone, Copy, PartialEq)]
enum Policy {
    Retain,
    Delete,
}

/// What a claim is deleted with.
#[derive(PartialEq)]
enum Owner {
    Set,
    Pod,
}

impl Retention {
    fn of(set: &StatefulSet) -> Self {
        let given = set.spec.persistent_volume_claim_retention_policy.as_ref();
        let parse = |text: Option<&str>| match text {
            Some("Delete") => Policy::Delete,
            _ => Policy::Retain,
        };
        Self {
            when_deleted: parse(given.and_then(|given| given.when_deleted.as_deref())),
            when_scaled: parse(given.and_then(|given| given.when_scaled.as_deref())),
        }
    }

    fn owner(self, standing: Standing) -> Option<Owner> {
        if standing == Standing::Surplus && self.when_scaled == Policy::Delete {
            return Some(Owner::Pod);
        }
        (self.when_deleted == Policy::Delete).then_some(Owner::Set)
    }
}

pub(crate) fn name(set: &StatefulSet, template: &str, ordinal: i64) -> String {
    format!("{template}-{}-{ordinal}", set.name())
}

/// The names that the set of a claim may have. Those of sets and templates can both contain dashes.
pub(crate) fn possible_sets(claim: &str) -> impl Iterator<Item = &str> {
    let prefix = identity::split(claim).map_or("", |(prefix, _)| prefix);
    prefix
        .match_indices('-')
        .map(move |(at, _)| &prefix[at + 1..])
}

/// Whether a claim of this name belongs to a pod of the set.
pub(crate) fn is_of(claim: &str, set: &StatefulSet) -> bool {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let Some((prefix, _)) = identity::split(claim) else {
        return false;
    };
    templates
        .into_iter()
        .any(|template| prefix == format!("{}-{}", template.name(), set.name()))
}

/// Creates the claims that the pod lacks.
#[must_use]
pub(crate) fn missing(view: &View<'_>, ordinal: i64) -> Vec<Step> {
    let set = view.set;
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let claims = templates.map(|template| (template, name(set, template.name(), ordinal)));
    let is_missing = |name: &str| {
        view.cluster
            .claims
            .get(&Key::new(set.namespace(), name))
            .is_none()
    };

    // Each gets the labels of the selector. The pod is pending until later reconciles have created
    // the rest.
    let missing = claims
        .filter(|(_, name)| is_missing(name))
        .take(pods::copies_per_sync(&set.spec.selector));
    missing
        .map(|(template, name)| create(set, template, name, ordinal))
        .collect()
}

fn create(set: &StatefulSet, template: &PersistentVolumeClaim, name: String, ordinal: i64) -> Step {
    let pod = format!("{}-{ordinal}", set.name());
    let failure = format!(
        "Create Claim {name} for Pod {pod} in StatefulSet {} failed error: ",
        set.name()
    );

    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(set.spec.selector.match_labels.clone().unwrap_or_default());
    let mut owners = template.owners().to_vec();
    if Retention::of(set).owner(Standing::Wanted) == Some(Owner::Set)
        && template.controller().is_none()
    {
        owners.push(object::controller_reference(&KIND, set));
    }

    let object = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": name,
            "namespace": set.namespace(),
            "labels": labels,
            "annotations": template.metadata.annotations,
            "finalizers": template.metadata.finalizers,
            "ownerReferences": owners,
        },
        "spec": template.spec,
    });

    let action = Action::Create {
        resource: Resource::PERSISTENT_VOLUME_CLAIM,
        namespace: set.namespace().to_owned(),
        object,
    };
    let outcome_events = OutcomeEvents {
        about: object::reference(&KIND, set),
        component: COMPONENT,
        success: None,
        failure: Some(EventText::new("FailedCreate", failure)),
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}

/// Gives the pod's claims the owners that the retention policy asks for.
#[must_use]
pub(crate) fn retain(view: &View<'_>, pod: &Pod, ordinal: i64, standing: Standing) -> Vec<Step> {
    let set = view.set;
    let is_ours = |owner: &&OwnerReference| owner.uid == set.uid() || owner.uid == pod.uid();
    let mut steps = Vec::new();
    for template in set.spec.volume_claim_templates.iter().flatten() {
        let key = Key::new(set.namespace(), name(set, template.name(), ordinal));
        let Some(claim) = view.cluster.claims.get(&key) else {
            continue;
        };

        let mut owners: Vec<OwnerReference> = claim
            .owners()
            .iter()
            .filter(|o| !is_ours(o))
            .cloned()
            .collect();
        let has_other_controller = owners.iter().any(|owner| owner.controller == Some(true));
        match Retention::of(set).owner(standing) {
            _ if has_other_controller => {}
            Some(Owner::Set) => owners.push(object::controller_reference(&KIND, set)),
            Some(Owner::Pod) => owners.push(object::controller_reference(&Resource::POD, pod)),
            None => {}
        }

        if owners != claim.owners() {
            let patch = json!({"metadata": {"ownerReferences": owners}});
            steps.push(
                object::patch(
                    &Resource::PERSISTENT_VOLUME_CLAIM,
                    claim.as_ref(),
                    None,
                    patch,
                )
                .into(),
            );
        }
    }
    steps
}

/// Whether a claim is about to be deleted with an earlier pod of this ordinal.
pub(crate) fn are_stale(view: &View<'_>, ordinal: i64) -> bool {
    let set = view.set;
    let pod = format!("{}-{ordinal}", set.name());
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let mut claims = templates.filter_map(|template| {
        view.cluster.claims.get(&Key::new(
            set.namespace(),
            name(set, template.name(), ordinal),
        ))
    });

    Retention::of(set).when_scaled == Policy::Delete
        && claims.any(|claim| {
            claim
                .owners()
                .iter()
                .any(|owner| owner.kind == Resource::POD.kind && owner.name == pod)
        })
}
