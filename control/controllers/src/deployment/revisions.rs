//! The ReplicaSets of a Deployment: one for each revision of its pod template.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_schema::typed::{self, core_v1, meta_v1};
use serde_json::{Value, json};

use super::rollout::Goal;
use crate::cluster::Cluster;
use crate::pods::names::RevisionName;
use crate::{limits, pods};

pub(crate) const HASH_LABEL: &str = "pod-template-hash";
pub(crate) const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
const MAX: &str = "deployment.kubernetes.io/max-replicas";
/// Annotations that describe the Deployment itself.
const NOT_COPIED: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deprecated.deployment.rollback.to",
    REVISION,
    REVISION_HISTORY,
    DESIRED,
    MAX,
];

/// The ReplicaSets of a Deployment.
#[derive(Debug, Default)]
pub(crate) struct Revisions {
    /// The ReplicaSet of the current template.
    pub new: Option<Arc<ReplicaSet>>,
    /// All others, oldest first.
    pub old: Vec<Arc<ReplicaSet>>,
}

impl Revisions {
    pub(crate) fn of(deployment: &Deployment, mut sets: Vec<Arc<ReplicaSet>>) -> Self {
        sets.sort_by_key(|set| (set.created_at(), set.name().to_owned()));
        let template = without_hash(&deployment.spec.template);
        let templates = || {
            sets.iter()
                .map(|set| set.spec.template.as_ref().map(without_hash))
        };

        // The exact comparison is cheap, and nearly always finds the set.
        let at = templates()
            .position(|own| own.as_ref() == Some(&template))
            .or_else(|| {
                let template = json!(template);
                templates().position(|own| pods::is_same_template(&json!(own), &template))
            });
        let new = at.map(|at| sets.remove(at));
        Self { new, old: sets }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<ReplicaSet>> {
        self.old.iter().chain(&self.new)
    }

    /// The revision that the new ReplicaSet has or gets. It moves to the end after a rollback.
    pub(crate) fn number(&self) -> i64 {
        let latest = self
            .old
            .iter()
            .map(|set| revision(set.as_ref()))
            .max()
            .unwrap_or(0);
        self.new
            .as_ref()
            .map_or(0, |set| revision(set.as_ref()))
            .max(latest + 1)
    }
}

pub(crate) fn revision(object: &impl Object) -> i64 {
    number(object, REVISION).unwrap_or(0)
}

fn number(object: &impl Object, annotation: &str) -> Option<i64> {
    object.annotation(annotation)?.parse().ok()
}

/// The Deployment's replicas and largest total size when the set was last scaled.
pub(crate) fn scaled_for(set: &ReplicaSet) -> (Option<i64>, Option<i64>) {
    (number(set, DESIRED), number(set, MAX))
}

fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    if let Some(labels) = template
        .metadata
        .as_mut()
        .and_then(|metadata| metadata.labels.as_mut())
    {
        labels.remove(HASH_LABEL);
    }
    template
}

/// Annotations that the new ReplicaSet should have.
pub(crate) fn annotations(
    deployment: &Deployment,
    sets: &Revisions,
    goal: &Goal,
) -> BTreeMap<String, String> {
    let own = deployment.metadata.annotations.iter().flatten();
    let mut annotations: BTreeMap<String, String> = own
        .filter(|(name, _)| !NOT_COPIED.contains(&name.as_str()))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    annotations.insert(REVISION.to_owned(), sets.number().to_string());
    annotations.extend(scale_annotations(goal));

    if let Some(history) = history_after_rollback(sets) {
        annotations.insert(REVISION_HISTORY.to_owned(), history);
    }
    annotations
}

/// The revisions that the new ReplicaSet has had, if it is about to get another.
fn history_after_rollback(sets: &Revisions) -> Option<String> {
    let set = sets.new.as_deref()?;
    let last = number(set, REVISION).filter(|last| *last < sets.number())?;

    let earlier = set.annotation(REVISION_HISTORY).unwrap_or_default();
    let all = format!("{earlier},{last}");
    let mut kept = all.trim_start_matches(',');
    while kept.len() > limits::REVISION_HISTORY_SIZE_MAX {
        (_, kept) = kept.split_once(',')?;
    }
    Some(kept.to_owned())
}

pub(crate) fn scale_annotations(goal: &Goal) -> BTreeMap<String, String> {
    [(DESIRED, goal.replicas), (MAX, goal.allowed())]
        .map(|(name, value)| (name.to_owned(), value.to_string()))
        .into()
}

/// The name for [`new_set`].
pub(crate) fn new_name(cluster: &Cluster, deployment: &Deployment) -> RevisionName {
    let status = deployment.status.as_ref();
    let collisions = status
        .and_then(|status| status.collision_count)
        .unwrap_or(0);
    let template = &deployment.spec.template;

    RevisionName::free(deployment.name(), template, collisions, |name| {
        let key = Key::new(deployment.namespace(), name);
        cluster.replica_sets.get(&key).is_some()
    })
}

/// The ReplicaSet for the current template.
pub(crate) fn new_set(
    deployment: &Deployment,
    RevisionName { name, hash, .. }: &RevisionName,
    size: i64,
    annotations: &BTreeMap<String, String>,
) -> Value {
    let spec = &deployment.spec;
    let mut template = json!(spec.template);
    let mut edited = core_v1::PodTemplateSpec::edit(&mut template).create();
    let mut metadata = edited.metadata().create();
    metadata.labels().create().entry(HASH_LABEL).set(hash);

    let mut selector = json!(spec.selector);
    let mut edited = meta_v1::LabelSelector::edit(&mut selector).create();
    edited.match_labels().create().entry(HASH_LABEL).set(hash);

    json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {
            "name": name,
            "namespace": deployment.namespace(),
            "labels": typed::metadata(&template).labels().json(),
            "annotations": annotations,
            "ownerReferences": [object::controller_reference(&Resource::DEPLOYMENT, deployment)],
        },
        "spec": {
            "replicas": size,
            "minReadySeconds": spec.min_ready_seconds.unwrap_or(0),
            "selector": selector,
            "template": template,
        },
    })
}
