//! Finds images that the node can do without, and decides when they go and in which order.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;

use crate::image::reference::Reference;
use crate::image::{Image, Origin};
use crate::spec::{all_containers, is_terminal};

/// When unused images are removed. The percentages are of the disk that holds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Removal starts here. 100 leaves it to disk pressure.
    pub high_percent: u8,
    /// Removal ends here.
    pub low_percent: u8,
    /// Younger images stay, because a pod is probably about to use them.
    pub age_min: Duration,
}

impl Policy {
    /// The kubelet's.
    pub const DEFAULT: Self = Self {
        high_percent: 85,
        low_percent: 80,
        age_min: Duration::from_secs(120),
    };

    /// The bytes to free. `None` below the high threshold.
    pub fn excess_bytes(&self, available: u64, capacity: u64) -> Option<u64> {
        let free_at =
            |percent: u8| capacity.saturating_mul(100_u64.saturating_sub(percent.into())) / 100;
        let is_full = self.high_percent < 100 && available <= free_at(self.high_percent);
        is_full.then(|| free_at(self.low_percent).saturating_sub(available))
    }
}

/// When each image appeared, and when it was last seen in use. It starts anew with the agent.
#[derive(Debug, Default)]
pub struct History(Option<HashMap<String, Seen>>);

#[derive(Debug, Clone, Copy)]
struct Seen {
    first: Timestamp,
    in_use: Timestamp,
}

impl History {
    /// Returns the `unused` images that are old enough to go, least recently used first.
    pub fn observe(
        &mut self,
        images: Vec<Image>,
        unused: &[String],
        age_min: Duration,
        now: Timestamp,
    ) -> Vec<Image> {
        // Images from before the agent's start count as old. Otherwise pods would be evicted in
        // their place.
        let first = if self.0.is_some() {
            now
        } else {
            Timestamp::UNIX_EPOCH
        };

        let before = self.0.take().unwrap_or_default();
        let update = |image: &Image| {
            let mut seen = before.get(&image.id).copied().unwrap_or(Seen {
                first,
                in_use: first,
            });
            if !unused.contains(&image.id) {
                seen.in_use = now;
            }
            (image.id.clone(), seen)
        };
        let seen = self.0.insert(images.iter().map(update).collect());

        let is_old =
            |image: &Image| now.duration_since(seen[&image.id].first).unsigned_abs() >= age_min;
        let mut removable: Vec<_> = images
            .into_iter()
            .filter(|image| unused.contains(&image.id) && is_old(image))
            .collect();
        removable.sort_by_key(|image| seen[&image.id].in_use);
        removable
    }
}

/// The ids of images that can be removed: no pod runs or is about to run them, and a registry has
/// them.
pub fn unused(images: &[Image], pods: &[Pod]) -> Vec<String> {
    let mut needed = HashSet::new();
    for pod in pods.iter().filter(|pod| !is_terminal(pod)) {
        let spec = pod.spec.iter();
        let named = spec.flat_map(|spec| {
            let ephemeral = spec
                .ephemeral_containers
                .iter()
                .flatten()
                .filter_map(|container| container.image.as_deref());
            let all = spec
                .init_containers
                .iter()
                .flatten()
                .chain(&spec.containers);
            all.filter_map(|container| container.image.as_deref())
                .chain(ephemeral)
        });

        let stored = |name: Reference| match &name.digest {
            Some(digest) => format!("{}@{digest}", name.name()),
            None => name.to_string(),
        };
        needed.extend(
            named
                .filter_map(|name| Reference::parse(name).ok())
                .map(stored),
        );

        // A running container keeps its image when the tag moves to another one.
        needed.extend(
            pod.status
                .iter()
                .flat_map(all_containers)
                .map(|container| container.image_id.clone()),
        );
    }

    let is_needed = |image: &Image| {
        let mut names = image
            .repo_tags
            .iter()
            .chain(&image.repo_digests)
            .chain([&image.id]);
        names.any(|name| needed.contains(name))
    };
    let unused = images
        .iter()
        .filter(|image| image.origin == Origin::Pulled && !is_needed(image));
    unused.map(|image| image.id.clone()).collect()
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
            image(
                "sha256:wanted",
                "docker.io/library/wanted:latest",
                "",
                Origin::Pulled,
            ),
            image("sha256:debug", "r.example/debug:1", "", Origin::Pulled),
            // Its tag has moved to another image.
            image(
                "sha256:running",
                "",
                "r.example/app@sha256:0123",
                Origin::Pulled,
            ),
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

    #[test]
    fn above_the_high_threshold_space_is_freed_down_to_the_low_one() {
        let excess = [151, 150, 0].map(|available| Policy::DEFAULT.excess_bytes(available, 1000));
        assert_eq!(excess, [None, Some(50), Some(200)]);
        assert_eq!(
            Policy {
                high_percent: 100,
                ..Policy::DEFAULT
            }
            .excess_bytes(0, 1000),
            None
        );
    }

    #[test]
    fn the_least_recently_used_images_go_first_and_young_ones_stay() {
        let mut history = History::default();
        let mut observe = |second: i64, all: &str, unused: &str| {
            let images = all
                .chars()
                .map(|id| Image {
                    id: id.into(),
                    ..Image::default()
                })
                .collect();
            let unused = Vec::from_iter(unused.chars().map(String::from));
            let now = Timestamp::from_second(1_000_000 + second).unwrap();
            let removable = history.observe(images, &unused, Policy::DEFAULT.age_min, now);
            String::from_iter(removable.into_iter().map(|image| image.id))
        };

        assert_eq!(observe(0, "ab", "b"), "b");
        assert_eq!(observe(10, "abc", "abc"), "ba");
        assert_eq!(observe(129, "abc", "ac"), "a");
        assert_eq!(observe(130, "abc", "abc"), "acb");
        assert_eq!(observe(140, "b", "b"), "b");
        assert_eq!(
            observe(150, "ab", "ab"),
            "b",
            "an image that is pulled again is young"
        );
    }
}
