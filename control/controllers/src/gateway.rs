//! The Gateway API, for GatewayClasses with the controller `kontiki/gateway`.
//!
//! A Gateway gets a Service of type `LoadBalancer`, which each node DNATs to its own proxy, and a
//! Secret that tells the proxies about its [`listeners`] and [`routes`]. Keys have the form
//! `KIND/NAME`.

mod listeners;
mod routes;
mod serve;
#[cfg(test)]
mod tests;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::object;
use kontiki_informers::object::{Custom, Object};
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::json_fields::{items, text};
use serde_json::{Value, json};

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
        if all(cluster, CLASS).any(|class| class.spec["controllerName"] == CONTROLLER) {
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
        if kind == "Secret" {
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
            CLASS if object.spec["controllerName"] == CONTROLLER => {
                json!({"conditions": report.conditions(&object.status, &[("Accepted", &class_verdict(object))])})
            }
            GATEWAY if is_ours(cluster, object) => {
                serve::gateway(cluster, resource, object, report, &mut plan)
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

/// The reason and message of a condition that is false.
type Problem = (&'static str, String);
type Verdict = Result<(), Problem>;

fn class_verdict(class: &Custom) -> Verdict {
    if class.spec["parametersRef"].is_null() {
        Ok(())
    } else {
        Err((
            "InvalidParameters",
            "this controller has no parameters".to_owned(),
        ))
    }
}

fn is_ours(cluster: &Cluster, gateway: &Custom) -> bool {
    let class = get(
        cluster,
        CLASS,
        &Key::cluster(text(&gateway.spec, "/gatewayClassName")),
    );
    class.is_some_and(|class| {
        class.spec["controllerName"] == CONTROLLER && class_verdict(class).is_ok()
    })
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
fn referent(from: &Custom, reference: &Value) -> Key {
    Key::new(
        reference["namespace"].as_str().unwrap_or(from.namespace()),
        text(reference, "/name"),
    )
}

/// A reference to an object of the core group in another namespace needs a ReferenceGrant there.
fn permit(
    cluster: &Cluster,
    (from_kind, from): (&str, &Custom),
    (to_kind, to): (&str, &Key),
) -> Verdict {
    let is_from = |entry: &Value| {
        entry["group"] == GROUP
            && entry["kind"] == from_kind
            && entry["namespace"] == from.namespace()
    };
    let is_to = |entry: &Value| {
        entry["group"] == ""
            && entry["kind"] == to_kind
            && (entry["name"].is_null() || entry["name"] == to.name)
    };
    let permits = |grant: &Custom| {
        items(&grant.spec, "/from").iter().any(is_from)
            && items(&grant.spec, "/to").iter().any(is_to)
    };

    if to.namespace == from.namespace()
        || all(cluster, GRANT).any(|grant| grant.namespace() == to.namespace && permits(grant))
    {
        Ok(())
    } else {
        Err((
            "RefNotPermitted",
            format!("no ReferenceGrant permits the use of {to_kind} {to}"),
        ))
    }
}

/// Writes the conditions of one object.
#[derive(Clone, Copy)]
struct Report {
    generation: Option<i64>,
    now: Timestamp,
}

impl Report {
    /// `old` has the current `conditions`.
    fn conditions(self, old: &Value, verdicts: &[(&str, &Verdict)]) -> Value {
        let condition = |(kind, verdict): &(&str, &Verdict)| {
            let (status, reason, message) = match verdict {
                Ok(()) => ("True", *kind, ""),
                Err((reason, message)) => ("False", *reason, message.as_str()),
            };
            let same = items(old, "/conditions")
                .iter()
                .find(|old| old["type"] == *kind && old["status"] == status);
            let since = same.map_or_else(
                || json!(object::time(self.now)),
                |same| same["lastTransitionTime"].clone(),
            );
            json!({
                "type": kind, "status": status, "reason": reason, "message": message,
                "observedGeneration": self.generation, "lastTransitionTime": since,
            })
        };
        verdicts.iter().map(condition).collect()
    }
}
