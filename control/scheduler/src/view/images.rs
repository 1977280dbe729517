//! The images that nodes have, for the `ImageLocality` score.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::{ContainerImage, Node};

use super::NodeId;

/// For each image, its size on each node that has it.
#[derive(Clone, Debug, Default)]
pub struct Images(HashMap<String, BTreeMap<NodeId, i64>>);

impl Images {
    /// Follows the creation, change or deletion of a node.
    pub fn update(&mut self, id: NodeId, old: Option<&Node>, new: Option<&Node>) {
        let old = listed(old);
        let new = listed(new);
        if old == new {
            return;
        }

        for name in old.iter().flat_map(names) {
            let Some(nodes) = self.0.get_mut(name) else {
                continue;
            };
            nodes.remove(&id);
            if nodes.is_empty() {
                self.0.remove(name);
            }
        }

        for image in new {
            for name in names(image) {
                self.0
                    .entry(name.to_owned())
                    .or_default()
                    .insert(id, image.size_bytes.unwrap_or(0));
            }
        }
    }

    pub fn sizes(&self, image: &str) -> Option<&BTreeMap<NodeId, i64>> {
        self.0.get(short_name(image))
    }
}

fn listed(node: Option<&Node>) -> &[ContainerImage] {
    node.and_then(|node| node.status.as_ref()?.images.as_deref())
        .unwrap_or_default()
}

fn names(image: &ContainerImage) -> impl Iterator<Item = &str> {
    image.names.iter().flatten().map(|name| short_name(name))
}

/// Nodes report full names, but pods often omit the default registry and tag.
fn short_name(image: &str) -> &str {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let image = image.strip_prefix("library/").unwrap_or(image);
    image.strip_suffix(":latest").unwrap_or(image)
}
