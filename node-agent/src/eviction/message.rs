//! Explains an eviction to the owner of the pod, in the kubelet's words.

use k8s_openapi::api::core::v1::Pod;
use kontiki_rules::local_volumes::VolumeCopy;

use super::PodUse;
use super::threshold::{Resource, Shortage};
use crate::spec::quantity::units;
use crate::spec::{containers_of, spec_of};

/// The message for a pod that the node evicts because of a shortage. It names the containers that
/// use more than they requested.
pub(crate) fn low_on(shortage: &Shortage, pod: &Pod, used: &PodUse) -> String {
    let resource = shortage.resource;
    let name = resource.name();
    let quantity = |amount| resource.quantity(amount);
    let mut message = low(shortage);

    for container in &used.containers {
        let used = match resource {
            Resource::Memory => Some(container.memory_bytes),
            Resource::Disk => container.disk.map(|disk| disk.bytes),
            Resource::Inodes | Resource::Pids => None,
        };
        let spec = containers_of(spec_of(pod)).find(|(_, spec)| spec.name == container.name);
        let (Some(used), Some((_, spec))) = (used, spec) else {
            continue;
        };

        let requests = spec
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        let request = requests
            .and_then(|requests| requests.get(name))
            .map_or("0", |request| &request.0);
        if units(request).is_none_or(|request| used > request.unsigned_abs()) {
            let container = &container.name;
            let used = quantity(used);
            message.push_str(&format!(
                "Container {container} was using {used}, request is {request}, has larger consumption of {name}. "
            ));
        }
    }
    message
}

/// The message for a pod that can write to a volume that is past its size.
pub(crate) fn past_claim(shortage: &Shortage, volume: &VolumeCopy) -> String {
    let claim = volume.claim.as_ref().unwrap_or(&volume.name);
    let low = low(shortage);
    format!(
        "{low}The volume of {claim} has more than its claim allows. Raise the claim's request. "
    )
}

fn low(shortage: &Shortage) -> String {
    let name = shortage.resource.name();
    let threshold = shortage.resource.quantity(shortage.threshold);
    let available = shortage.resource.quantity(shortage.available);
    format!(
        "The node was low on resource: {name}. Threshold quantity: {threshold}, available: {available}. "
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;
    use crate::eviction::{ContainerUse, DiskUse};

    #[test]
    fn messages_name_the_containers_above_their_requests() {
        let requests = json!({"requests": {"memory": "1Mi", "ephemeral-storage": "1Gi"}});
        let containers =
            json!([{"name": "a", "resources": requests}, {"name": "b"}, {"name": "idle"}]);
        let pod =
            serde_json::from_value(json!({"metadata": {}, "spec": {"containers": containers}}))
                .unwrap();
        let container = |name: &str, memory_bytes, bytes| ContainerUse {
            name: name.into(),
            id: String::new(),
            memory_bytes,
            disk: Some(DiskUse { bytes, inodes: 1 }),
        };
        let containers = vec![
            container("a", 3 << 20, 5),
            container("b", 12_345, 2048),
            container("idle", 0, 0),
        ];
        let used = PodUse {
            containers,
            ..PodUse::default()
        };
        let message = |resource, threshold, available| {
            low_on(
                &Shortage {
                    resource,
                    threshold,
                    available,
                },
                &pod,
                &used,
            )
            .trim_end()
            .replace(". ", ".\n")
        };
        let messages = [
            message(Resource::Memory, 100 << 20, 5000),
            message(Resource::Disk, 1 << 30, 0),
            message(Resource::Pids, 1000, 12),
        ];
        expect![[r#"
            The node was low on resource: memory.
            Threshold quantity: 100Mi, available: 5000.
            Container a was using 3Mi, request is 1Mi, has larger consumption of memory.
            Container b was using 12345, request is 0, has larger consumption of memory.

            The node was low on resource: ephemeral-storage.
            Threshold quantity: 1Gi, available: 0.
            Container b was using 2Ki, request is 0, has larger consumption of ephemeral-storage.

            The node was low on resource: pids.
            Threshold quantity: 1k, available: 12."#]]
        .assert_eq(&messages.join("\n\n"));
    }
}
