//! The objects in a manifest, and how one of them is applied.

use std::fmt;
use std::path::Path;

use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use kontiki_rules::keywords::{Keyword, KindName};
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
    each_object(text, Object::new)
}

/// The objects as they are written. One may have `generateName` in place of a name.
pub fn values(text: &[u8]) -> Result<Vec<Value>, String> {
    each_object(text, |value| {
        required(&value, "/apiVersion")?;
        required(&value, "/kind")?;
        required(&value, "/metadata/generateName")
            .or_else(|_| required(&value, "/metadata/name"))?;
        Ok(value)
    })
}

fn each_object<T>(
    text: &[u8],
    read: impl Fn(Value) -> Result<T, Invalid>,
) -> Result<Vec<T>, String> {
    let documents = match json_stream(text) {
        Some(documents) => documents,
        None => yaml::documents::<Value>(text).map_err(|error| error.to_string())?,
    };

    let mut objects = Vec::new();
    for (line, document) in documents {
        for value in flattened(document) {
            objects.push(read(value).map_err(|error| format!("line {line}: {error}"))?);
        }
    }
    Ok(objects)
}

/// JSON objects in a row, as jq prints them, with their lines. `None` for anything else, such as
/// YAML that begins with a brace.
fn json_stream(bytes: &[u8]) -> Option<Vec<(usize, Value)>> {
    let text = kontiki_encodings::text::decode(bytes)
        .ok()
        .filter(|text| text.trim_start().starts_with('{'))?;
    let mut stream = serde_json::Deserializer::from_str(&text).into_iter::<Value>();

    let mut documents = Vec::new();
    let mut line = 1;
    let mut counted = 0;
    loop {
        let start = text.len() - text[stream.byte_offset()..].trim_start().len();
        line += text[counted..start].matches('\n').count();
        counted = start;
        match stream.next() {
            Some(document) => documents.push((line, document.ok()?)),
            None => return Some(documents),
        }
    }
}

/// The items of a list, also of lists in lists.
fn flattened(mut document: Value) -> Vec<Value> {
    let Some(item_kind) = document["kind"]
        .as_str()
        .and_then(|kind| kind.strip_suffix("List"))
        .map(str::to_owned)
    else {
        return vec![document];
    };
    let items = match document.get_mut("items") {
        Some(Value::Array(items)) => std::mem::take(items),
        Some(Value::Null) => Vec::new(),
        None if item_kind.is_empty() => Vec::new(),
        // A custom kind may have such a name.
        _ => return vec![document],
    };

    let typed = items
        .into_iter()
        .filter(|item| !item.is_null())
        .map(|mut item| {
            // The API server leaves these out of the items that it lists.
            if item.is_object() && item["kind"].is_null() && item["apiVersion"].is_null() {
                item["kind"] = item_kind.as_str().into();
                item["apiVersion"] = document["apiVersion"].clone();
            }
            item
        });
    typed.flat_map(flattened).collect()
}

fn required(value: &Value, pointer: &str) -> Result<String, Invalid> {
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
}

impl Object {
    fn new(mut value: Value) -> Result<Self, Invalid> {
        let text = |pointer| required(&value, pointer);
        let version = text("/apiVersion")?;
        let kind = text("/kind")?;
        let name = text("/metadata/name")?;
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
        let unknown = |error| match error {
            kube::Error::Api(status) if status.code != 404 => status.message,
            kube::Error::Api(_) | kube::Error::Discovery(_) => format!(
                "the cluster does not serve this kind in {}",
                self.kind.api_version()
            ),
            error => error.to_string(),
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
            Err(kube::Error::Api(status)) if KindName::Secret.is(&self.kind.kind) => Err(
                kontiki_control::secrets::redacted(&status.message, &[&self.value]),
            ),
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

    #[test]
    fn json_in_a_row_and_the_lists_of_a_server_are_read() {
        let typed =
            r#"{"apiVersion": "v1", "kind": "SecretList", "items": [{"metadata": {"name": "a"}}]}"#;
        let nested =
            format!(r#"{{"kind": "List", "items": [{typed}, {{"kind": "List", "items": null}}]}}"#);

        assert_eq!(
            parsed(&format!("\u{feff}{typed}\r\n{nested}{typed}")),
            "Secret a, Secret a, Secret a"
        );
        assert_eq!(
            parsed(&format!("{typed}\n\n{{}}")),
            "line 3: an object has no apiVersion"
        );
    }
}
