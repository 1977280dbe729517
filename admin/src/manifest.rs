//! The objects in a manifest, and how one of them is applied.

use std::fmt;
use std::path::Path;

use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::{GroupVersion, GroupVersionKind};
use kube::discovery::{Scope, pinned_kind};
use serde_json::Value;

const FIELD_MANAGER: &str = "kontiki-manifests";

#[derive(Debug)]
pub struct Object {
    kind: GroupVersionKind,
    name: String,
    pub value: Value,
}

pub fn has_extension(path: &Path) -> bool {
    path.extension().is_some_and(|own| {
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| own.eq_ignore_ascii_case(known))
    })
}

/// All objects or none, so that a half-written file does nothing.
pub fn parse(text: &[u8]) -> Result<Vec<Object>, String> {
    let mut objects = Vec::new();
    for (line, mut document) in yaml::documents::<Value>(text).map_err(|error| error.to_string())? {
        let is_list = document["kind"]
            .as_str()
            .is_some_and(|kind| kind.ends_with("List"));
        let items = document
            .get_mut("items")
            .and_then(Value::as_array_mut)
            .filter(|_| is_list)
            .map(std::mem::take);
        for value in items.unwrap_or_else(|| vec![document]) {
            objects.push(Object::new(value).map_err(|error| format!("line {line}: {error}"))?);
        }
    }
    Ok(objects)
}

impl Object {
    fn new(mut value: Value) -> Result<Self, Invalid> {
        let text = |pointer: &str| {
            let found = value
                .pointer(pointer)
                .and_then(Value::as_str)
                .filter(|text| !text.is_empty());
            found.map(str::to_owned).ok_or_else(|| {
                Invalid::new(format!(
                    "an object has no {}",
                    pointer[1..].replace('/', ".")
                ))
            })
        };
        let (version, kind, name) = (
            text("/apiVersion")?,
            text("/kind")?,
            text("/metadata/name")?,
        );
        let kind = version
            .parse::<GroupVersion>()
            .map_err(Invalid::new)?
            .with_kind(&kind);
        // What `kubectl get -o yaml` adds would tie the file to one version of the object.
        for field in ["resourceVersion", "uid", "managedFields"] {
            value["metadata"]
                .as_object_mut()
                .map(|metadata| metadata.shift_remove(field));
        }
        Ok(Self { kind, name, value })
    }

    pub async fn apply(&self, client: &kube::Client) -> Result<(), String> {
        let unknown = |_| {
            format!(
                "the cluster does not serve this kind in {}",
                self.kind.api_version()
            )
        };
        let (resource, capabilities) = pinned_kind(client, &self.kind).await.map_err(unknown)?;
        let namespace = self.value["metadata"]["namespace"]
            .as_str()
            .filter(|name| !name.is_empty());
        let api: Api<DynamicObject> = match capabilities.scope {
            Scope::Cluster => Api::all_with(client.clone(), &resource),
            Scope::Namespaced => {
                Api::namespaced_with(client.clone(), namespace.unwrap_or("default"), &resource)
            }
        };
        let options = PatchParams::apply(FIELD_MANAGER)
            .force()
            .validation_strict();
        match api
            .patch(&self.name, &options, &Patch::Apply(&self.value))
            .await
        {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) => Err(status.message),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.kind, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> String {
        let names =
            |objects: Vec<Object>| Vec::from_iter(objects.iter().map(Object::to_string)).join(", ");
        parse(text.as_bytes()).map_or_else(|error| error, names)
    }

    #[test]
    fn documents_and_lists_are_split_into_objects() {
        let object =
            |name: &str| format!("{{apiVersion: v1, kind: Secret, metadata: {{name: {name}}}}}");
        let (a, b, c) = (object("a"), object("b"), object("c"));
        let text = format!(
            "\u{feff}---\r\n{a}\r\n---\r\n# none\r\n---\r\n{{kind: List, items: [{b}, {c}]}}\r\n---\r\n"
        );
        assert_eq!(parsed(&text), "Secret a, Secret b, Secret c");
        assert_eq!(parsed(""), "");
        assert_eq!(
            parsed(&format!("{a}\n---\napiVersion: v1\nkind: Pod\n")),
            "line 3: an object has no metadata.name"
        );
        assert_eq!(parsed("just text"), "line 1: an object has no apiVersion");
    }
}
