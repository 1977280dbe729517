//! ControllerRevisions: the pod templates that a StatefulSet or DaemonSet has had, for
//! `kubectl rollout`.
//!
//! A revision holds a patch that restores the template. The latest one describes the current
//! template; a template that was used before gets its old revision back, with the highest number.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kontiki_informers::action::Action;
use kontiki_informers::codec::Codec;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_schema::typed::apps_v1;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::plan::Step;
use super::pods::is_same_template;
use super::pods::names::RevisionName;

/// The label of pods with the name or hash of their revision.
pub(crate) const HASH_LABEL: &str = "controller-revision-hash";

/// Revisions of one owner, oldest first.
#[derive(Debug)]
pub(crate) struct Revisions(pub Vec<Arc<ControllerRevision>>);

impl Revisions {
    pub(crate) fn of(cluster: &Cluster, owner: &impl Object) -> Self {
        let mut revisions: Vec<_> = cluster.revisions.owned_by(owner).cloned().collect();
        revisions.sort_by_key(|revision| {
            (
                revision.revision,
                revision.created_at(),
                revision.name().to_owned(),
            )
        });
        Self(revisions)
    }

    /// The revision of the template, or the write that makes it the latest one.
    ///
    /// # Errors
    /// The write; the caller continues when the cache shows its result.
    pub(crate) fn latest<O: Object>(
        &self,
        cluster: &Cluster,
        (kind, owner): (&Resource, &O),
        template: &PodTemplateSpec,
        hash_label: &str,
    ) -> Result<Arc<ControllerRevision>, Box<Step>> {
        let data = restoring(template);
        let next = self
            .0
            .last()
            .and_then(|revision| revision.revision)
            .unwrap_or(0)
            + 1;

        let is_same =
            |own: &Value| *own == data || is_same_template(template_in(own), template_in(&data));
        // Releases that adopted no revisions made a copy of the orphan, and their pods run that
        // copy. It is the younger one, but may have the lower number.
        let found = (0..self.0.len())
            .filter(|at| is_same(&self.0[*at].data.0))
            .max_by_key(|at| self.0[*at].created_at());
        match found {
            Some(at) if at + 1 == self.0.len() => return Ok(Arc::clone(&self.0[at])),
            Some(at) => {
                let old = self.0[at].as_ref();
                let patch = json!({"revision": next});
                return Err(Box::new(
                    object::patch(&Resource::CONTROLLER_REVISION, old, None, patch).into(),
                ));
            }
            None => {}
        }

        let RevisionName { name, hash, .. } =
            RevisionName::free(owner.name(), template, 0, |name| {
                let key = Key::new(owner.namespace(), name);
                cluster.revisions.get(&key).is_some()
            });
        let mut labels = template
            .metadata
            .as_ref()
            .and_then(|meta| meta.labels.clone())
            .unwrap_or_default();
        labels.insert(hash_label.to_owned(), hash);

        let object = json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": name,
                "namespace": owner.namespace(),
                "labels": labels,
                // `kubectl rollout history` reads the change cause from these annotations.
                "annotations": owner.metadata().annotations,
                "ownerReferences": [object::controller_reference(kind, owner)],
            },
            "data": data,
            "revision": next,
        });
        let resource = Resource::CONTROLLER_REVISION;
        let namespace = owner.namespace().to_owned();
        Err(Box::new(
            Action::Create {
                resource,
                namespace,
                object,
            }
            .into(),
        ))
    }

    /// Deletes the oldest unused revisions until at most `limit` of those that count are left.
    #[must_use]
    pub(crate) fn truncate(
        &self,
        limit: Option<i32>,
        counts: impl Fn(&ControllerRevision) -> bool,
        is_used: impl Fn(&ControllerRevision) -> bool,
    ) -> Vec<Step> {
        let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(usize::MAX);
        let counted = || self.0.iter().filter(|revision| counts(revision));
        let surplus = counted().count().saturating_sub(limit);
        counted()
            .filter(|revision| !is_used(revision))
            .take(surplus)
            .map(|revision| delete(revision))
            .collect()
    }
}

/// Adopts the orphans that the owner selects. This precedes [`Revisions::latest`]: an orphan may
/// have the current template, and a second revision of it would replace all pods.
#[must_use]
pub(crate) fn adopt(
    cluster: &Cluster,
    kind: &Resource,
    owner: &impl Object,
    selector: &LabelSelector,
) -> Vec<Step> {
    if owner.is_terminating() || selector.is_empty() {
        return Vec::new();
    }

    let controller = object::controller_reference(kind, owner);
    let adopt = |revision: &ControllerRevision| {
        let others = revision.owners().iter().filter(|o| o.uid != controller.uid);
        let owners: Vec<_> = others.chain([&controller]).collect();
        object::patch(
            &Resource::CONTROLLER_REVISION,
            revision,
            None,
            json!({"metadata": {"ownerReferences": owners}}),
        )
    };

    cluster
        .revisions
        .claimable(owner, Some(selector))
        .into_iter()
        .filter(|revision| revision.controller().is_none() && !revision.is_terminating())
        .map(|revision| adopt(revision).into())
        .collect()
}

fn delete(revision: &ControllerRevision) -> Step {
    let target = object::target(&Resource::CONTROLLER_REVISION, revision);
    let uid = revision.uid().to_owned();
    Action::delete(target, uid).into()
}

/// The strategic merge patch that restores the template.
fn restoring(template: &PodTemplateSpec) -> Value {
    let mut template = json!(template);
    template["$patch"] = "replace".into();
    // kubectl and other Go clients compare the bytes with their own, whose keys are sorted.
    template.sort_all_objects();
    json!({"spec": {"template": template}})
}

/// A revision's data is a patch of its workload, and a StatefulSet has its template in the same
/// place as a DaemonSet.
fn template_in(data: &Value) -> &Value {
    apps_v1::DaemonSet::of(data).spec().template().json()
}

/// The template that a revision restores.
pub(crate) fn template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = template_in(&revision.data.0).clone();
    template.as_object_mut()?.remove("$patch");
    PodTemplateSpec::from_value(&template).ok()
}

/// Values of [`HASH_LABEL`] among the pods.
pub(crate) fn used(pods: &[Arc<k8s_openapi::api::core::v1::Pod>]) -> BTreeSet<&str> {
    pods.iter()
        .filter_map(|pod| pod.label(HASH_LABEL))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_of_kubernetes_1_33_is_the_same_without_its_null_timestamps() {
        let with_metadata = |metadata: Value| {
            let claim = json!({"volumeClaimTemplate": {"metadata": metadata, "spec": {}}});
            json!({"metadata": metadata, "spec": {"volumes": [{"name": "v", "ephemeral": claim}]}})
        };
        let old = with_metadata(json!({"creationTimestamp": null, "labels": {"a": "b"}}));

        let same = with_metadata(json!({"labels": {"a": "b"}}));
        assert!(is_same_template(&old, &same));
        let other = with_metadata(json!({"labels": {"a": "c"}}));
        assert!(!is_same_template(&old, &other));
    }

    #[test]
    fn the_keys_of_a_revision_are_sorted() {
        let template =
            json!({"spec": {"containers": [{"name": "c", "image": "i"}]}, "metadata": {}});
        assert_eq!(
            restoring(&PodTemplateSpec::from_value(&template).unwrap()).to_string(),
            r#"{"spec":{"template":{"$patch":"replace","metadata":{},"spec":{"containers":[{"image":"i","name":"c"}]}}}}"#
        );
    }
}
