//! Turns the manifest of a static pod into its mirror pod.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use serde::Deserialize as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const MIRROR: &str = "kubernetes.io/config.mirror";
const FILE: &str = "kontiki/manifest";

#[derive(Debug)]
pub(crate) struct Mirror {
    /// Of the manifest's contents.
    pub hash: String,
    /// Untyped, so that the API server sees and rejects unknown fields.
    pod: Value,
}

impl Mirror {
    /// # Errors
    /// If the text is not a named Pod in YAML or JSON.
    pub(crate) fn parse(file: &str, text: &str) -> Result<Self, String> {
        let mut pod: Value = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
        let typed = Pod::deserialize(&pod).map_err(|error| error.to_string())?;
        let spec = typed.metadata.name.and(typed.spec).ok_or("metadata.name and spec are required")?;
        let hash: String = Sha256::digest(pod.to_string())[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        for (key, value) in [
            (FILE, file),
            ("kubernetes.io/config.source", "file"),
            ("kubernetes.io/config.hash", &hash),
            (MIRROR, &hash),
        ] {
            pod["metadata"]["annotations"][key] = value.into();
        }
        // The pod cannot move, so no taint evicts it.
        let own = spec.tolerations.iter().flatten().map(|toleration| json!(toleration));
        pod["spec"]["tolerations"] = own.chain([json!({"operator": "Exists", "effect": "NoExecute"})]).collect();
        Ok(Self { hash, pod })
    }

    pub(crate) fn namespace(&self) -> &str {
        self.pod["metadata"]["namespace"].as_str().unwrap_or("default")
    }

    /// The pod to create for a node.
    pub(crate) fn on(&self, node: &Node) -> Value {
        let (mut pod, name) = (self.pod.clone(), node.name_any());
        pod["metadata"]["name"] = format!("{}-{name}", pod["metadata"]["name"].as_str().unwrap_or_default()).into();
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid(), "controller": true}]);
        pod["spec"]["nodeName"] = name.into();
        pod
    }
}

/// The file and the hash of the manifest, if this is a mirror pod.
pub(crate) fn origin(pod: &Pod) -> Option<(&str, &str)> {
    Some((pod.annotations().get(FILE)?, pod.annotations().get(MIRROR)?))
}
