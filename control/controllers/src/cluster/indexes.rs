//! What the objects of each cache are filed under.
//!
//! A query by an index that is not listed here finds nothing. The tests in `extremes/growth.rs`
//! fail if a controller walks over unrelated objects instead.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as SelectorObject;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_informers::{pods, volumes};
use kontiki_kinds::catalog::selector::LabelSelector;
use serde_json::json;

use super::services::SERVICE_NAME;
use super::{devices, jobs, nodes, services};

pub(super) fn pod(pod: &Pod) -> Vec<Index> {
    let mut indexes = vec![Index::owner(pod)];
    indexes.extend(Index::labels(pod));
    indexes.extend(pods::node_name(pod).map(|node| Index::Node(node.to_owned())));
    indexes.extend(volumes::claims_of(pod).map(|(_, claim)| Index::Claim(claim)));
    indexes.extend(devices::index_pod(pod));
    indexes.extend(jobs::tracker(pod).map(Index::Tracked));
    indexes.extend((pods::is_finished(pod) && !pod.is_terminating()).then_some(Index::Finished));
    indexes.extend(services::has_host_ports(pod).then_some(Index::Exposed));
    indexes
}

pub(super) fn node(node: &Node) -> Vec<Index> {
    Vec::from_iter(nodes::has_failure_taint(node).then_some(Index::Failed))
}

pub(crate) fn service(service: &Service) -> Vec<Index> {
    let mut indexes = Vec::from_iter(Index::of_selector(service));
    indexes.extend(services::is_external(service).then_some(Index::Exposed));
    indexes.extend(services::is_ours(service).then_some(Index::Balanced));
    indexes
}

pub(super) fn endpoint_slice(slice: &EndpointSlice) -> Vec<Index> {
    Vec::from_iter(
        slice
            .label(SERVICE_NAME)
            .map(|service| Index::label(slice.namespace(), SERVICE_NAME, service)),
    )
}

pub(super) fn replication_controller(owner: &ReplicationController) -> Vec<Index> {
    Vec::from_iter(controller_selector(owner).map(|selector| Index::selector(owner, &selector)))
}

pub(super) fn replica_set(set: &ReplicaSet) -> Vec<Index> {
    selector(set, Some(&set.spec.selector))
        .into_iter()
        .chain(Index::labels(set))
        .chain([Index::owner(set)])
        .collect()
}

pub(super) fn deployment(deployment: &Deployment) -> Vec<Index> {
    Vec::from_iter(selector(deployment, Some(&deployment.spec.selector)))
}

pub(super) fn daemon_set(set: &DaemonSet) -> Vec<Index> {
    Vec::from_iter(selector(set, Some(&set.spec.selector)))
}

pub(super) fn job(job: &Job) -> Vec<Index> {
    jobs::selector(job)
        .map(|selector| Index::selector(job, &selector))
        .into_iter()
        .chain([Index::owner(job)])
        .collect()
}

pub(super) fn budget(budget: &PodDisruptionBudget) -> Vec<Index> {
    Vec::from_iter(selector(
        budget,
        budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()),
    ))
}

pub(super) fn claim(claim: &PersistentVolumeClaim) -> Vec<Index> {
    vec![
        volumes::volume_name(claim)
            .map_or(Index::Unbound, |name| Index::Volume(Key::cluster(name))),
    ]
}

fn selector(object: &impl Object, selector: Option<&SelectorObject>) -> Option<Index> {
    Some(Index::selector(
        object,
        &LabelSelector::of_object(selector?)?,
    ))
}

/// Indexes attachments by their volume and node.
pub(super) fn attachment(attachment: &VolumeAttachment) -> Vec<Index> {
    volume_of(attachment)
        .map(Index::Volume)
        .into_iter()
        .chain([Index::Node(attachment.spec.node_name.clone())])
        .collect()
}

pub(crate) fn volume_of(attachment: &VolumeAttachment) -> Option<Key> {
    attachment
        .spec
        .source
        .persistent_volume_name
        .as_ref()
        .map(Key::cluster)
}

/// `None` selects no pods.
pub(crate) fn controller_selector(owner: &ReplicationController) -> Option<LabelSelector> {
    let labels = owner
        .spec
        .as_ref()?
        .selector
        .as_ref()
        .filter(|labels| !labels.is_empty())?;
    LabelSelector::of_object(json!({"matchLabels": labels}))
}
