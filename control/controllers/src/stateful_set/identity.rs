//! The identity of a StatefulSet's pods: number, name, host name and volumes.

use std::collections::HashSet;

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, Volume};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use serde_json::json;

use super::{KIND, View, claims};
use crate::plan::Step;
use crate::{node, pods, revisions};

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Splits a pod's name into that of its set and its ordinal. No set names a pod `web-01`, which
/// must not stand in for `web-1`.
pub(crate) fn split(pod: &str) -> Option<(&str, i64)> {
    let (set, digits) = pod.rsplit_once('-')?;
    let is_padded = digits.len() > 1 && digits.starts_with('0');
    let ordinal = digits.parse().ok().filter(|_| !is_padded)?;
    Some((set, ordinal))
}

/// The pod's ordinal; `None` if it is not named after this set.
pub(crate) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    split(pod.name())
        .filter(|(name, _)| *name == set.name())
        .map(|(_, ordinal)| ordinal)
}

/// The first ordinal.
pub(crate) fn start(set: &StatefulSet) -> i64 {
    set.spec
        .ordinals
        .as_ref()
        .and_then(|ordinals| ordinals.start)
        .unwrap_or(0)
        .into()
}

/// The pod with this ordinal. During a rollout, those below the partition keep the old revision.
pub(crate) fn pod(view: &View<'_>, ordinal: i64) -> Option<Pod> {
    let set = view.set;
    let strategy = set.spec.update_strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    let is_old = rolling
        .is_some_and(|rolling| ordinal < start(set) + i64::from(rolling.partition.unwrap_or(0)));
    let revision: &ControllerRevision = if is_old { &view.current } else { &view.update };
    let template = revisions::template(revision)?;

    let name = format!("{}-{ordinal}", set.name());
    let owner = object::controller_reference(&KIND, set);
    let mut pod = pods::from_template(&template, set.namespace(), &name, owner);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(NAME_LABEL.into(), name.clone());
    labels.insert(INDEX_LABEL.into(), ordinal.to_string());
    labels.insert(revisions::HASH_LABEL.into(), revision.name().to_owned());

    let spec = pod.spec.get_or_insert_default();
    node::ask_for_fencing(spec, view.cluster.unreachable_toleration_s);
    spec.hostname = Some(name);
    spec.subdomain = set
        .spec
        .service_name
        .clone()
        .filter(|service| !service.is_empty());

    let volumes = spec.volumes.get_or_insert_default();
    let templates = set.spec.volume_claim_templates.iter().flatten();
    let mut claimed: HashSet<&str> = templates.clone().map(|template| template.name()).collect();
    // A claim template replaces a volume of the same name.
    volumes.retain(|volume| !claimed.contains(volume.name.as_str()));
    for template in templates.filter(|template| claimed.remove(template.name())) {
        let claim_name = claims::name(set, template.name(), ordinal);
        let source = PersistentVolumeClaimVolumeSource {
            claim_name,
            read_only: None,
        };
        let name = template.name().to_owned();
        volumes.push(Volume {
            name,
            persistent_volume_claim: Some(source),
            ..Volume::default()
        });
    }
    Some(pod)
}

/// Restores the labels by which a Service selects this one pod.
pub(crate) fn relabel(pod: &Pod, ordinal: i64) -> Option<Step> {
    (pod.label(NAME_LABEL) != Some(pod.name())).then(|| {
        let labels = json!({NAME_LABEL: pod.name(), INDEX_LABEL: ordinal.to_string()});
        pods::patch(pod, None, json!({"metadata": {"labels": labels}})).into()
    })
}
