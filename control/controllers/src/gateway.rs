//! The Gateway API, for GatewayClasses with the controller `kontiki/gateway`.
//!
//! A Gateway gets a Service of type `LoadBalancer`, which each node DNATs to its own proxy, and a
//! Secret that tells the proxies about its [`listeners`] and [`routes`]. Keys have the form
//! `KIND/NAME`.

mod api;
mod listeners;
mod routes;
mod serve;
mod status;
#[cfg(test)]
mod tests;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::object;
use kontiki_informers::object::{Custom, Object};
use kontiki_informers::resource::{Key, Resource};
use serde_json::json;

use self::api::{ClassSpec, GatewaySpec, GrantSpec, Reference, StoredStatus};
use self::status::{ConditionType, Problem, Reason, Report, Verdict};
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits;
use super::plan::{Attempt, Plan};
use crate::cluster::gateways::{CLASS, GATEWAY, GRANT, GROUP, ROUTES};

const CONTROLLER: &str = "kontiki/gateway";

#[derive(Debug)]
pub(crate) struct Gateways;

impl Controller for Gateways {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let is_relevant = matches!(
            changed,
            Changed::Custom(_)
                | Changed::Service(_)
                | Changed::Namespace(_)
                | Changed::TlsSecret(_)
                | Changed::GatewaySecret(_)
        );
        if !is_relevant {
            return;
        }

        let key = |kind: &str, of: Key| Key::new(of.namespace, format!("{kind}/{}", of.name));
        keys.extend(
            cluster
                .gateway_secrets
                .iter()
                .map(|secret| key("Secret", secret.key())),
        );
        if all(cluster, CLASS).any(names_us) {
            for kind in [CLASS, GATEWAY].into_iter().chain(ROUTES) {
                keys.extend(all(cluster, kind).map(|object| key(kind, object.key())));
            }
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        // With a part of the routes, the proxies would drop the others.
        if !cluster.customs.values().all(ObjectCache::is_listed) {
            return Plan {
                wake_at: Some(now + limits::UNLISTED_RETRY),
                ..Plan::nothing()
            };
        }

        let (kind, name) = key.name.split_once('/').unwrap_or_default();
        let key = Key::new(&key.namespace, name);
        if kind == Resource::SECRET.kind {
            return serve::withdraw(cluster, &key);
        }

        let Some((resource, objects)) = cache(cluster, kind) else {
            return Plan::nothing();
        };
        let Some(object) = objects.get(&key).filter(|object| !object.is_terminating()) else {
            return Plan::nothing();
        };

        let report = Report {
            generation: object.metadata.generation,
            now,
        };
        let mut plan = Plan::nothing();
        let status = match kind {
            CLASS if names_us(object) => {
                let old = Some(StoredStatus(&object.status));
                let accepted =
                    report.condition(old, ConditionType::Accepted, class_verdict(object));
                json!({"conditions": [accepted]})
            }
            GATEWAY if is_ours(cluster, object) => {
                json!(serve::gateway(cluster, resource, object, report, &mut plan))
            }
            CLASS | GATEWAY => return plan,
            _ => routes::status(cluster, kind, object, report),
        };

        if object::status_patch(&object.status, status.clone()).is_some() {
            let patch = json!({"status": status});
            plan.then([object::patch(resource, &**object, Some("status"), patch).into()]);
        }
        plan
    }
}

fn names_us(class: &Custom) -> bool {
    ClassSpec(&class.spec).controller_name() == CONTROLLER
}

fn class_verdict(class: &Custom) -> Verdict {
    if ClassSpec(&class.spec).parameters_ref().is_null() {
        Ok(())
    } else {
        Err(Reason::InvalidParameters.because("this controller has no parameters"))
    }
}

fn is_ours(cluster: &Cluster, gateway: &Custom) -> bool {
    let name = Key::cluster(GatewaySpec(&gateway.spec).class_name());
    get(cluster, CLASS, &name).is_some_and(|class| names_us(class) && class_verdict(class).is_ok())
}

fn cache<'a>(cluster: &'a Cluster, kind: &str) -> Option<(&'a Resource, &'a ObjectCache<Custom>)> {
    cluster
        .customs
        .iter()
        .find(|(resource, _)| resource.kind == kind)
}

fn get<'a>(cluster: &'a Cluster, kind: &str, key: &Key) -> Option<&'a Custom> {
    cache(cluster, kind)?.1.get(key).map(AsRef::as_ref)
}

fn all<'a>(cluster: &'a Cluster, kind: &str) -> impl Iterator<Item = &'a Custom> + use<'a> {
    cache(cluster, kind)
        .into_iter()
        .flat_map(|(_, objects)| objects.iter())
        .map(AsRef::as_ref)
}

/// The object that a reference in `from` names.
fn referent(from: &Custom, reference: Reference<'_>) -> Key {
    Key::new(
        reference.namespace().unwrap_or(from.namespace()),
        reference.name().unwrap_or_default(),
    )
}

/// Resolves a reference to an object of the core group. One in another namespace needs a
/// ReferenceGrant there.
fn permitted(
    cluster: &Cluster,
    from_kind: &str,
    from: &Custom,
    reference: Reference<'_>,
) -> Result<Key, Problem> {
    let to = referent(from, reference);
    let to_kind = reference.kind();

    let is_source = |entry: Reference<'_>| {
        entry.group() == Some(GROUP)
            && entry.kind() == from_kind
            && entry.namespace() == Some(from.namespace())
    };
    let is_target = |entry: Reference<'_>| {
        entry.group().is_some_and(str::is_empty)
            && entry.kind() == to_kind
            && entry.name().is_none_or(|name| name == to.name)
    };
    let permits = |grant: &Custom| {
        let spec = GrantSpec(&grant.spec);
        grant.namespace() == to.namespace
            && spec.sources().iter().any(is_source)
            && spec.targets().iter().any(is_target)
    };

    if to.namespace == from.namespace() || all(cluster, GRANT).any(permits) {
        Ok(to)
    } else {
        let message = format!("no ReferenceGrant permits the use of {to_kind} {to}");
        Err(Reason::RefNotPermitted.because(message))
    }
}
