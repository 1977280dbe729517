//! What the objects of each cache are filed under.
//!
//! A query by an index that is not listed here finds nothing. The tests in `extremes/growth.rs` fail if a controller walks over
//! unrelated objects instead.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod, ReplicationController, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as SelectorObject;
use kontiki_kinds::verbs::selector::LabelSelector;

use super::endpoint_slices::SERVICE_NAME;
use super::replication::Owner;
use super::{job, load_balancer, node, pods, volumes};
use crate::informers::cache::Index;
use crate::informers::object::Object;
use crate::informers::resource::Key;

pub(super) fn pod(pod: &Pod) -> Vec<Index> {
    let mut indexes = vec![Index::owner(pod)];
    indexes.extend(Index::labels(pod));
    indexes.extend(pods::node_name(pod).map(|node| Index::Node(node.to_owned())));
    indexes.extend(volumes::claims_of(pod).map(|(_, claim)| Index::Claim(claim)));
    indexes.extend(job::tracker(pod).map(Index::Tracked));
    indexes.extend((pods::is_finished(pod) && !pod.is_terminating()).then_some(Index::Finished));
    indexes.extend(load_balancer::has_host_ports(pod).then_some(Index::Exposed));
    indexes
}

pub(super) fn node(node: &Node) -> Vec<Index> {
    Vec::from_iter(node::has_failure_taint(node).then_some(Index::Failed))
}

pub(crate) fn service(service: &Service) -> Vec<Index> {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|labels| !labels.is_empty());
    let labels = selector.map(|labels| labels.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    let mut indexes = Vec::from_iter(labels.map(|labels| Index::requiring(service, labels)));
    indexes.extend(load_balancer::is_external(service).then_some(Index::Exposed));
    indexes.extend(load_balancer::is_ours(service).then_some(Index::Balanced));
    indexes
}

pub(super) fn endpoint_slice(slice: &EndpointSlice) -> Vec<Index> {
    Vec::from_iter(slice.label(SERVICE_NAME).map(|service| Index::label(slice.namespace(), SERVICE_NAME, service)))
}

pub(super) fn replication_controller(owner: &ReplicationController) -> Vec<Index> {
    Vec::from_iter(owner.selector().map(|selector| Index::selector(owner, &selector)))
}

pub(super) fn replica_set(set: &ReplicaSet) -> Vec<Index> {
    selector(set, Some(&set.spec.selector)).into_iter().chain(Index::labels(set)).chain([Index::owner(set)]).collect()
}

pub(super) fn deployment(deployment: &Deployment) -> Vec<Index> {
    Vec::from_iter(selector(deployment, Some(&deployment.spec.selector)))
}

pub(super) fn daemon_set(set: &DaemonSet) -> Vec<Index> {
    Vec::from_iter(selector(set, Some(&set.spec.selector)))
}

pub(super) fn job(job: &Job) -> Vec<Index> {
    job::ownership::selector(job)
        .map(|selector| Index::selector(job, &selector))
        .into_iter()
        .chain([Index::owner(job)])
        .collect()
}

pub(super) fn budget(budget: &PodDisruptionBudget) -> Vec<Index> {
    Vec::from_iter(selector(budget, budget.spec.as_ref().and_then(|spec| spec.selector.as_ref())))
}

pub(super) fn claim(claim: &PersistentVolumeClaim) -> Vec<Index> {
    vec![volumes::volume_name(claim).map_or(Index::Unbound, |name| Index::Volume(Key::cluster(name)))]
}

fn selector(object: &impl Object, selector: Option<&SelectorObject>) -> Option<Index> {
    Some(Index::selector(object, &LabelSelector::of_object(selector?)?))
}
