//! API discovery: the served groups, versions and resources, in the legacy and the aggregated
//! format.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_kinds::catalog::apiregistration::priority::Priority;
use kontiki_kinds::catalog::custom::version::by_preference;
use kontiki_kinds::catalog::json_fields::{first_set, flag, items, text};
use kontiki_kinds::catalog::{Catalog, Kind, Subresource, group_version};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::aggregation::resources::{self, Resource, ResponseKind};
use super::aggregation::{ApiService, ApiServices};

/// A group, with its preferred version first.
pub(super) struct Group<'a> {
    name: &'a str,
    versions: Vec<Version<'a>>,
}

struct Version<'a> {
    name: &'a str,
    priority: Priority,
    /// Replaces our own kinds, such as those of `metrics.k8s.io`.
    remote: Option<&'a ApiService>,
}

/// A group in the legacy format. Only one that is served by itself names its type.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ApiGroup<'a> {
    name: &'a str,
    versions: Vec<GroupVersion<'a>>,
    preferred_version: Option<GroupVersion<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_version: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GroupVersion<'a> {
    group_version: String,
    version: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ApiResourceList<'a> {
    kind: &'a str,
    /// Upstream omits it for the core group.
    #[serde(skip_serializing_if = "Option::is_none")]
    api_version: Option<&'a str>,
    group_version: String,
    resources: Vec<ApiResource<'a>>,
}

/// A resource or a subresource in the legacy format.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ApiResource<'a> {
    name: String,
    singular_name: &'a str,
    namespaced: bool,
    /// Only a subresource of another group or version has this and `version`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a str>,
    kind: &'a str,
    verbs: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    short_names: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    categories: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    storage_version_hash: Option<String>,
}

/// All groups but the core group, in the order of their priorities.
pub(super) fn groups<'a>(catalog: &'a Catalog, services: &'a ApiServices) -> Vec<Group<'a>> {
    let mut all: BTreeMap<&str, BTreeMap<&str, Version<'_>>> = BTreeMap::new();
    for kind in catalog.kinds() {
        let name = kind.version.as_str();
        let version = Version {
            name,
            priority: Priority::of_local(&kind.group, name),
            remote: None,
        };
        all.entry(&kind.group).or_default().insert(name, version);
    }

    for service in services.values().map(Arc::as_ref) {
        let group = service.group();
        let name = service.version();
        let remote = service.is_remote().then_some(service);
        // A local APIService only sets the priority of a version that is served anyway.
        if remote.is_some()
            || all
                .get(group)
                .is_some_and(|versions| versions.contains_key(name))
        {
            let version = Version {
                name,
                priority: Priority::of_spec(&service.spec),
                remote,
            };
            all.entry(group).or_default().insert(name, version);
        }
    }
    all.remove("");

    let mut groups = Vec::new();
    for (name, versions) in all {
        let mut versions: Vec<Version<'_>> = versions.into_values().collect();
        versions.sort_by(|a, b| {
            b.priority
                .version
                .cmp(&a.priority.version)
                .then_with(|| by_preference(a.name, b.name))
        });
        groups.push(Group { name, versions });
    }

    // Upstream's aggregator lists its own group first, whatever the priorities of others.
    groups.sort_by_key(|group| {
        let priority = group.versions.iter().map(|it| it.priority.group).max();
        (group.name != "apiregistration.k8s.io", Reverse(priority))
    });
    groups
}

/// The group of `/api`.
pub(super) fn core_group() -> Group<'static> {
    Group {
        name: "",
        versions: vec![Version {
            name: "v1",
            priority: Priority::of_local("", "v1"),
            remote: None,
        }],
    }
}

