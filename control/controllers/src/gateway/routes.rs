//! HTTPRoutes and GRPCRoutes: which listeners they attach to, and their rules in the order of
//! precedence.

use std::cmp::Reverse;

use kontiki_encodings::duration;
use kontiki_encodings::invalid::Invalid;
use kontiki_informers::object::{Custom, Object};
use kontiki_rules::gateway::{Backend, Match, PathMatch, Rule, covers};
use kontiki_schema::typed::Items;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{BackendRef, GrpcMatch, Reference, RouteRule, RouteSpec, StoredStatus};
use super::listeners::{Listener, listeners};
use super::status::{ConditionType, ParentStatus, Problem, Reason, Report, Verdict};
use super::{CONTROLLER, all, get, is_ours, permitted, referent};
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
pub(super) fn status(cluster: &Cluster, kind: &str, object: &Custom, report: Report) -> Value {
    let route = Route {
        cluster,
        kind,
        object,
    };
    let parents = route.spec().parent_refs().iter();
    let own: Vec<Value> = parents
        .filter_map(|parent| route.parent_status(parent, report))
        .map(|status| json!(status))
        .collect();

    // Two controllers that each moved their entries to the end would never stop.
    let old = StoredStatus(&object.status).parents();
    if old.iter().filter(is_own).map(|entry| entry.0).eq(&own) {
        return json!({"parents": old.as_slice()});
    }
    let foreign = old
        .iter()
        .filter(|entry| !is_own(entry))
        .map(|entry| entry.0);
    json!({"parents": foreign.chain(&own).collect::<Vec<_>>()})
}

fn is_own(entry: &StoredStatus<'_>) -> bool {
    entry.controller_name() == CONTROLLER
}

