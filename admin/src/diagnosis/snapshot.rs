//! The objects from which a diagnosis is made, and the questions that several causes ask of them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::jiff::Timestamp;
use kontiki_control::history::Change;
use kontiki_rules::keywords;
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use super::Name;
use super::kind::Kind;

/// Objects by namespace and name. Each has its `kind`.
type Objects = BTreeMap<(String, String), Value>;

keywords! {
    /// The reasons of the warnings that explain a trouble.
    pub(super) enum Warning {
        FailedCreate,
        FailedCreatePodSandBox,
        FailedMount,
        Unhealthy,
    }
}

#[derive(Default)]
pub(super) struct Snapshot {
    pub now: Timestamp,
    /// The namespaces that were read. An empty one stands for all.
    pub scope: BTreeSet<String>,
    /// The objects of each kind. A kind that could not be listed is absent, so nothing is concluded
    /// from it.
    objects: BTreeMap<Kind, Objects>,
    /// The warnings about each uid.
    warnings: HashMap<String, Vec<Value>>,
    /// The changes that users have made, the oldest first.
    pub changes: Vec<Change>,
    /// Objects of other kinds that are being deleted, each with its collection.
    pub deleting: Vec<(String, Value)>,
    pub unread: Vec<&'static str>,
}

impl Snapshot {
    pub(super) fn add(&mut self, kind: Kind, objects: Vec<Value>) {
        let known = self.objects.entry(kind).or_default();
        for mut object in objects {
            object["kind"] = kind.name().into();
            if kind == Kind::Event {
                let uid = core_v1::Event::of(&object)
                    .involved_object()
                    .uid()
                    .to_owned();
                self.warnings.entry(uid).or_default().push(object);
            } else {
                let Name {
                    namespace, name, ..
                } = name_of(&object);
                known.insert((namespace, name), object);
            }
        }
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> + use<'_> {
        self.objects
            .get(&kind)
            .into_iter()
            .flat_map(Objects::values)
    }

    pub(super) fn everything(&self) -> impl Iterator<Item = &Value> {
        self.objects.values().flat_map(Objects::values)
    }

    pub(super) fn within<'a>(
        &'a self,
        kind: Kind,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Value> + use<'a> {
        let from = self
            .objects
            .get(&kind)
            .map(|objects| objects.range((namespace.to_owned(), String::new())..));
        from.into_iter()
            .flatten()
            .take_while(move |((own, _), _)| own == namespace)
            .map(|(_, object)| object)
    }

    pub(super) fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Value> {
        self.objects
            .get(&kind)?
            .get(&(namespace.to_owned(), name.to_owned()))
    }

    pub(super) fn covers(&self, namespace: &str) -> bool {
        self.scope.contains("") || self.scope.contains(namespace)
    }

    pub(super) fn has_read(&self, kind: Kind) -> bool {
        self.objects.contains_key(&kind)
    }

    /// Whether the object is known not to exist.
    pub(super) fn lacks(&self, kind: Kind, namespace: &str, name: &str) -> bool {
        self.has_read(kind) && self.get(kind, namespace, name).is_none()
    }

    /// The message of the latest such warning about an object.
    pub(super) fn warning(
        &self,
        object: &Value,
        is_wanted: impl Fn(core_v1::Event<'_>) -> bool,
    ) -> Option<&str> {
        let events = self
            .warnings
            .get(typed::metadata(object).uid())?
            .iter()
            .map(core_v1::Event::of);
        Some(
            events
                .filter(|event| is_wanted(*event))
                .max_by_key(|event| last_seen(*event))?
                .message(),
        )
    }

    /// Seconds since a time of an object; 0 without one.
    pub(super) fn seconds_since(&self, text: Option<&str>) -> i64 {
        time(text).map_or(0, |then| self.now.as_second() - then.as_second())
    }

    /// The object, and the controllers above it as far as they are known.
    pub(super) fn lineage<'a>(&'a self, object: &'a Value) -> Vec<&'a Value> {
        let above = |below: &&'a Value| {
            let metadata = typed::metadata(below);
            let owner = metadata
                .owner_references()
                .iter()
                .find(|owner| owner.controller() == Some(true))?;
            self.get(
                Kind::named(owner.kind())?,
                metadata.namespace(),
                owner.name(),
            )
        };
        // A pod, its Job and their CronJob. References can form a cycle.
        std::iter::successors(Some(object), above).take(3).collect()
    }
}

pub(super) fn name_of(object: &Value) -> Name {
    let metadata = typed::metadata(object);
    Name::new(
        object["kind"].as_str().unwrap_or_default(),
        metadata.namespace(),
        metadata.name(),
    )
}

pub(super) fn last_seen(event: core_v1::Event<'_>) -> Option<Timestamp> {
    let last = event.series().last_observed_time();
    time(last.or(event.last_timestamp()).or(event.event_time()))
}

pub(super) fn time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse().ok()
}

/// Finds a condition of an object of any kind. All conditions have these fields in common with a
/// pod's.
pub(super) fn condition<'a>(
    object: &'a Value,
    name: &str,
    status: &str,
) -> Option<core_v1::PodCondition<'a>> {
    let mut conditions = core_v1::Pod::of(object).status().conditions().iter();
    conditions.find(|condition| condition.type_() == name && condition.status() == status)
}

pub(super) fn is_deleted(object: &Value) -> bool {
    typed::metadata(object).deletion_timestamp().is_some()
}

/// The quoted text after `lead`, as in `secret "db"`.
pub(super) fn quoted_after<'a>(message: &'a str, lead: &str) -> Option<&'a str> {
    let (_, rest) = message.split_once(&format!("{lead} \""))?;
    Some(rest.split_once('"')?.0)
}
