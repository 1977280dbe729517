//! PodTopologyLabels: gives a pod the zone and region of its node, so that it can read them through
//! the downward API.

use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::Value;

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::text;

const LABELS: [&str; 2] = [
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

#[derive(Debug)]
pub struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "nodes")]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if write.creates("", "pods") {
            copy_labels(object, "/spec/nodeName", view);
        }
        Ok(())
    }
}

/// Labels a pod or a Binding, which names its node at `pointer`. The pod gets the labels of its
/// Binding.
pub fn copy_labels(object: &mut Value, pointer: &str, view: &dyn View) {
    let node = text(object, pointer);
    if node.is_empty() {
        return;
    }
    for (key, value) in LABELS.map(|key| (key, view.node_label(node, key))) {
        if let Some(value) = value {
            let mut metadata = typed::edit_metadata(object).create();
            metadata.labels().create().entry(key).set(value);
        }
    }
}
