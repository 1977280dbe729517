//! Runs plugins against a small cluster: objects as YAML in, the admitted object or the error out.

use std::sync::Arc;

use serde_json::Value;

use super::{Attributes, Operation, Plugin, View, Warnings, pod_security};
use crate::catalog::json_fields::text;
use crate::catalog::testing::{object, yaml};
use crate::catalog::{Kind, User, kinds};

/// Objects by resource, and the settings of PodSecurity.
#[derive(Debug, Default)]
pub(crate) struct Cluster(Vec<(&'static str, Value)>, Option<pod_security::Settings>);

impl Cluster {
    pub(crate) fn with(resource: &'static str, source: &str) -> Self {
        Self::default().and(resource, source)
    }

    pub(crate) fn and(mut self, resource: &'static str, source: &str) -> Self {
        self.0.push((resource, object(source)));
        self
    }

    pub(crate) fn securing(self, settings: pod_security::Settings) -> Self {
        Self(self.0, Some(settings))
    }
}

impl View for Cluster {
    fn pod_security(&self) -> Option<&pod_security::Settings> {
        self.1.as_ref()
    }

    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Value> {
        self.list(group, resource, namespace)
            .into_iter()
            .find(|object| text(object, "/metadata/name") == name)
    }

    fn list(&self, _group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let objects = self
            .0
            .iter()
            .filter(|(its, _)| *its == resource)
            .map(|(_, object)| object);
        let in_scope = |object: &&Value| {
            namespace.is_none_or(|namespace| text(object, "/metadata/namespace") == namespace)
        };
        objects.filter(in_scope).cloned().collect()
    }
}

/// The object after a create in the namespace `team`, as YAML, or `403 message`.
pub(crate) fn admitted(
    plugin: &dyn Plugin,
    cluster: &Cluster,
    resource: &str,
    new: &str,
) -> String {
    run(plugin, cluster, resource, None, new).0
}

/// Works like [`admitted`], for an update. Warnings precede the object.
pub(crate) fn updated(
    plugin: &dyn Plugin,
    cluster: &Cluster,
    resource: &str,
    old: &str,
    new: &str,
) -> String {
    let (result, warnings) = run(plugin, cluster, resource, Some(old), new);
    if warnings.is_empty() {
        result
    } else {
        format!("{warnings}\n{result}")
    }
}

/// The pod after a resize, as YAML, or `403 message`.
pub(crate) fn resized(plugin: &dyn Plugin, cluster: &Cluster, old: &str, new: &str) -> String {
    run_on(plugin, cluster, "pods", "resize", Some(old), new).0
}

/// The outcome of a write to a pod's `ephemeralcontainers`.
pub(crate) fn debugged(plugin: &dyn Plugin, cluster: &Cluster, old: &str, new: &str) -> String {
    run_on(
        plugin,
        cluster,
        "pods",
        "ephemeralcontainers",
        Some(old),
        new,
    )
    .0
}

/// The warnings of a create, one a line.
pub(crate) fn warnings(
    plugin: &dyn Plugin,
    cluster: &Cluster,
    resource: &str,
    new: &str,
) -> String {
    run(plugin, cluster, resource, None, new).1
}

fn run(
    plugin: &dyn Plugin,
    cluster: &Cluster,
    resource: &str,
    old: Option<&str>,
    new: &str,
) -> (String, String) {
    run_on(plugin, cluster, resource, "", old, new)
}

fn run_on(
    plugin: &dyn Plugin,
    cluster: &Cluster,
    resource: &str,
    subresource: &str,
    old: Option<&str>,
    new: &str,
) -> (String, String) {
    let kind: &Arc<Kind> = kinds()
        .iter()
        .find(|kind| kind.resource == resource)
        .expect("a built-in resource");
    let (old, mut new) = (old.map(object), object(new));
    let name = text(&new, "/metadata/name").to_owned();
    let (user, warnings) = (User::default(), Warnings::default());

    let write = Attributes {
        operation: if old.is_some() {
            Operation::Update
        } else {
            Operation::Create
        },
        kind,
        subresource,
        namespace: kind.namespaced.then_some("team"),
        name: &name,
        user: &user,
        old: old.as_ref(),
        dry_run: false,
        options: &Value::Null,
        warnings: &warnings,
        audit: &Default::default(),
    };

    let result = plugin
        .mutate(&write, &mut new, cluster)
        .and_then(|()| plugin.validate(&write, &new, cluster));
    let shown = result.map_or_else(
        |error| format!("{} {}", error.code, error.message),
        |()| yaml(&new),
    );
    (shown, warnings.take().join("\n"))
}
