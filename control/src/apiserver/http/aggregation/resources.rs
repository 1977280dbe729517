//! Reads the aggregated discovery of another server.
//!
//! Its resources become part of our own document. They pass through these types, because one value
//! of a wrong type would make the discovery of all groups unreadable.

use kontiki_schema::typed::Items;
use kontiki_schema::views;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Servers without aggregated discovery answer with plain JSON.
pub(super) const ACCEPT: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

views! {
    GroupDiscoveryList {
        groups "/items": Items<'a, GroupDiscovery<'a>>,
    }

    GroupDiscovery {
        name "/metadata/name": Option<&'a str>,
        versions "/versions": Items<'a, VersionDiscovery<'a>>,
    }

    VersionDiscovery {
        version "/version": Option<&'a str>,
        resources "/resources": Items<'a, &'a Value>,
    }
}

/// The resources of a group-version in an `APIGroupDiscoveryList`. `None` if they are missing or
/// malformed.
pub(super) fn of(list: &Value, group: &str, version: &str) -> Option<Vec<Value>> {
    let mut groups = GroupDiscoveryList(list).groups().iter();
    let group = groups.find(|found| found.name() == Some(group))?;
    let mut versions = group.versions().iter();
    let version = versions.find(|found| found.version() == Some(version))?;

    let checked =
        |resource: &Value| serde_json::to_value(Resource::deserialize(resource).ok()?).ok();
    version.resources().iter().map(checked).collect()
}

/// An `APIResourceDiscovery`. This server describes its own kinds with it too.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Resource {
    pub resource: String,
    pub response_kind: ResponseKind,
    pub scope: String,
    pub singular_resource: String,
    pub verbs: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub short_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub categories: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subresources: Vec<Subresource>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Subresource {
    pub subresource: String,
    pub response_kind: ResponseKind,
    pub verbs: Option<Vec<String>>,
}

/// Never left out, because older clients crash without it.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ResponseKind {
    pub group: String,
    pub version: String,
    pub kind: String,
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
