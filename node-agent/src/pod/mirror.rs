//! Turns the manifest of a static pod into its mirror pod.

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_encodings::yaml;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::eviction::{FROM_FILE, SOURCE};

const MIRROR: &str = "kubernetes.io/config.mirror";
const FILE: &str = "kontiki/manifest";

/// Why a file is not the manifest of a static pod.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    #[error("metadata.name and spec are required")]
    Incomplete,
    #[error("metadata.annotations must be keys and values")]
    Annotations,
    #[error("spec.tolerations must be a list")]
    Tolerations,
}

#[derive(Debug)]
pub(crate) struct Mirror {
    /// The hash of the manifest's contents.
    hash: String,
    namespace: String,
    /// The name in the manifest. The pod's name has the node's as a suffix.
    name: String,
    /// Untyped, so that the API server sees and rejects unknown fields.
    pod: Value,
}

impl Mirror {
    /// Checks only what the agent itself changes. The API server checks the rest, as for any other
    /// manifest.
    ///
    /// # Errors
    /// If the manifest is not a named object in YAML or JSON.
    pub(crate) fn parse(file: &str, manifest: &[u8]) -> Result<Self, ManifestError> {
        let mut pod: Value = yaml::from_slice(manifest)?;
        let metadata = &pod["metadata"];
        let (Value::String(name), Value::Object(spec)) = (&metadata["name"], &pod["spec"]) else {
            return Err(ManifestError::Incomplete);
        };
        if !matches!(metadata["annotations"], Value::Null | Value::Object(_)) {
            return Err(ManifestError::Annotations);
        }
        let mut tolerations = match spec.get("tolerations") {
            None | Some(Value::Null) => Vec::new(),
            Some(Value::Array(own)) => own.clone(),
            Some(_) => return Err(ManifestError::Tolerations),
        };

        let name = name.clone();
        let namespace = metadata["namespace"].as_str().filter(|it| !it.is_empty());
        let namespace = namespace.unwrap_or("default").to_owned();

        // Of the parsed manifest, so that an edit of comments or layout does not replace the pod.
        let hash: String = Sha256::digest(pod.to_string())[..16]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        for (key, value) in [
            (FILE, file),
            (SOURCE, FROM_FILE),
            ("kubernetes.io/config.hash", &hash),
            (MIRROR, &hash),
        ] {
            pod["metadata"]["annotations"][key] = value.into();
        }

        // The pod cannot move, so no taint evicts it.
        tolerations.push(json!({"operator": "Exists", "effect": "NoExecute"}));
        pod["spec"]["tolerations"] = tolerations.into();

        Ok(Self {
            hash,
            namespace,
            name,
            pod,
        })
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    fn name(&self, node: &str) -> String {
        format!("{}-{node}", self.name)
    }

    /// Whether the pod has the namespace and the name of this manifest's pod.
    pub(crate) fn names(&self, pod: &Pod, node: &str) -> bool {
        pod.metadata.namespace.as_deref() == Some(self.namespace())
            && pod.name_any() == self.name(node)
    }

    /// Whether the pod was made from this version of the manifest.
    pub(crate) fn describes(&self, pod: &Pod, node: &str) -> bool {
        self.names(pod, node) && pod.annotations().get(MIRROR) == Some(&self.hash)
    }

    /// The pod to create for a node.
    pub(crate) fn on(&self, node: &Node) -> Value {
        let mut pod = self.pod.clone();
        let name = node.name_any();
        pod["metadata"]["name"] = self.name(&name).into();
        pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid(), "controller": true}]);
        pod["spec"]["nodeName"] = name.into();
        pod
    }
}

/// The file of the manifest, if the pod claims to be a mirror pod.
pub(crate) fn origin(pod: &Pod) -> Option<&String> {
    let annotations = pod.annotations();
    annotations
        .get(FILE)
        .filter(|_| annotations.contains_key(MIRROR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_read_like_the_body_of_a_request() {
        let spec = "spec:\r\n  nodeSelector:\r\n    spare:\r\n  volumes: [{secret: {defaultMode: 0400}}]\r\n";
        let text = format!("\u{feff}metadata: {{name: a, annotations: }}\r\n{spec}---\r\n");
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let (plain, wide) = (
            Mirror::parse("a", text.as_bytes()).unwrap(),
            Mirror::parse("a", &utf16).unwrap(),
        );
        assert_eq!(
            plain.pod["spec"]["volumes"][0]["secret"]["defaultMode"],
            256
        );
        assert_eq!(plain.hash, wide.hash);
    }

    #[test]
    fn what_the_agent_changes_must_have_the_right_type() {
        for (text, field) in [
            ("- a", "metadata.name"),
            ("{metadata: {name: a}, spec: b}", "spec"),
            (
                "{metadata: {name: a, annotations: b}, spec: {}}",
                "metadata.annotations",
            ),
            (
                "{metadata: {name: a}, spec: {tolerations: b}}",
                "spec.tolerations",
            ),
        ] {
            assert!(
                Mirror::parse("a", text.as_bytes())
                    .unwrap_err()
                    .to_string()
                    .contains(field),
                "{text}"
            );
        }
    }
}