/// `/api`.
pub(super) fn core_versions(address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

/// `/apis`.
pub(super) fn group_list(groups: &[Group<'_>]) -> Value {
    let groups: Vec<_> = groups.iter().map(legacy_group).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// The paths of all groups and their versions.
pub(super) fn paths(groups: &[Group<'_>]) -> Vec<String> {
    let mut paths = Vec::new();
    for Group { name, versions } in groups {
        paths.push(format!("/apis/{name}"));
        paths.extend(
            versions
                .iter()
                .map(|version| format!("/apis/{name}/{}", version.name)),
        );
    }
    paths
}

/// `/apis/<group>`.
pub(super) fn group(groups: &[Group<'_>], name: &str) -> Option<Value> {
    let group = groups.iter().find(|group| group.name == name)?;
    Some(json!(ApiGroup {
        kind: Some("APIGroup"),
        api_version: Some("v1"),
        ..legacy_group(group)
    }))
}

fn legacy_group<'a>(group: &Group<'a>) -> ApiGroup<'a> {
    let entry = |version: &Version<'a>| GroupVersion {
        group_version: group_version(group.name, version.name),
        version: version.name,
    };
    ApiGroup {
        name: group.name,
        versions: group.versions.iter().map(entry).collect(),
        preferred_version: group.versions.first().map(entry),
        kind: None,
        api_version: None,
    }
}

/// `/api/v1`, `/apis/<group>/<version>`.
pub(super) fn resource_list(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let mut resources = Vec::new();
    for kind in catalog
        .kinds()
        .iter()
        .filter(|k| k.group == group && k.version == version)
    {
        resources.push(legacy(catalog, kind));
        resources.extend(
            kind.subresources
                .iter()
                .map(|sub| legacy_subresource(kind, sub)),
        );
    }
    if resources.is_empty() {
        return None;
    }

    Some(json!(ApiResourceList {
        kind: "APIResourceList",
        api_version: (!group.is_empty()).then_some("v1"),
        group_version: group_version(group, version),
        resources,
    }))
}

fn legacy<'a>(catalog: &Catalog, kind: &'a Kind) -> ApiResource<'a> {
    ApiResource {
        name: kind.resource.clone(),
        singular_name: &kind.singular,
        namespaced: kind.namespaced,
        kind: &kind.kind,
        verbs: &kind.verbs,
        short_names: &kind.short_names,
        categories: &kind.categories,
        storage_version_hash: kind
            .is_stored()
            .then(|| storage_version_hash(catalog, kind)),
        ..ApiResource::default()
    }
}

/// Changes with the version in which objects are stored, which tells a migrator to rewrite them.
fn storage_version_hash(catalog: &Catalog, kind: &Kind) -> String {
    let stored = match kind.strategy.custom() {
        Some(custom) => custom.stored_api_version().to_owned(),
        None => {
            // Built-in kinds that share their objects store them as the first of them.
            let first = catalog
                .kinds()
                .iter()
                .find(|other| other.storage_prefix == kind.storage_prefix);
            let first = first.map_or(kind, Arc::as_ref);
            format!("{}/{}", first.group, first.version)
        }
    };
    STANDARD.encode(&Sha256::digest(format!("{stored}/{}", kind.kind))[..8])
}

fn legacy_subresource<'a>(kind: &Kind, sub: &'a Subresource) -> ApiResource<'a> {
    let is_foreign = sub.group != kind.group || sub.version != kind.version;
    ApiResource {
        name: format!("{}/{}", kind.resource, sub.name),
        namespaced: kind.namespaced,
        group: is_foreign.then_some(sub.group.as_str()),
        version: is_foreign.then_some(sub.version.as_str()),
        kind: &sub.kind,
        verbs: &sub.verbs,
        ..ApiResource::default()
    }
}

/// Aggregated discovery of `/api` or `/apis`.
pub(super) fn aggregated(catalog: &Catalog, groups: &[Group<'_>], api_version: &str) -> Value {
    let items: Value = groups
        .iter()
        .map(|group| aggregated_group(catalog, group))
        .collect();
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": format!("apidiscovery.k8s.io/{api_version}"),
        "metadata": {},
        "items": items,
    })
}

fn aggregated_group(catalog: &Catalog, group: &Group<'_>) -> Value {
    let metadata = if group.name.is_empty() {
        json!({})
    } else {
        json!({"name": group.name})
    };
    let versions: Value = group
        .versions
        .iter()
        .map(|version| aggregated_version(catalog, group.name, version))
        .collect();
    json!({"metadata": metadata, "versions": versions})
}

