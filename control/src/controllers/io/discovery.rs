//! API discovery: which kinds the server offers.

use kube::Client;
use kube::core::discovery::verbs;
use kube::discovery::{Discovery, Scope};

use crate::informers::resource::{Resource, Served};

/// Events are frequent, expire by themselves and own nothing, so they are not cached.
fn is_events(plural: &str) -> bool {
    plural == "events"
}

/// All kinds, each in its most stable version. The preferred version of a group need not have all of them.
pub(crate) async fn discover(client: &Client) -> kube::Result<Vec<Served>> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let mut all = Vec::new();
    for group in discovery.groups() {
        for (kind, capabilities) in group.resources_by_stability() {
            let resource = Resource {
                group: kind.group.into(),
                version: kind.version.into(),
                kind: kind.kind.into(),
                namespaced: capabilities.scope == Scope::Namespaced,
                plural: kind.plural.clone().into(),
            };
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
