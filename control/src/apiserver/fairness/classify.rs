//! Compiles FlowSchemas and PriorityLevelConfigurations, and assigns requests to flows.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use kontiki_auth::authentication::user::{NODES, is_in};
use kontiki_auth::authorization::Attributes;
use kontiki_kinds::catalog::User;
use kontiki_schema::typed::{flowcontrol_v1, metadata};
use parking_lot::Mutex;
use serde_json::Value;

use super::defaults::{self, EXEMPT};
use super::metrics::Counts;
use super::rule::Rule;
use super::{Flow, FlowId, Level};

const SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// The schemas and levels that are in force.
pub(crate) struct Configuration {
    /// The schemas are in the order of matching, without the dangling ones.
    pub(super) schemas: Vec<Arc<Schema>>,
    /// All but the exempt one.
    pub(super) levels: BTreeMap<Arc<str>, Arc<Level>>,
}

/// A FlowSchema.
pub(crate) struct Schema {
    pub(super) name: Arc<str>,
    /// `None` if its requests never wait.
    level: Option<Arc<Level>>,
    precedence: i64,
    distinguisher: Option<Distinguisher>,
    rules: Vec<Rule>,
    /// The uids of the schema and of its level, once both are stored.
    uids: Option<(HeaderValue, HeaderValue)>,
    pub counts: Arc<Mutex<Counts>>,
}

#[derive(Clone, Copy)]
enum Distinguisher {
    User,
    Namespace,
}

impl Default for Configuration {
    fn default() -> Self {
        let empty = Self {
            schemas: Vec::new(),
            levels: BTreeMap::new(),
        };
        empty.successor(Vec::new(), Vec::new())
    }
}

impl Configuration {
    /// Compiles these stored objects and the defaults. Only the metrics carry over from `self`.
    pub(crate) fn successor(&self, schemas: Vec<Value>, levels: Vec<Value>) -> Self {
        let level_objects = defaults::in_force(levels, defaults::levels());
        let levels: BTreeMap<_, _> = level_objects
            .values()
            .filter_map(limited)
            .map(|level| (level.name.clone(), Arc::new(level)))
            .collect();
        let counts: BTreeMap<_, _> = self
            .schemas
            .iter()
            .map(|schema| ((&*schema.name, schema.level_name()), &schema.counts))
            .collect();

        let mut compiled = Vec::new();
        for (name, object) in defaults::in_force(schemas, defaults::schemas()) {
            let spec = flowcontrol_v1::FlowSchema::of(&object).spec();
            let level = spec.priority_level_configuration().name();
            let Some(level_object) = level_objects.get(level) else {
                continue;
            };

            compiled.push(Arc::new(Schema {
                name: name.as_str().into(),
                level: levels.get(level).cloned(),
                precedence: spec.matching_precedence(),
                distinguisher: match spec.distinguisher_method().type_() {
                    "ByUser" => Some(Distinguisher::User),
                    "ByNamespace" => Some(Distinguisher::Namespace),
                    _ => None,
                },
                rules: spec.rules().iter().map(Rule::new).collect(),
                uids: uid(&object).zip(uid(level_object)),
                counts: counts
                    .get(&(name.as_str(), level))
                    .copied()
                    .cloned()
                    .unwrap_or_default(),
            }));
        }

        // Administrators come first, whatever is stored. The sort is stable, so names break ties.
        compiled.sort_by_key(|schema| (&*schema.name != EXEMPT, schema.precedence));
        Self {
            schemas: compiled,
            levels,
        }
    }

    pub(crate) fn classify(&self, user: &User, request: &Attributes<'_>) -> &Arc<Schema> {
        self.schemas
            .iter()
            .find(|schema| schema.rules.iter().any(|rule| rule.matches(user, request)))
            .expect("catch-all is always in force, and matches every request")
    }
}

impl Schema {
    /// `None` for requests that never wait.
    pub(crate) fn flow(&self, user: &User, request: &Attributes<'_>) -> Option<Flow> {
        let level = self.level.clone()?;
        let distinguisher = self.distinguisher.map(|method| match (method, request) {
            (Distinguisher::User, _) => user.name.as_str(),
            (Distinguisher::Namespace, Attributes::Resource(request)) => request.namespace,
            (Distinguisher::Namespace, Attributes::Path { .. }) => "",
        });
        let namespace = distinguisher.map_or("", |_| written_namespace(user, request));

        Some(Flow {
            level,
            id: FlowId {
                distinguisher: distinguisher.map(Arc::from),
                schema: self.name.clone(),
            },
            namespace: namespace.to_owned(),
        })
    }

    /// Tells a client how its request was classified.
    pub(crate) fn announce(&self, headers: &mut HeaderMap) {
        if let Some((schema, level)) = &self.uids {
            headers.insert(SCHEMA_UID, schema.clone());
            headers.insert(LEVEL_UID, level.clone());
        }
    }

    pub(super) fn level_name(&self) -> &str {
        self.level.as_ref().map_or(EXEMPT, |level| &level.name)
    }
}

/// `None` for the exempt level.
fn limited(object: &Value) -> Option<Level> {
    let level = flowcontrol_v1::PriorityLevelConfiguration::of(object);
    let limited = level.spec().limited().present()?;
    let count = |number: i64| usize::try_from(number).unwrap_or(0);

    // A level that rejects has no `queuing`, so its numbers read as 0.
    let queuing = limited.limit_response().queuing();
    let length = count(queuing.queue_length_limit());
    Some(Level {
        name: level.metadata().name().into(),
        // A share is a seat, not a part of a total: a new level takes nothing from the heartbeats.
        seats: limited.nominal_concurrency_shares().map_or(0, count).max(1),
        queue_length_max: length,
        waiting_per_flow_max: length.saturating_mul(count(queuing.hand_size())),
        waiting_max: length.saturating_mul(count(queuing.queues())),
    })
}

fn uid(object: &Value) -> Option<HeaderValue> {
    HeaderValue::from_str(metadata(object).uid())
        .ok()
        .filter(|uid| !uid.is_empty())
}

fn written_namespace<'a>(user: &User, request: &Attributes<'a>) -> &'a str {
    match request {
        // All nodes renew their leases in one namespace.
        Attributes::Resource(request) if request.resource == "leases" && is_in(user, NODES) => "",
        Attributes::Resource(request) if !matches!(request.verb, "get" | "list" | "watch") => {
            request.namespace
        }
        _ => "",
    }
}
