//! Tells which pods must not get a successor while they may still run.
//!
//! A node that has been silent for seconds is often alive, and so are its pods. [`super::replicas`]
//! asks before it evicts a pod early, and [`super::removal`] before it removes a deleted one.

use k8s_openapi::api::core::v1::{Pod, PodSpec, Volume, VolumeMount};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Resource;
use kontiki_informers::volumes;
use kontiki_rules::devices;
use kontiki_rules::keywords::{AccessMode, Keyword};

use crate::cluster::Cluster;
use crate::deployment::is_recreating;

/// Whether a replica has nothing that a second one would damage or lack.
pub(super) fn may_run_twice(cluster: &Cluster, pod: &Pod) -> bool {
    let keeps_data = |spec: &PodSpec| {
        let mut all = spec.volumes.iter().flatten();
        all.any(|volume| !volumes::ends_with_pod(volume) && !is_read_only(spec, volume))
    };

    !pod.spec.as_ref().is_some_and(keeps_data)
        && devices::claim_names(pod).next().is_none()
        && !is_recreated(cluster, pod)
}

/// Whether only the pod's object keeps its successor from starting.
pub(super) fn holds_successor_back(cluster: &Cluster, pod: &Pod) -> bool {
    let claims = volumes::claims_of(pod).filter_map(|(_, claim)| cluster.claims.get(&claim));
    let mut modes = claims.flat_map(|claim| volumes::access_modes(claim));
    modes.any(|mode| AccessMode::ReadWriteOncePod.is(mode)) || is_recreated(cluster, pod)
}

/// Whether the pod belongs to a Deployment with the strategy `Recreate`.
fn is_recreated(cluster: &Cluster, pod: &Pod) -> bool {
    pod.controlled_by(&Resource::REPLICA_SET)
        .and_then(|set| cluster.replica_sets.get(&set))
        .and_then(|set| set.controlled_by(&Resource::DEPLOYMENT))
        .and_then(|deployment| cluster.deployments.get(&deployment))
        .is_some_and(|deployment| is_recreating(deployment))
}

/// Never for a claim, whose volume may have to be detached first.
fn is_read_only(spec: &PodSpec, volume: &Volume) -> bool {
    let declared = [
        volume.nfs.as_ref().and_then(|source| source.read_only),
        volume.iscsi.as_ref().and_then(|source| source.read_only),
        volume.fc.as_ref().and_then(|source| source.read_only),
        volume.csi.as_ref().and_then(|source| source.read_only),
        volume.flex_volume.as_ref().and_then(|it| it.read_only),
    ];
    // A node writes to a disk that it has mounted, whatever the containers may do.
    let is_directory = volume.host_path.is_some() || volume.nfs.is_some();
    let mut mounts = mounts_of(spec).filter(|mount| mount.name == volume.name);

    declared.contains(&Some(true))
        || (is_directory && mounts.all(|mount| mount.read_only == Some(true)))
}

fn mounts_of(spec: &PodSpec) -> impl Iterator<Item = &VolumeMount> {
    let containers = spec
        .init_containers
        .iter()
        .flatten()
        .chain(&spec.containers);
    containers.flat_map(|container| container.volume_mounts.iter().flatten())
}
