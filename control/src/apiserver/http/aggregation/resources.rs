//! Reads the aggregated discovery of another server.
//!
//! Its resources become part of our own document. They pass through these types, because one value
//! of a wrong type would make the discovery of all groups unreadable.

use kontiki_kinds::catalog::json_fields::items;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Servers without aggregated discovery answer with plain JSON.
pub(super) const ACCEPT: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// The resources of a group-version in an `APIGroupDiscoveryList`. `None` if they are missing or
/// malformed.
pub(super) fn of(list: &Value, group: &str, version: &str) -> Option<Vec<Value>> {
    let group = items(list, "/items")
        .iter()
        .find(|found| found["metadata"]["name"] == group)?;
    let version = items(group, "/versions")
        .iter()
        .find(|found| found["version"] == version)?;

    let checked =
        |resource: &Value| serde_json::to_value(Resource::deserialize(resource).ok()?).ok();
    items(version, "/resources").iter().map(checked).collect()
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Resource {
    resource: String,
    response_kind: ResponseKind,
    scope: String,
    singular_resource: String,
    verbs: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    short_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    categories: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subresources: Vec<Subresource>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Subresource {
    subresource: String,
    response_kind: ResponseKind,
    verbs: Option<Vec<String>>,
}

/// Never left out, because older clients crash without it.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct ResponseKind {
    group: String,
    version: String,
    kind: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_well_formed_resources_of_the_registered_version_are_taken() {
        let list = json!({"items": [{"metadata": {"name": "shop.io"}, "versions": [
            {"version": "v1", "resources": [{"resource": "widgets", "verbs": ["get"]}]},
            {"version": "v2", "resources": [{"resource": "widgets", "verbs": 7}]},
        ]}]});

        let found = super::of(&list, "shop.io", "v1").unwrap();
        assert_eq!(found[0]["verbs"], json!(["get"]));
        assert!(found[0]["responseKind"].is_object());
        assert_eq!(super::of(&list, "shop.io", "v2"), None);
        assert_eq!(super::of(&list, "other.io", "v1"), None);
    }
}
