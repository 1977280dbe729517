//! Finds pods that use more local storage than they may: an `emptyDir` with a `sizeLimit`, and
//! containers with limits for `ephemeral-storage`. Nothing prevents them from writing more, so they
//! are stopped afterwards.

use k8s_openapi::api::core::v1::{Pod, Volume};

use super::{PodUse, is_critical_or_static};
use crate::spec::quantity::units;
use crate::spec::resources::ephemeral_storage;
use crate::spec::{ContainerKind, containers_of, spec_of};

/// Whether the pod has any limit to check.
pub(crate) fn is_limited(pod: &Pod) -> bool {
    if is_critical_or_static(pod) {
        return false;
    }

    let spec = spec_of(pod);
    ephemeral_storage(spec).limit_bytes.is_some()
        || spec
            .volumes
            .iter()
            .flatten()
            .any(|volume| size_limit(volume).is_some())
}

/// The message for a pod that exceeds a limit.
pub(crate) fn excess(pod: &Pod, used: &PodUse) -> Option<String> {
    volume_excess(pod, used)
        .or_else(|| pod_excess(pod, used))
        .or_else(|| container_excess(pod, used))
}

fn volume_excess(pod: &Pod, used: &PodUse) -> Option<String> {
    spec_of(pod).volumes.iter().flatten().find_map(|volume| {
        let (limit_bytes, limit) = size_limit(volume)?;
        let (name, disk) = used.volumes.iter().find(|(name, _)| *name == volume.name)?;
        (disk.bytes > limit_bytes)
            .then(|| format!("Usage of EmptyDir volume {name:?} exceeds the limit {limit:?}. "))
    })
}

fn pod_excess(pod: &Pod, used: &PodUse) -> Option<String> {
    let limit_bytes = ephemeral_storage(spec_of(pod)).limit_bytes?;
    let limit = crate::spec::quantity::binary(limit_bytes);
    let is_over = used.disk.is_some_and(|disk| disk.bytes > limit_bytes);
    is_over.then(|| {
        format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. ")
    })
}

fn container_excess(pod: &Pod, used: &PodUse) -> Option<String> {
    containers_of(spec_of(pod))
        .filter(|(kind, _)| *kind != ContainerKind::Init)
        .find_map(|(_, container)| {
            let limit = &container
                .resources
                .as_ref()?
                .limits
                .as_ref()?
                .get("ephemeral-storage")?
                .0;
            let limit_bytes = units(limit)
                .and_then(|bytes| u64::try_from(bytes).ok())
                .filter(|bytes| *bytes > 0)?;

            let disk = used
                .containers
                .iter()
                .find(|used| used.name == container.name)?
                .disk?;
            let name = &container.name;
            (disk.bytes > limit_bytes).then(|| {
                format!("Container {name} exceeded its local ephemeral storage limit {limit:?}. ")
            })
        })
}

/// The limit of a volume on the disk, in bytes and as written. The kernel enforces that of one in
/// memory.
fn size_limit(volume: &Volume) -> Option<(u64, &str)> {
    let source = volume
        .empty_dir
        .as_ref()
        .filter(|source| source.medium.as_deref().unwrap_or_default().is_empty())?;
    let limit = &source.size_limit.as_ref()?.0;
    let bytes = u64::try_from(units(limit)?)
        .ok()
        .filter(|bytes| *bytes > 0)?;
    Some((bytes, limit))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::eviction::{ContainerUse, DiskUse};

    #[test]
    fn pods_above_their_own_limits_are_found() {
        let disk = |bytes| DiskUse { bytes, inodes: 1 };
        let used = PodUse {
            disk: Some(disk(300)),
            containers: vec![ContainerUse {
                name: "c".into(),
                disk: Some(disk(100)),
                ..ContainerUse::default()
            }],
            volumes: vec![("v".into(), disk(200))],
            ..PodUse::default()
        };
        let limited = |limit: &str| json!({"name": "c", "resources": {"limits": {"ephemeral-storage": limit}}});
        let with_volume = |source: Value| json!({"containers": [{"name": "c"}], "volumes": [{"name": "v", "emptyDir": source}]});
        let total = "Pod ephemeral local storage usage exceeds the total limit of containers 299. ";
        let cases = [
            (with_volume(json!({"sizeLimit": "200"})), true, None),
            (
                with_volume(json!({"sizeLimit": "0.1k"})),
                true,
                Some("Usage of EmptyDir volume \"v\" exceeds the limit \"0.1k\". "),
            ),
            (
                with_volume(json!({"sizeLimit": "1", "medium": "Memory"})),
                false,
                None,
            ),
            (with_volume(json!({})), false, None),
            (json!({"containers": [limited("300")]}), true, None),
            (json!({"containers": [limited("299")]}), true, Some(total)),
            // Their sum limits the pod, and each one its container.
            (
                json!({"containers": [limited("99"), {"name": "d", "resources": {"limits": {"ephemeral-storage": "201"}}}]}),
                true,
                Some("Container c exceeded its local ephemeral storage limit \"99\". "),
            ),
        ];
        for (spec, is_checked, expected) in cases {
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(is_limited(&pod), is_checked, "{spec}");
            assert_eq!(excess(&pod, &used).as_deref(), expected, "{spec}");
        }
    }
}
