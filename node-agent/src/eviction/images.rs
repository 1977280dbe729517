//! Finds images that the node can do without.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::Pod;

use crate::image::reference::Reference;
use crate::image::{Image, Origin};
use crate::pod::status::all_containers;

/// The ids of images that can be removed: no pod runs or is about to run them, and a registry has them.
pub fn unused(images: &[Image], pods: &[Pod]) -> Vec<String> {
    let mut needed = HashSet::new();
    for pod in pods.iter().filter(|pod| !is_finished(pod)) {
        let spec = pod.spec.iter();
        let named = spec.flat_map(|spec| {
            let ephemeral =
                spec.ephemeral_containers.iter().flatten().filter_map(|container| container.image.as_deref());
            let all = spec.init_containers.iter().flatten().chain(&spec.containers);
            all.filter_map(|container| container.image.as_deref()).chain(ephemeral)
        });
        let stored = |name: Reference| match &name.digest {
            Some(digest) => format!("{}@{digest}", name.name()),
            None => name.to_string(),
        };
        needed.extend(named.filter_map(|name| Reference::parse(name).ok()).map(stored));
        // A running container keeps its image when the tag moves to another one.
        needed.extend(pod.status.iter().flat_map(all_containers).map(|container| container.image_id.clone()));
    }
    let is_needed = |image: &Image| {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests).chain([&image.id]);
        names.any(|name| needed.contains(name))
    };
    let unused = images.iter().filter(|image| image.origin == Origin::Pulled && !is_needed(image));
    unused.map(|image| image.id.clone()).collect()
}

fn is_finished(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn images_of_running_and_future_containers_stay() {
        let image = |id: &str, tag: &str, digest: &str, origin| Image {
            id: id.into(),
            repo_tags: tag.split_whitespace().map(str::to_owned).collect(),
            repo_digests: digest.split_whitespace().map(str::to_owned).collect(),
            origin,
            ..Image::default()
        };
        let images = [
            image("sha256:wanted", "docker.io/library/wanted:latest", "", Origin::Pulled),
            image("sha256:debug", "r.example/debug:1", "", Origin::Pulled),
            // Its tag has moved to another image.
            image("sha256:running", "", "r.example/app@sha256:0123", Origin::Pulled),
            image("sha256:finished", "r.example/job:1", "", Origin::Pulled),
            image("sha256:imported", "r.example/own:1", "", Origin::Imported),
        ];
        let pods = json!([
            {"spec": {"containers": [{"name": "c", "image": "wanted"}],
                      "ephemeralContainers": [{"name": "d", "image": "r.example/debug:1"}]}},
            {"spec": {"containers": [{"name": "c", "image": "r.example/app:1"}]},
             "status": {"phase": "Running", "containerStatuses": [
                {"name": "c", "image": "", "ready": true, "restartCount": 0, "imageID": "r.example/app@sha256:0123"}]}},
            {"spec": {"containers": [{"name": "c", "image": "r.example/job:1"}]}, "status": {"phase": "Succeeded"}},
        ]);
        let pods: Vec<Pod> = pods
            .as_array()
            .unwrap()
            .iter()
            .map(|pod| {
                let mut pod = pod.clone();
                pod["metadata"] = json!({});
                serde_json::from_value(pod).unwrap()
            })
            .collect();
        assert_eq!(unused(&images, &pods), ["sha256:finished"]);
    }
}
