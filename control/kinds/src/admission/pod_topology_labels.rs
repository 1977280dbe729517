//! PodTopologyLabels: gives a pod the zone and region of its node, so that it can read them through the downward API.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{entries, object_mut, text};

const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

#[derive(Debug)]
pub struct PodTopologyLabels;

impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "nodes")]
    }

    fn mutate(&self, write: &Attributes<'_>, object: &mut Value, view: &dyn View) -> Result<(), ApiError> {
        if write.creates("", "pods") {
            copy_labels(object, "/spec/nodeName", view);
        }
        Ok(())
    }
}

/// Labels a pod or a Binding, which names its node at `pointer`. The pod gets the labels of its Binding.
pub fn copy_labels(object: &mut Value, pointer: &str, view: &dyn View) {
    let name = Some(text(object, pointer)).filter(|name| !name.is_empty());
    let Some(node) = name.and_then(|name| view.get("", "nodes", None, name)) else { return };
    for (key, value) in entries(&node, "/metadata/labels").filter(|(key, _)| LABELS.contains(&key.as_str())) {
        if let Some(labels) = object_mut(&mut object["metadata"], "labels") {
            labels[key] = value.clone();
        }
    }
}
