//! When a local volume may have data.

use k8s_openapi::api::core::v1::Pod;

/// The condition of a claim whose local volume has reached its limit, or has grown past its size.
pub const VOLUME_FULL: &str = "VolumeFull";

/// Whether a container of the pod has been started, which happens only after all its volumes are
/// there.
pub fn has_run(pod: &Pod) -> bool {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists.flatten().flatten().any(|container| {
        container
            .container_id
            .as_ref()
            .is_some_and(|id| !id.is_empty())
    })
}