fn aggregated_version(catalog: &Catalog, group: &str, version: &Version<'_>) -> Value {
    let resources = match version.remote.map(ApiService::published) {
        None => catalog
            .kinds()
            .iter()
            .filter(|kind| kind.group == group && kind.version == version.name)
            .map(|kind| json!(aggregated_resource(kind)))
            .collect(),
        Some(Some(published)) => match &published.aggregated {
            Some(resources) => resources.clone(),
            None => remote_resources(&published.resources, group, version.name),
        },
        Some(None) => return json!({"version": version.name, "freshness": "Stale"}),
    };
    json!({"version": version.name, "resources": resources, "freshness": "Current"})
}

fn aggregated_resource(kind: &Kind) -> Resource {
    // Built-in kinds leave out their own group and version.
    let kind_of = |group: &str, version: &str, name: &str| {
        let is_implied =
            kind.strategy.custom().is_none() && kind.group == group && kind.version == version;
        if is_implied {
            response_kind("", "", name)
        } else {
            response_kind(group, version, name)
        }
    };
    let subresources = kind.subresources.iter().map(|sub| resources::Subresource {
        subresource: sub.name.clone(),
        response_kind: kind_of(&sub.group, &sub.version, &sub.kind),
        verbs: Some(sub.verbs.clone()),
    });

    Resource {
        resource: kind.resource.clone(),
        response_kind: kind_of(&kind.group, &kind.version, &kind.kind),
        scope: scope(kind.namespaced).to_owned(),
        singular_resource: kind.singular.clone(),
        verbs: Some(kind.verbs.clone()),
        short_names: kind.short_names.clone(),
        categories: kind.categories.clone(),
        subresources: subresources.collect(),
    }
}

fn scope(is_namespaced: bool) -> &'static str {
    if is_namespaced {
        "Namespaced"
    } else {
        "Cluster"
    }
}

fn response_kind(group: &str, version: &str, kind: &str) -> ResponseKind {
    ResponseKind {
        group: group.to_owned(),
        version: version.to_owned(),
        kind: kind.to_owned(),
    }
}

/// Converts another server's `APIResourceList`. Values of the wrong type are dropped, or they would
/// make the discovery of all groups unreadable.
fn remote_resources(list: &Value, group: &str, version: &str) -> Vec<Value> {
    let all = items(list, "/resources");
    let strings = |resource: &Value, field: &str| -> Value {
        items(resource, field)
            .iter()
            .filter(|item| item.is_string())
            .cloned()
            .collect()
    };
    let kind_of = |resource: &Value| {
        let group = first_set(text(resource, "/group"), group);
        let version = first_set(text(resource, "/version"), version);
        response_kind(group, version, text(resource, "/kind"))
    };

    let convert = |resource: &Value| {
        let prefix = format!("{}/", text(resource, "/name"));
        let subresources = all.iter().filter_map(|sub| {
            let name = text(sub, "/name").strip_prefix(&prefix)?;
            Some(json!({"subresource": name, "responseKind": kind_of(sub), "verbs": strings(sub, "/verbs")}))
        });
        json!({
            "resource": text(resource, "/name"),
            "responseKind": kind_of(resource),
            "scope": scope(flag(resource, "/namespaced")),
            "singularResource": text(resource, "/singularName"),
            "verbs": strings(resource, "/verbs"),
            "shortNames": strings(resource, "/shortNames"),
            "categories": strings(resource, "/categories"),
            "subresources": subresources.collect::<Value>(),
        })
    };

    all.iter()
        .filter(|resource| !text(resource, "/name").contains('/'))
        .map(convert)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_resources_are_listed_with_their_subresources() {
        let list = json!({"resources": [
            {"name": "pods", "singularName": 7, "namespaced": true, "kind": "PodMetrics", "verbs": ["get", 7]},
            {"name": "pods/log", "kind": "Log", "verbs": ["get"]},
        ]});
        let found = remote_resources(&list, "m.io", "v1");

        assert_eq!(
            found[0]["responseKind"],
            json!({"group": "m.io", "version": "v1", "kind": "PodMetrics"})
        );
        assert_eq!(
            (&found[0]["singularResource"], &found[0]["verbs"]),
            (&json!(""), &json!(["get"]))
        );
        assert_eq!(found[0]["subresources"][0]["subresource"], "log");
    }
}
