//! One definition and its kinds.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_rules::keywords::{Keyword, ResourceScope};
use kontiki_schema::typed::{Items, apiextensions_v1 as v1};
use serde_json::Value;

use super::conditions::is_true;
use super::schemas::Schemas;
use super::{CLEANUP, ConversionWebhook, CustomResource};
use crate::catalog::{Kind, Strategy, Subresource, group_version};

#[derive(Debug)]
pub(super) struct Definition {
    pub(super) revision: i64,
    /// The definition without the versions, which may have megabytes.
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
        let versions = v1::CustomResourceDefinition::edit(&mut head)
            .spec()
            .versions()
            .take();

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
        let versions = Items::<v1::CustomResourceDefinitionVersion<'_>>::of(&versions);
        let Some(storage) = versions.iter().find(|version| version.storage()) else {
            return definition;
        };

        let api_versions = versions
            .iter()
            .map(|version| group_version(definition.group(), version.name()));
        let schemas = Arc::new(Schemas::new(json.clone(), api_versions));

        for version in versions {
            let name = version.name();
            let known = before.and_then(|before| before.kind(name));
            let kind = definition.make_kind(version, storage.name(), &schemas, known);
            let kind = match known {
                Some(known) if is_same(known, &kind) => known.clone(),
                _ => Arc::new(kind),
            };
            if version.storage() {
                definition.stored = Some(kind.clone());
            }
            if version.served() {
                definition.kinds.push(kind);
            }
        }
        definition
    }

    pub(super) fn typed(&self) -> v1::CustomResourceDefinition<'_> {
        v1::CustomResourceDefinition::of(&self.head)
    }

    pub(super) fn group(&self) -> &str {
        self.typed().spec().group()
    }

    pub(super) fn needs_cleanup(&self) -> bool {
        let metadata = self.typed().metadata();
        metadata.deletion_timestamp().is_some() && metadata.finalizers().contains(CLEANUP)
    }

    /// Changes with the spec.
    fn identity(&self) -> (&str, i64) {
        let metadata = v1::CustomResourceDefinition::of(&self.head).metadata();
        (metadata.uid(), metadata.generation())
    }

    fn kind(&self, version: &str) -> Option<&Arc<Kind>> {
        self.kinds
            .iter()
            .chain(&self.stored)
            .find(|kind| kind.version == version)
    }

    fn make_kind(
        &self,
        version: v1::CustomResourceDefinitionVersion<'_>,
        storage: &str,
        schemas: &Arc<Schemas>,
        known: Option<&Arc<Kind>>,
    ) -> Kind {
        let spec = self.typed().spec();
        let names = self.typed().status().accepted_names();
        let group = self.group();
        let name = version.name();
        let kind = names.kind();
        let resource = names.plural();
        // The condition ends with the last object, but other finalizers may hold the definition.
        let is_deleted = self.typed().metadata().deletion_timestamp().is_some();
        let verbs = if is_deleted || is_true(&self.head, "Terminating") {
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
                    spec.names().list_kind(),
                    identity,
                    webhook,
                    schemas.clone(),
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
        if version.subresources().status().is_present() {
            subresources.push(subresource("status", group, name, kind));
        }
        if version.subresources().scale().is_present() {
            subresources.push(subresource("scale", "autoscaling", "v1", "Scale"));
        }

        Kind {
            group: group.to_owned(),
            version: name.to_owned(),
            kind: kind.to_owned(),
            resource: resource.to_owned(),
            singular: names.singular().to_owned(),
            short_names: names.short_names().iter().map(str::to_owned).collect(),
            categories: names.categories().iter().map(str::to_owned).collect(),
            namespaced: ResourceScope::Namespaced.is(spec.scope()),
            verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
            returns_deleted: false,
            storage_prefix: format!("{group}/{}", spec.names().plural()),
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
