//! The kinds that the cluster serves.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_admin::api;
use kontiki_rules::keywords::{Keyword, ResourceScope};
use kontiki_schema::typed::meta_v1::OwnerReference;
use kube::api::ObjectMeta;
use serde::Deserialize;

use super::Screen;
use crate::feeds::{Loaded, after};
use crate::target::Target;

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Kind {
    /// The path of the collection, such as `v1/services` or `apps/v1/deployments`.
    pub id: String,
    /// The resource with its group, such as `services` or `deployments.apps`.
    pub resource: String,
    /// The name of the kind, such as `Service`.
    pub name: String,
    pub is_namespaced: bool,
    pub is_scalable: bool,
    /// Whether this is the first version of its resource.
    pub is_preferred: bool,
}

impl Kind {
    pub(super) fn api_version(&self) -> &str {
        self.id.rsplit_once('/').unwrap_or_default().0
    }

    pub(super) fn target(&self, namespace: &str, name: &str) -> Target {
        Target::new(
            &self.id,
            if self.is_namespaced { namespace } else { "" },
            name,
        )
    }
}

/// Returns the kinds that can be listed, in all their versions.
pub(super) fn kinds(screen: &Screen<'_>) -> Loaded<Vec<Kind>> {
    screen.app.feed("kinds", |app| async move {
        let mut kinds = Vec::new();
        for root in ["/api", "/apis"] {
            let request = http::Request::get(root).header(http::header::ACCEPT, DISCOVERY);
            let discovery = api::send(&app.client, request, Vec::new()).await?;
            kinds.extend(listable(discovery));
        }
        kinds.sort_by(|one, other| one.resource.cmp(&other.resource));
        Ok((kinds, after(INTERVAL)))
    })
}

pub(super) fn of_owner<'a>(kinds: &'a [Kind], owner: OwnerReference<'_>) -> Option<&'a Kind> {
    kinds
        .iter()
        .find(|kind| kind.name == owner.kind() && kind.api_version() == owner.api_version())
}

/// The parts of an `APIGroupDiscoveryList` that the pages need. Go writes an empty list as `null`.
#[derive(Deserialize)]
struct Discovery {
    items: Option<Vec<Group>>,
}

#[derive(Deserialize)]
struct Group {
    #[serde(default)]
    metadata: ObjectMeta,
    /// The most preferred version comes first.
    versions: Option<Vec<Version>>,
}

#[derive(Deserialize)]
struct Version {
    version: String,
    resources: Option<Vec<Resource>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Resource {
    resource: String,
    response_kind: Option<ResponseKind>,
    scope: String,
    verbs: Option<Vec<String>>,
    subresources: Option<Vec<Subresource>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResponseKind {
    kind: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Subresource {
    subresource: String,
}

fn listable(discovery: Discovery) -> Vec<Kind> {
    let mut kinds = Vec::new();
    let mut seen = BTreeSet::new();

    for group in discovery.items.into_iter().flatten() {
        let group_name = group.metadata.name.unwrap_or_default();
        for Version { version, resources } in group.versions.into_iter().flatten() {
            for resource in resources
                .into_iter()
                .flatten()
                .filter(Resource::is_listable)
            {
                let mut kind = resource.into_kind(&group_name, &version);
                kind.is_preferred = seen.insert(kind.resource.clone());
                kinds.push(kind);
            }
        }
    }
    kinds
}

impl Resource {
    fn is_listable(&self) -> bool {
        self.verbs.iter().flatten().any(|verb| verb == "list")
    }

    fn into_kind(self, group: &str, version: &str) -> Kind {
        let plural = &self.resource;
        let id = format!("{group}/{version}/{plural}");
        let mut subresources = self.subresources.iter().flatten();

        // The name of the core group is empty.
        Kind {
            id: id.trim_start_matches('/').to_owned(),
            resource: format!("{plural}.{group}").trim_end_matches('.').to_owned(),
            name: self.response_kind.unwrap_or_default().kind,
            is_namespaced: ResourceScope::Namespaced.is(&self.scope),
            is_scalable: subresources.any(|below| below.subresource == "scale"),
            is_preferred: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn listable_resources_are_kinds_and_their_first_version_is_preferred() {
        let pods = json!({"resource": "pods", "verbs": ["list"]});
        let bindings = json!({"resource": "bindings", "verbs": null});
        let jobs = json!([{"resource": "jobs", "verbs": ["get", "list"]}]);
        let discovery = json!({"items": [
            {"metadata": {}, "versions": [{"version": "v1", "resources": [pods, bindings]}]},
            {"metadata": {"name": "batch"}, "versions": [
                {"version": "v2", "resources": jobs},
                {"version": "v1", "resources": jobs},
                {"version": "unavailable"},
            ]},
        ]});

        let kinds = listable(serde_json::from_value(discovery).unwrap());

        let found: Vec<_> = kinds
            .iter()
            .map(|kind| (kind.id.as_str(), kind.resource.as_str(), kind.is_preferred))
            .collect();
        let expected = [
            ("v1/pods", "pods", true),
            ("batch/v2/jobs", "jobs.batch", true),
            ("batch/v1/jobs", "jobs.batch", false),
        ];
        assert_eq!(found, expected);
    }
}
