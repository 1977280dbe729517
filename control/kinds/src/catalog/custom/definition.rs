//! One definition and its kinds.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use super::conditions::is_true;
use super::{CLEANUP, ConversionWebhook, CustomResource};
use crate::catalog::json_fields::{flag, items, text};
use crate::catalog::{Kind, Strategy, Subresource};

#[derive(Debug)]
pub(super) struct Definition {
    pub(super) revision: i64,
    /// Without the versions, which may have megabytes.
    pub(super) head: Value,
    /// The served kinds; none before the names are accepted.
    pub(super) kinds: Vec<Arc<Kind>>,
    pub(super) stored: Option<Arc<Kind>>,
}

const VERBS: [&str; 8] = [
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "create",
    "update",
    "watch",
];
/// While the definition is being deleted.
const FINAL_VERBS: [&str; 5] = ["delete", "deletecollection", "get", "list", "watch"];

impl Definition {
    /// `before` is the previous state. What has not changed since is reused.
    pub(super) fn new(revision: i64, json: &Bytes, before: Option<&Self>) -> Self {
        let mut head: Value = serde_json::from_slice(json).expect("definitions are served as JSON");
        let versions = head["spec"]
            .as_object_mut()
            .and_then(|spec| spec.shift_remove("versions"))
            .unwrap_or_default();

        let mut definition = Self {
            revision,
            head,
            kinds: Vec::new(),
            stored: None,
        };
        if !is_true(&definition.head, "Established") {
            return definition;
        }

        let before = before.filter(|before| before.identity() == definition.identity());
        let versions = versions.as_array().map_or(&[][..], Vec::as_slice);
        let Some(storage) = versions.iter().find(|version| flag(version, "/storage")) else {
            return definition;
        };

        for version in versions {
            let name = text(version, "/name");
            let known = before.and_then(|before| before.kind(name));
            let kind = definition.make_kind(version, text(storage, "/name"), json, known);
            let kind = match known {
                Some(known) if is_same(known, &kind) => known.clone(),
                _ => Arc::new(kind),
            };
            if flag(version, "/storage") {
                definition.stored = Some(kind.clone());
            }
            if flag(version, "/served") {
                definition.kinds.push(kind);
            }
        }
        definition
    }

    pub(super) fn group(&self) -> &str {
        text(&self.head, "/spec/group")
    }

    pub(super) fn needs_cleanup(&self) -> bool {
        let finalizers = items(&self.head, "/metadata/finalizers");
        self.head["metadata"].get("deletionTimestamp").is_some()
            && finalizers.iter().any(|name| name == CLEANUP)
    }

    /// Changes with the spec.
    fn identity(&self) -> (&Value, &Value) {
        (
            &self.head["metadata"]["uid"],
            &self.head["metadata"]["generation"],
        )
    }

    fn kind(&self, version: &str) -> Option<&Arc<Kind>> {
        self.kinds
            .iter()
            .chain(&self.stored)
            .find(|kind| kind.version == version)
    }

    fn make_kind(
        &self,
        version: &Value,
        storage: &str,
        json: &Bytes,
        known: Option<&Arc<Kind>>,
    ) -> Kind {
        let names = &self.head["status"]["acceptedNames"];
        let group = self.group();
        let name = text(version, "/name");
        let kind = text(names, "/kind");
        let resource = text(names, "/plural");
        let list = |pointer| {
            items(names, pointer)
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect()
        };
        let verbs = if is_true(&self.head, "Terminating") {
            &FINAL_VERBS[..]
        } else {
            &VERBS[..]
        };

        let strategy: Arc<dyn Strategy> = match known {
            Some(known) => known.strategy.clone(),
            None => {
                let (uid, generation) = self.identity();
                let identity = format!("{uid} {generation}");
                let webhook = ConversionWebhook::of(&self.head);
                Arc::new(CustomResource::new(
                    group,
                    name,
                    storage,
                    text(&self.head, "/spec/names/listKind"),
                    identity,
                    webhook,
                    json.clone(),
                ))
            }
        };

        let subresource = |name: &str, group: &str, version: &str, kind: &str| Subresource {
            name: name.to_owned(),
            kind: kind.to_owned(),
            group: group.to_owned(),
            version: version.to_owned(),
            verbs: ["get", "patch", "update"].map(str::to_owned).into(),
        };
        let mut subresources = Vec::new();
        if version["subresources"]["status"].is_object() {
            subresources.push(subresource("status", group, name, kind));
        }
        if version["subresources"]["scale"].is_object() {
            subresources.push(subresource("scale", "autoscaling", "v1", "Scale"));
        }

        Kind {
            group: group.to_owned(),
            version: name.to_owned(),
            kind: kind.to_owned(),
            resource: resource.to_owned(),
            singular: text(names, "/singular").to_owned(),
            short_names: list("/shortNames"),
            categories: list("/categories"),
            namespaced: self.head["spec"]["scope"] == json!("Namespaced"),
            verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
            returns_deleted: false,
            storage_prefix: format!("{group}/{}", text(&self.head, "/spec/names/plural")),
            subresources,
            strategy,
        }
    }
}

/// Whether two states of the same spec describe the same kind. Only names and verbs can differ.
fn is_same(a: &Kind, b: &Kind) -> bool {
    a.kind == b.kind
        && a.resource == b.resource
        && a.singular == b.singular
        && a.short_names == b.short_names
        && a.categories == b.categories
        && a.verbs == b.verbs
}