/// The number of routes that are attached to a listener, and their rules.
pub(super) fn of_listener(cluster: &Cluster, listener: Listener<'_>) -> (usize, Vec<Rule>) {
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

pub(super) fn specificity(hostname: &str) -> (bool, usize) {
    (
        !hostname.is_empty() && !hostname.starts_with('*'),
        hostname.len(),
    )
}

fn selects(parent: Reference<'_>, listener: Listener<'_>) -> bool {
    let port = parent.port();
    parent
        .section_name()
        .is_none_or(|name| Some(name) == listener.spec.name())
        && (port.is_null() || listener.spec.port().is_some_and(|own| *port == own))
}

impl<'a> Route<'a> {
    fn spec(self) -> RouteSpec<'a> {
        RouteSpec(&self.object.spec)
    }

    /// Returns `None` unless the parent is a Gateway of ours.
    fn parent_status(self, parent: Reference<'a>, report: Report) -> Option<ParentStatus<'a>> {
        let attached = self.attachment(parent, self.gateway(parent)?);
        let accepted = attached.and_then(|()| self.rules().map(drop));
        let mut backends = self.spec().rules().iter().flat_map(RouteRule::backend_refs);
        let resolved = backends.try_for_each(|backend| self.service(backend.reference()).map(drop));

        let mut stored = StoredStatus(&self.object.status).parents().iter();
        let old = stored.find(|old| is_own(old) && old.parent_ref() == parent.0);
        Some(ParentStatus {
            parent_ref: parent.0,
            controller_name: CONTROLLER,
            conditions: [
                report.condition(old, ConditionType::Accepted, accepted),
                report.condition(old, ConditionType::ResolvedRefs, resolved),
            ],
        })
    }

    /// The Gateway that a parent reference names, if it is ours.
    fn gateway(self, parent: Reference<'_>) -> Option<&'a Custom> {
        let gateway = get(self.cluster, GATEWAY, &referent(self.object, parent))?;
        (parent.group() == Some(GROUP)
            && parent.kind() == GATEWAY
            && is_ours(self.cluster, gateway))
        .then_some(gateway)
    }

    fn is_attached_to(self, listener: Listener<'a>) -> bool {
        let parents = self.spec().parent_refs().iter();
        let mut gateways = parents
            .filter(|parent| selects(*parent, listener))
            .filter_map(|parent| self.gateway(parent));
        gateways.any(|gateway| gateway.uid() == listener.gateway.uid())
            && listener.admits(self.cluster, self.kind, self.object)
            && !self.hostnames(listener).is_empty()
    }

    fn attachment(self, parent: Reference<'_>, gateway: &'a Custom) -> Verdict {
        let selected = || listeners(gateway).filter(|listener| selects(parent, *listener));
        let admitting =
            || selected().filter(|listener| listener.admits(self.cluster, self.kind, self.object));

        if selected().next().is_none() {
            Err(Reason::NoMatchingParent.because("no listener has this sectionName and port"))
        } else if admitting().next().is_none() {
            let message = "allowedRoutes excludes this namespace or kind";
            Err(Reason::NotAllowedByListeners.because(message))
        } else if admitting().all(|listener| self.hostnames(listener).is_empty()) {
            Err(Reason::NoMatchingListenerHostname.because("no listener has one of the hostnames"))
        } else {
            Ok(())
        }
    }

    /// The hostnames that both the route and the listener have.
    fn hostnames(self, listener: Listener<'a>) -> Vec<&'a str> {
        let other = listener.spec.hostname();
        let narrower = |own| {
            covers(other, own)
                .then_some(own)
                .or(covers(own, other).then_some(other))
        };

        let own = self.spec().hostnames();
        if own.is_empty() {
            return vec![other];
        }
        own.iter().flatten().filter_map(narrower).collect()
    }

    /// One rule for each match, without a hostname. One unsupported rule rejects the route, because
    /// its requests would otherwise fall through to another rule.
    fn rules(self) -> Result<Vec<Rule>, Problem> {
        let size = expanded_size(self.spec());
        if size > ROUTE_SIZE_MAX {
            let why = format!(
                "rules times matches times hostnames take {size} bytes, and the limit is {ROUTE_SIZE_MAX}"
            );
            return Err(Reason::UnsupportedValue.because(why));
        }

        let mut rules = Vec::new();
        for (index, rule) in self.spec().rules().iter().enumerate() {
            rules.extend(
                self.rule(rule)
                    .map_err(|invalid| invalid.within_item("spec.rules", index))
                    .map_err(|invalid| Reason::UnsupportedValue.because(invalid.to_string()))?,
            );
        }
        Ok(rules)
    }

    fn rule(self, rule: RouteRule<'_>) -> Result<Vec<Rule>, Invalid> {
        if let Some((field, _)) = rule
            .0
            .as_object()
            .into_iter()
            .flatten()
            .find(|(field, _)| !RULE_FIELDS.contains(&field.as_str()))
        {
            return Err(Invalid::new(format!("{field} is not supported")));
        }

        // There are no retries, so both timeouts mean the same.
        let timeouts = rule
            .request_timeout()
            .into_iter()
            .chain(rule.backend_timeout());
        let timeouts: Result<Vec<_>, _> = timeouts.map(duration::parse).collect();
        let timeouts = timeouts
            .map_err(|error| Invalid::new(format!("timeouts: {error}")))?
            .into_iter();

        let any = Rule {
            hostname: String::new(),
            when: Match::default(),
            filters: parse_all(rule.filters())?,
            backends: rule
                .backend_refs()
                .iter()
                .map(|backend| self.backend(backend))
                .collect::<Result<_, Invalid>>()?,
            is_grpc: self.kind == GRPC_ROUTE,
            // In the Gateway API, a timeout of zero means none.
            timeout_ms: timeouts
                .filter_map(|timeout| timeout.as_millis().try_into().ok())
                .filter(|ms| *ms > 0)
                .min(),
        };

        let read = if any.is_grpc { grpc_match } else { parse };
        match rule.matches().as_slice() {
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

    fn backend(self, backend: BackendRef<'_>) -> Result<Backend, Invalid> {
        let weight = backend.weight().and_then(|weight| weight.try_into().ok());
        Ok(Backend {
            // An invalid backend keeps its weight: the Gateway API wants its share of requests to
            // fail.
            service: self.service(backend.reference()).ok(),
            weight: weight.unwrap_or(1),
            filters: parse_all(backend.filters())?,
        })
    }

    fn service(self, reference: Reference<'_>) -> Result<(String, String, u16), Problem> {
        if !reference.is_core("Service") {
            return Err(Reason::InvalidKind.because("only Services are supported as backends"));
        }
        let name = permitted(self.cluster, self.kind, self.object, reference)?;
        let wanted = reference.port();

        let spec = self
            .cluster
            .services
            .get(&name)
            .and_then(|service| service.spec.as_ref());
        let port = spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten())
            .find(|port| *wanted == port.port);
        match port.and_then(|port| u16::try_from(port.port).ok()) {
            Some(port) => Ok((name.namespace, name.name, port)),
            None => {
                let message = format!("there is no Service {name} with the port {wanted}");
                Err(Reason::BackendNotFound.because(message))
            }
        }
    }
}

/// About how large a route becomes when its filters and backends are copied for each match, and all
/// that for each hostname.
fn expanded_size(spec: RouteSpec<'_>) -> usize {
    let size = |part: &Value| part.to_string().len();
    let of_rule = |rule: RouteRule<'_>| {
        let copied = size(rule.filters().json()) + size(rule.backend_refs().json());
        copied * rule.matches().len().max(1) + size(rule.matches().json())
    };
    spec.rules().iter().map(of_rule).sum::<usize>() * spec.hostnames().len().max(1)
}

/// gRPC calls have the path `/SERVICE/METHOD`.
fn grpc_match(when: &Value) -> Result<Match, Invalid> {
    let when = GrpcMatch(when);
    let path = match (when.type_(), when.service(), when.method()) {
        ("" | "Exact", service, "") => PathMatch::PathPrefix(format!("/{service}")),
        ("" | "Exact", service, method) if !service.is_empty() => {
            PathMatch::Exact(format!("/{service}/{method}"))
        }
        _ => return Err(Invalid::new("method needs the type Exact and a service")),
    };
    Ok(Match {
        path,
        headers: parse_all(when.headers())?,
        ..Match::default()
    })
}

fn parse_all<'a, T: for<'de> Deserialize<'de>>(
    values: Items<'a, &'a Value>,
) -> Result<Vec<T>, Invalid> {
    values.as_slice().iter().map(parse).collect()
}

fn parse<T: for<'de> Deserialize<'de>>(value: &Value) -> Result<T, Invalid> {
    T::deserialize(value).map_err(|error| Invalid::new(format!("not supported: {error}")))
}
