//! API discovery: which kinds the server offers.

use kontiki_informers::resource::{Resource, Served};
use kube::Client;
use kube::core::discovery::verbs;
use kube::discovery::{ApiCapabilities, ApiResource, Discovery, Scope};

/// Events are frequent, expire by themselves and own nothing, so they are not cached.
fn is_events(plural: &str) -> bool {
    plural == "events"
}

/// All kinds, each in its most stable version. The preferred version of a group need not have all
/// of them.
pub(crate) async fn discover(client: &Client) -> kube::Result<Vec<Served>> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let mut all = Vec::new();
    for group in discovery.groups() {
        for (kind, capabilities) in group.resources_by_stability() {
            let resource = resource(&kind, &capabilities);
            let can = |verb: &str| capabilities.supports_operation(verb);
            all.push(Served {
                watchable: can(verbs::LIST) && can(verbs::WATCH) && !is_events(&kind.plural),
                deletable: can(verbs::LIST)
                    && can(verbs::DELETE)
                    && (resource.group.is_empty() || !is_events(&kind.plural)),
                resource,
            });
        }
    }
    all.sort_by(|a, b| a.resource.cmp(&b.resource));
    Ok(all)
}

/// All kinds in all their versions.
pub(crate) async fn all_versions(client: &Client) -> kube::Result<Vec<Resource>> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let kinds = discovery.groups().flat_map(|group| {
        group
            .versions()
            .flat_map(|name| group.versioned_resources(name))
    });
    Ok(kinds
        .map(|(kind, capabilities)| resource(&kind, &capabilities))
        .collect())
}

fn resource(kind: &ApiResource, capabilities: &ApiCapabilities) -> Resource {
    Resource {
        group: kind.group.clone().into(),
        version: kind.version.clone().into(),
        kind: kind.kind.clone().into(),
        namespaced: capabilities.scope == Scope::Namespaced,
        plural: kind.plural.clone().into(),
    }
}
