//! A running Job adopts orphans that match its selector, and releases pods that no longer do.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use serde_json::json;

use crate::cluster::Cluster;
use crate::cluster::jobs::{FINALIZER, KIND, selector};
use crate::plan::Step;
use crate::pods;

/// Finds the Jobs that would adopt an orphan.
pub(super) fn adopters<'a>(cluster: &'a Cluster, pod: &'a Pod) -> impl Iterator<Item = Key> {
    let jobs = cluster.jobs.selecting(pod);
    jobs.filter(|job| selector(job).is_some_and(|selector| selector.matches(|key| pod.label(key))))
        .map(|job| job.key())
}

/// Returns the writes that adopt and release pods. A released pod loses its finalizer afterwards,
/// like every orphan.
pub(super) fn claim(cluster: &Cluster, job: &Job) -> Vec<Step> {
    let Some(selector) = selector(job) else {
        return Vec::new();
    };

    let write = |pod: &Pod| match (pod.controller(), selector.matches(|key| pod.label(key))) {
        (Some(owner), false) if owner.uid == job.uid() => {
            Some(pods::release(pod, job.uid()).into())
        }
        // A finished orphan may have been counted already.
        (None, true) if pods::is_active(pod) => Some(adopt(pod, job)),
        _ => None,
    };
    cluster
        .pods
        .claimable(job, Some(&selector))
        .into_iter()
        .filter_map(|pod| write(pod))
        .collect()
}

fn adopt(pod: &Pod, job: &Job) -> Step {
    let reference = object::controller_reference(&KIND, job);
    let owners: Vec<_> = pod
        .owners()
        .iter()
        .filter(|owner| owner.uid != reference.uid)
        .chain([&reference])
        .collect();
    let others = pod
        .metadata
        .finalizers
        .iter()
        .flatten()
        .map(String::as_str)
        .filter(|name| *name != FINALIZER);
    let finalizers: Vec<_> = others.chain([FINALIZER]).collect();

    pods::patch(
        pod,
        None,
        json!({"metadata": {"ownerReferences": owners, "finalizers": finalizers}}),
    )
    .into()
}
