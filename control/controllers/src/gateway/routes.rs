//! HTTPRoutes and GRPCRoutes: which listeners they attach to, and their rules in the order of
//! precedence.

use std::cmp::Reverse;

use kontiki_encodings::duration;
use kontiki_encodings::invalid::Invalid;
use kontiki_informers::object::{Custom, Object};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_rules::gateway::{Backend, Filter, Match, PathMatch, Rule, covers};
use serde::Deserialize;
use serde_json::{Value, json};

use super::listeners::{Listener, listeners};
use super::{CONTROLLER, Problem, Report, Verdict, all, get, is_ours, permit, referent};
use crate::cluster::Cluster;
use crate::cluster::gateways::{GATEWAY, GROUP, GRPC_ROUTE, ROUTES};
use crate::limits::ROUTE_SIZE_MAX;

const RULE_FIELDS: [&str; 5] = ["name", "matches", "filters", "backendRefs", "timeouts"];

#[derive(Clone, Copy)]
struct Route<'a> {
    cluster: &'a Cluster,
    kind: &'a str,
    object: &'a Custom,
}

/// The status of a route. Keeps what other controllers have written about their Gateways.
pub(crate) fn status(cluster: &Cluster, kind: &str, object: &Custom, report: Report) -> Value {
    let route = Route {
        cluster,
        kind,
        object,
    };
    let old = items(&object.status, "/parents");
    let is_own = |entry: &&Value| entry["controllerName"] == CONTROLLER;

    let parent_status = |parent: &Value| {
        let attached = route.attachment(parent, route.gateway(parent)?);
        let accepted = attached.and_then(|()| route.rules().map(drop));
        let mut backends = items(&object.spec, "/rules")
            .iter()
            .flat_map(|rule| items(rule, "/backendRefs"));
        let resolved = backends.try_for_each(|backend| route.service(backend).map(drop));

        let old = old
            .iter()
            .filter(is_own)
            .find(|old| old["parentRef"] == *parent)
            .unwrap_or(&Value::Null);
        let conditions =
            report.conditions(old, &[("Accepted", &accepted), ("ResolvedRefs", &resolved)]);
        Some(json!({"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions}))
    };
    let parents = items(&object.spec, "/parentRefs");
    let own: Vec<Value> = parents.iter().filter_map(parent_status).collect();

    // Two controllers that each moved their entries to the end would never stop.
    if old.iter().filter(is_own).eq(&own) {
        return json!({"parents": old});
    }
    let foreign = old.iter().filter(|entry| !is_own(entry));
    json!({"parents": foreign.chain(&own).collect::<Vec<_>>()})
}

/// The number of routes that are attached to a listener, and their rules.
pub(crate) fn of_listener(cluster: &Cluster, listener: Listener<'_>) -> (usize, Vec<Rule>) {
    let routes = ROUTES.into_iter().flat_map(|kind| {
        all(cluster, kind).map(move |object| Route {
            cluster,
            kind,
            object,
        })
    });
    let mut routes: Vec<Route<'_>> = routes
        .filter(|route| route.is_attached_to(listener))
        .collect();
    routes.sort_by_cached_key(|route| (route.object.created_at(), route.object.key()));

    let mut count = 0;
    let mut rules = Vec::new();
    for route in routes {
        let Ok(of_route) = route.rules() else {
            continue;
        };
        count += 1;
        for hostname in route.hostnames(listener) {
            rules.extend(of_route.iter().map(|rule| Rule {
                hostname: hostname.to_owned(),
                ..rule.clone()
            }));
        }
    }

    // Stable, so the older route wins a tie, and then the earlier rule.
    rules.sort_by_key(|Rule { hostname, when, .. }| {
        let path = match &when.path {
            PathMatch::Exact(path) => (true, path.len()),
            PathMatch::PathPrefix(path) => (false, path.len()),
        };
        Reverse((
            specificity(hostname),
            path,
            when.method.is_some(),
            when.headers.len(),
            when.query_params.len(),
        ))
    });
    (count, rules)
}

pub(crate) fn specificity(hostname: &str) -> (bool, usize) {
    (
        !hostname.is_empty() && !hostname.starts_with('*'),
        hostname.len(),
    )
}

fn selects(parent: &Value, listener: Listener<'_>) -> bool {
    let fields = [("sectionName", "name"), ("port", "port")];
    fields
        .into_iter()
        .all(|(wanted, has)| parent[wanted].is_null() || parent[wanted] == listener.spec[has])
}

impl<'a> Route<'a> {
    /// The Gateway that a parent reference names, if it is ours.
    fn gateway(self, parent: &Value) -> Option<&'a Custom> {
        let gateway = get(self.cluster, GATEWAY, &referent(self.object, parent))?;
        (parent["group"] == GROUP && parent["kind"] == GATEWAY && is_ours(self.cluster, gateway))
            .then_some(gateway)
    }

    fn is_attached_to(self, listener: Listener<'a>) -> bool {
        let mut parents = items(&self.object.spec, "/parentRefs")
            .iter()
            .filter(|parent| selects(parent, listener));
        parents.any(|parent| {
            self.gateway(parent)
                .is_some_and(|gateway| gateway.uid() == listener.gateway.uid())
        }) && listener.admits(self.cluster, self.kind, self.object)
            && !self.hostnames(listener).is_empty()
    }

    fn attachment(self, parent: &Value, gateway: &'a Custom) -> Verdict {
        let selected = || listeners(gateway).filter(|listener| selects(parent, *listener));
        let admitting =
            || selected().filter(|listener| listener.admits(self.cluster, self.kind, self.object));

        let (reason, message) = if selected().next().is_none() {
            (
                "NoMatchingParent",
                "no listener has this sectionName and port",
            )
        } else if admitting().next().is_none() {
            (
                "NotAllowedByListeners",
                "allowedRoutes excludes this namespace or kind",
            )
        } else if admitting().all(|listener| self.hostnames(listener).is_empty()) {
            (
                "NoMatchingListenerHostname",
                "no listener has one of the hostnames",
            )
        } else {
            return Ok(());
        };
        Err((reason, message.to_owned()))
    }

    /// The hostnames that both the route and the listener have.
    fn hostnames(self, listener: Listener<'a>) -> Vec<&'a str> {
        let other = listener.hostname();
        let narrower = |own| {
            covers(other, own)
                .then_some(own)
                .or(covers(own, other).then_some(other))
        };
        match items(&self.object.spec, "/hostnames") {
            [] => vec![other],
            own => own
                .iter()
                .filter_map(Value::as_str)
                .filter_map(narrower)
                .collect(),
        }
    }

    /// One rule for each match, without a hostname. One unsupported rule rejects the route, because
    /// its requests would otherwise fall through to another rule.
    fn rules(self) -> Result<Vec<Rule>, Problem> {
        let size = expanded_size(&self.object.spec);
        if size > ROUTE_SIZE_MAX {
            let why = format!(
                "rules times matches times hostnames take {size} bytes, and the limit is {ROUTE_SIZE_MAX}"
            );
            return Err(("UnsupportedValue", why));
        }

        let mut rules = Vec::new();
        for (index, rule) in items(&self.object.spec, "/rules").iter().enumerate() {
            rules.extend(
                self.rule(rule)
                    .map_err(|invalid| invalid.within_item("spec.rules", index))
                    .map_err(|invalid| ("UnsupportedValue", invalid.to_string()))?,
            );
        }
        Ok(rules)
    }

    fn rule(self, rule: &Value) -> Result<Vec<Rule>, Invalid> {
        if let Some((field, _)) = rule
            .as_object()
            .into_iter()
            .flatten()
            .find(|(field, _)| !RULE_FIELDS.contains(&field.as_str()))
        {
            return Err(Invalid::new(format!("{field} is not supported")));
        }

        let backend = |reference: &Value| {
            let weight = reference["weight"].as_u64().unwrap_or(1);
            Ok(Backend {
                // An invalid backend keeps its weight: the Gateway API wants its share of requests
                // to fail.
                service: self.service(reference).ok(),
                weight,
                filters: filters(reference)?,
            })
        };

        // There are no retries, so both timeouts mean the same.
        let timeouts = ["request", "backendRequest"]
            .into_iter()
            .filter_map(|field| rule["timeouts"][field].as_str());
        let timeouts: Result<Vec<_>, _> = timeouts.map(duration::parse).collect();
        let timeouts = timeouts
            .map_err(|error| Invalid::new(format!("timeouts: {error}")))?
            .into_iter();

        let any = Rule {
            hostname: String::new(),
            when: Match::default(),
            filters: filters(rule)?,
            backends: items(rule, "/backendRefs")
                .iter()
                .map(backend)
                .collect::<Result<_, Invalid>>()?,
            is_grpc: self.kind == GRPC_ROUTE,
            // In the Gateway API, a timeout of zero means none.
            timeout_ms: timeouts
                .filter_map(|timeout| timeout.as_millis().try_into().ok())
                .filter(|ms| *ms > 0)
                .min(),
        };

        let read = if any.is_grpc { grpc_match } else { parse };
        match items(rule, "/matches") {
            [] => Ok(vec![any]),
            matches => matches
                .iter()
                .map(|when| {
                    Ok(Rule {
                        when: read(when)?,
                        ..any.clone()
                    })
                })
                .collect(),
        }
    }

    fn service(self, reference: &Value) -> Result<(String, String, u16), Problem> {
        if reference["kind"] != "Service" || !text(reference, "/group").is_empty() {
            return Err((
                "InvalidKind",
                "only Services are supported as backends".to_owned(),
            ));
        }
        let name = referent(self.object, reference);
        permit(self.cluster, (self.kind, self.object), ("Service", &name))?;

        let spec = self
            .cluster
            .services
            .get(&name)
            .and_then(|service| service.spec.as_ref());
        let port = spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten())
            .find(|port| reference["port"] == port.port);
        match port.and_then(|port| u16::try_from(port.port).ok()) {
            Some(port) => Ok((name.namespace, name.name, port)),
            None => Err((
                "BackendNotFound",
                format!(
                    "there is no Service {name} with the port {}",
                    reference["port"]
                ),
            )),
        }
    }
}

/// About how large a route becomes when its filters and backends are copied for each match, and all
/// that for each hostname.
fn expanded_size(spec: &Value) -> usize {
    let of_rule = |rule: &Value| {
        let [filters, backends, matches] =
            ["filters", "backendRefs", "matches"].map(|part| rule[part].to_string().len());
        (filters + backends) * items(rule, "/matches").len().max(1) + matches
    };
    items(spec, "/rules").iter().map(of_rule).sum::<usize>()
        * items(spec, "/hostnames").len().max(1)
}

/// gRPC calls have the path `/SERVICE/METHOD`.
fn grpc_match(when: &Value) -> Result<Match, Invalid> {
    let path = match (
        text(when, "/method/type"),
        text(when, "/method/service"),
        text(when, "/method/method"),
    ) {
        ("" | "Exact", service, "") => PathMatch::PathPrefix(format!("/{service}")),
        ("" | "Exact", service, method) if !service.is_empty() => {
            PathMatch::Exact(format!("/{service}/{method}"))
        }
        _ => return Err(Invalid::new("method needs the type Exact and a service")),
    };
    Ok(Match {
        path,
        headers: items(when, "/headers")
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()?,
        ..Match::default()
    })
}

fn filters(of: &Value) -> Result<Vec<Filter>, Invalid> {
    items(of, "/filters").iter().map(parse).collect()
}

fn parse<T: for<'de> Deserialize<'de>>(value: &Value) -> Result<T, Invalid> {
    T::deserialize(value).map_err(|error| Invalid::new(format!("not supported: {error}")))
}
