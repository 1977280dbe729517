//! API discovery: the served groups, versions and resources, in the legacy and the aggregated format.

use kontiki_kinds::catalog::{Catalog, Kind, Subresource};
use kontiki_kinds::verbs::group_version;
use serde_json::{Map, Value, json};

use super::aggregation::Remote;

/// All pairs of group and version. The core group comes first, the others in order of registration.
fn group_versions(catalog: &Catalog) -> Vec<(&str, &str)> {
    unique(catalog.kinds().iter().map(|kind| (kind.group.as_str(), kind.version.as_str())))
}

fn unique<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut unique = Vec::new();
    for item in items {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    unique
}

fn groups(catalog: &Catalog) -> Vec<&str> {
    unique(group_versions(catalog).into_iter().map(|(group, _)| group))
}

fn versions<'a>(catalog: &'a Catalog, group: &str) -> Vec<&'a str> {
    group_versions(catalog).into_iter().filter(|(g, _)| *g == group).map(|(_, version)| version).collect()
}

/// `/api`.
#[must_use]
pub fn core_versions(catalog: &Catalog, address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": versions(catalog, ""),
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": address}],
    })
}

/// `/apis`.
#[must_use]
pub fn group_list(catalog: &Catalog, remote: &[Remote]) -> Value {
    let groups: Vec<Value> =
        groups(catalog).into_iter().filter(|g| !g.is_empty()).filter_map(|name| group(catalog, name)).collect();
    let mut groups = groups;
    for Remote { group, version, .. } in remote {
        let version = json!({"groupVersion": group_version(group, version), "version": version});
        match groups.iter_mut().find(|known| known["name"] == group.as_str()) {
            Some(known) => set_version(known, version),
            None => groups.push(json!({"name": group, "versions": [version], "preferredVersion": version})),
        }
    }
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// Adds a version that another server serves. It replaces our own, such as that of `metrics.k8s.io`.
fn set_version(group: &mut Value, version: Value) {
    let versions = group["versions"].as_array_mut().expect("groups have versions");
    match versions.iter_mut().find(|known| known["version"] == version["version"]) {
        Some(known) => *known = version,
        None => versions.push(version),
    }
}

/// `/apis/<group>`.
#[must_use]
pub fn group(catalog: &Catalog, name: &str) -> Option<Value> {
    let versions: Vec<Value> = versions(catalog, name)
        .into_iter()
        .map(|version| json!({"groupVersion": group_version(name, version), "version": version}))
        .collect();
    let preferred = versions.first()?.clone();
    Some(json!({
        "kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": versions, "preferredVersion": preferred,
    }))
}

/// `/api/v1`, `/apis/<group>/<version>`.
#[must_use]
pub fn resource_list(catalog: &Catalog, group: &str, version: &str) -> Option<Value> {
    let mut resources = Vec::new();
    for kind in catalog.kinds().iter().filter(|k| k.group == group && k.version == version) {
        resources.push(legacy(kind));
        resources.extend(kind.subresources.iter().map(|sub| legacy_subresource(kind, sub)));
    }
    if resources.is_empty() {
        return None;
    }
    Some(json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version(group, version),
        "resources": resources,
    }))
}

fn legacy(kind: &Kind) -> Value {
    let mut resource = json!({
        "name": &kind.resource, "singularName": &kind.singular, "namespaced": kind.namespaced, "kind": &kind.kind,
        "verbs": kind.verbs,
    });
    names(&mut resource, kind);
    resource
}

fn names(resource: &mut Value, kind: &Kind) {
    if !kind.short_names.is_empty() {
        resource["shortNames"] = json!(kind.short_names);
    }
    if !kind.categories.is_empty() {
        resource["categories"] = json!(kind.categories);
    }
}

fn legacy_subresource(kind: &Kind, sub: &Subresource) -> Value {
    let mut resource = Map::new();
    resource.insert("name".into(), format!("{}/{}", &kind.resource, &sub.name).into());
    resource.insert("singularName".into(), "".into());
    resource.insert("namespaced".into(), kind.namespaced.into());
    if (&sub.group, &sub.version) != (&kind.group, &kind.version) {
        resource.insert("group".into(), sub.group.as_str().into());
        resource.insert("version".into(), sub.version.as_str().into());
    }
    resource.insert("kind".into(), sub.kind.as_str().into());
    resource.insert("verbs".into(), json!(sub.verbs));
    Value::Object(resource)
}

/// Aggregated discovery of `/api` (`core`) or `/apis`.
#[must_use]
pub fn aggregated(catalog: &Catalog, version: &str, core: bool, remote: &[Remote]) -> Value {
    let mut items: Vec<Value> = groups(catalog)
        .into_iter()
        .filter(|group| group.is_empty() == core)
        .map(|group| {
            let versions: Vec<Value> = versions(catalog, group)
                .into_iter()
                .map(|version| {
                    let resources = aggregated_resources(catalog, group, version);
                    json!({"version": version, "resources": resources, "freshness": "Current"})
                })
                .collect();
            let metadata = if group.is_empty() { json!({}) } else { json!({"name": group}) };
            json!({"metadata": metadata, "versions": versions})
        })
        .collect();
    for each in remote {
        match items.iter_mut().find(|known| known["metadata"]["name"] == each.group.as_str()) {
            Some(known) => set_version(known, each.aggregated()),
            None => items.push(json!({"metadata": {"name": each.group}, "versions": [each.aggregated()]})),
        }
    }
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {},
        "items": items,
    })
}

fn aggregated_resources(catalog: &Catalog, group: &str, version: &str) -> Vec<Value> {
    let mut resources = Vec::new();
    for kind in catalog.kinds().iter().filter(|k| k.group == group && k.version == version) {
        let mut resource = json!({
            "resource": &kind.resource,
            "responseKind": response_kind(&kind.group, &kind.version, &kind.kind),
            "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
            "singularResource": &kind.singular,
            "verbs": kind.verbs,
        });
        names(&mut resource, kind);
        if !kind.subresources.is_empty() {
            let subresources: Vec<Value> = kind
                .subresources
                .iter()
                .map(|sub| {
                    json!({
                        "subresource": &sub.name,
                        "responseKind": response_kind(&sub.group, &sub.version, &sub.kind),
                        "verbs": sub.verbs,
                    })
                })
                .collect();
            resource["subresources"] = Value::Array(subresources);
        }
        resources.push(resource);
    }
    resources
}

fn response_kind(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}
