//! Chooses the version in which each kind is read from the source and written to the target.
//!
//! One version serves for both, so that only the source ever converts an object.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;

use crate::object::{Kind, Object, Resource};

/// The kinds of one group and version that can be copied.
pub(crate) fn resources(list: &APIResourceList) -> Vec<Resource> {
    let api_version = list.group_version.as_str();
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));

    let stored = list.resources.iter().filter(|it| {
        let allows = |verb| it.verbs.iter().any(|allowed| allowed == verb);
        allows("list") && allows("create") && !it.name.contains('/')
    });
    stored
        .filter(|it| Kind::of(group, &it.kind) != Kind::Transient)
        .map(|it| {
            let status = format!("{}/status", it.name);
            Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                kind: it.kind.clone(),
                plural: it.name.clone(),
                is_namespaced: it.namespaced,
                has_status: list.resources.iter().any(|other| other.name == status),
                is_custom: false,
            }
        })
        .collect()
}

/// Chooses one version of each kind of the source. It matters most that the target serves the
/// version, and next that the source stores it. Both lists have a group's preferred version first.
pub(crate) fn choose(
    source: &[Resource],
    target: &[Resource],
    definitions: &[Object],
) -> Vec<Resource> {
    let mut kinds: BTreeMap<String, Vec<&Resource>> = BTreeMap::new();
    for resource in source {
        kinds.entry(resource.name()).or_default().push(resource);
    }

    let choose = |(name, versions): (String, Vec<&Resource>)| {
        let definition = definitions.iter().find(|it| it.name() == name);
        // The stored version needs no conversion webhook, whose pods do not run in the target yet.
        let stored = definition.and_then(stored_version);
        let best = versions
            .into_iter()
            .min_by_key(|it| (!serves(target, it), Some(it.version.as_str()) != stored))?;

        Some(Resource {
            is_custom: definition.is_some(),
            ..best.clone()
        })
    };
    kinds.into_iter().filter_map(choose).collect()
}

pub(crate) fn serves(served: &[Resource], resource: &Resource) -> bool {
    served.iter().any(|it| {
        it.plural == resource.plural && it.group == resource.group && it.version == resource.version
    })
}

fn stored_version(definition: &Object) -> Option<&str> {
    let mut versions = definition.items("/spec/versions").iter();
    versions.find(|version| version["storage"] == true)?["name"].as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn widgets(versions: &[&str]) -> Vec<Resource> {
        let version = |version: &&str| Resource {
            group: "example.org".to_owned(),
            plural: "widgets".to_owned(),
            version: (*version).to_owned(),
            ..Resource::default()
        };
        versions.iter().map(version).collect()
    }

    #[test]
    fn a_version_of_the_target_comes_first_then_the_stored_then_the_preferred() {
        let cases: [(&[&str], Option<&str>, &str); 5] = [
            (&["v1", "v2", "v3"], None, "v3"),
            (&["v1", "v2"], None, "v2"),
            (&[], Some("v1"), "v1"),
            (&["v1", "v3"], Some("v1"), "v1"),
            (&["v2"], Some("v1"), "v2"),
        ];
        for (target, stored, expected) in cases {
            let definition = stored.map(|version| {
                let json = json!({
                    "metadata": {"name": "widgets.example.org"},
                    "spec": {"versions": [{"name": "v3"}, {"name": version, "storage": true}]},
                });
                Object::parse(Default::default(), json).unwrap()
            });

            let source = widgets(&["v3", "v2", "v1"]);
            let chosen = choose(&source, &widgets(target), definition.as_slice());
            assert_eq!(chosen.len(), 1);
            assert_eq!(chosen[0].version, expected, "{target:?} {stored:?}");
        }
    }
}
