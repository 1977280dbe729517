//! The kinds that the cluster serves.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_admin::api;
use kontiki_schema::typed::meta_v1::OwnerReference;
use serde_json::Value;

use super::Screen;
use crate::feeds::{Loaded, after};
use crate::item::{list, text};
use crate::target::Target;

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Kind {
    /// `v1/services` or `apps/v1/deployments`.
    pub id: String,
    /// `services` or `deployments.apps`.
    pub resource: String,
    /// `Service`.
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

/// Those that can be listed, in all their versions.
pub(super) fn kinds(screen: &Screen<'_>) -> Loaded<Vec<Kind>> {
    screen.app.feed("kinds", |app| async move {
        let mut kinds = Vec::new();
        for root in ["/api", "/apis"] {
            let request = http::Request::get(root).header(http::header::ACCEPT, DISCOVERY);
            kinds.extend(listable(
                &api::send(&app.client, request, Vec::new()).await?,
            ));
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

fn listable(discovery: &Value) -> Vec<Kind> {
    let mut kinds = Vec::new();
    let mut seen = BTreeSet::new();
    for group in list(discovery, "/items") {
        let name = text(group, "/metadata/name");
        let versions = list(group, "/versions").iter();
        let resources = versions.flat_map(|version| {
            list(version, "/resources")
                .iter()
                .map(move |one| (version, one))
        });

        for (version, one) in
            resources.filter(|(_, one)| list(one, "/verbs").iter().any(|verb| verb == "list"))
        {
            let plural = text(one, "/resource");
            let resource = format!("{plural}.{name}").trim_end_matches('.').to_owned();
            kinds.push(Kind {
                id: format!("{name}/{}/{plural}", text(version, "/version"))
                    .trim_start_matches('/')
                    .to_owned(),
                // Discovery lists a group's versions in order of preference.
                is_preferred: seen.insert(resource.clone()),
                resource,
                name: text(one, "/responseKind/kind").to_owned(),
                is_namespaced: one["scope"] == "Namespaced",
                is_scalable: list(one, "/subresources")
                    .iter()
                    .any(|below| below["subresource"] == "scale"),
            });
        }
    }
    kinds
}
