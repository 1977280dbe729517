//! Shrinks objects before they are cached, as a transform does in client-go's informers.
//!
//! The leader caches every pod, and types are large: a `Volume` or a `Container` takes kilobytes
//! however little of it is set. A cached pod therefore lacks what only its node needs, and must
//! never be written back or used as a template. To read such a field in a controller or the
//! scheduler, remove it from here.

use std::any::Any;
use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::volumes::ends_with_pod;

/// The form in which controllers and the scheduler keep an object.
pub fn compact<K: Any + Clone>(mut object: K) -> Arc<K> {
    if let Some(pod) = (&mut object as &mut dyn Any).downcast_mut() {
        trim_pod(pod);
    }

    // The parser leaves room for at least four items in each list. A clone has no spare capacity.
    Arc::new(K::clone(&object))
}

fn trim_pod(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        if let Some(volumes) = &mut spec.volumes {
            volumes.retain(|volume| !ends_with_pod(volume));
        }

        // Only their mounts say whether a pod writes to these.
        let directories: HashSet<&str> = (spec.volumes.iter().flatten())
            .filter(|volume| volume.host_path.is_some() || volume.nfs.is_some())
            .map(|volume| volume.name.as_str())
            .collect();
        let init_containers = spec.init_containers.iter_mut().flatten();
        for container in init_containers.chain(&mut spec.containers) {
            trim_container(container, &directories);
        }
    }

    if let Some(status) = &mut pod.status {
        let lists = [
            &mut status.init_container_statuses,
            &mut status.container_statuses,
        ];
        for container in lists.into_iter().flatten().flatten() {
            container.volume_mounts = None;
        }
    }
}

fn trim_container(container: &mut Container, directories: &HashSet<&str>) {
    let mut mounts = container.volume_mounts.take().unwrap_or_default();
    mounts.retain(|mount| directories.contains(mount.name.as_str()));

    *container = Container {
        name: std::mem::take(&mut container.name),
        image: container.image.take(),
        ports: container.ports.take(),
        resources: container.resources.take(),
        restart_policy: container.restart_policy.take(),
        volume_mounts: Some(mounts).filter(|mounts| !mounts.is_empty()),
        ..Container::default()
    };
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodTemplate;
    use serde_json::{Value, json};

    use super::*;

    fn spec() -> Value {
        json!({
            "containers": [{
                "name": "main", "image": "web", "args": ["serve"], "env": [{"name": "A"}],
                "ports": [{"containerPort": 80}], "resources": {"requests": {"cpu": "1"}},
            }],
            "initContainers": [{"name": "sidecar", "restartPolicy": "Always", "command": ["log"]}],
            "volumes": [
                {"name": "token", "projected": {}},
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}},
            ],
        })
    }

    #[test]
    fn a_pod_keeps_what_places_it_and_what_serves_it() {
        let pod: Pod = serde_json::from_str(&json!({"spec": spec()}).to_string()).unwrap();

        let pod = compact(pod);

        let spec = pod.spec.as_ref().unwrap();
        let expected = json!({
            "containers": [{
                "name": "main", "image": "web",
                "ports": [{"containerPort": 80}], "resources": {"requests": {"cpu": "1"}},
            }],
            "initContainers": [{"name": "sidecar", "restartPolicy": "Always"}],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}},
            ],
        });
        assert_eq!(json!(spec), expected);
        assert_eq!(spec.containers.capacity(), 1);
    }

    #[test]
    fn a_template_stays_whole() {
        let template: PodTemplate =
            serde_json::from_value(json!({"template": {"spec": spec()}})).unwrap();

        assert_eq!(*compact(template.clone()), template);
    }
}
