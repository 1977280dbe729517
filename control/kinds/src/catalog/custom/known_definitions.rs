//! All definitions of the cluster, reduced to what registration needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::definition::Definition;
use super::names::{self, UsedNames};
use super::version;
use crate::catalog::Kind;

/// Follows the definitions. Kinds keep their identity while nothing changes them.
#[derive(Debug, Default)]
pub struct KnownDefinitions {
    definitions: BTreeMap<String, Definition>,
}

impl KnownDefinitions {
    /// The revision at which a definition was last seen.
    pub fn revision(&self, name: &str) -> Option<i64> {
        self.definitions
            .get(name)
            .map(|definition| definition.revision)
    }

    /// Takes in the state of a definition. `json` is the object as it is served. Returns whether
    /// the served kinds have changed.
    pub fn insert(&mut self, name: &str, revision: i64, json: &Bytes) -> bool {
        let before = self.definitions.remove(name);
        let new = Definition::new(revision, json, before.as_ref());
        let is_same = |old: &Definition| {
            old.kinds.len() == new.kinds.len()
                && old
                    .kinds
                    .iter()
                    .zip(&new.kinds)
                    .all(|(a, b)| Arc::ptr_eq(a, b))
        };

        let has_changed = !before.as_ref().map_or(new.kinds.is_empty(), is_same);
        self.definitions.insert(name.to_owned(), new);
        has_changed
    }

    /// Forgets all definitions except these. Returns whether the served kinds have changed.
    pub fn retain(&mut self, mut exists: impl FnMut(&str) -> bool) -> bool {
        let mut has_changed = false;
        self.definitions.retain(|name, definition| {
            let exists = exists(name);
            has_changed |= !exists && !definition.kinds.is_empty();
            exists
        });
        has_changed
    }

    /// The served kinds, in discovery order: the preferred version of a group first.
    pub fn kinds(&self) -> Vec<Arc<Kind>> {
        let mut kinds: Vec<Arc<Kind>> = self
            .definitions
            .values()
            .flat_map(|d| d.kinds.iter().cloned())
            .collect();
        kinds.sort_by(|a, b| {
            let by_version = || version::by_preference(&a.version, &b.version);
            a.group
                .cmp(&b.group)
                .then_with(by_version)
                .then_with(|| a.resource.cmp(&b.resource))
        });
        kinds
    }

    /// The definitions whose names or conditions have to be updated.
    pub fn unsettled(&self) -> Vec<String> {
        let mut used: BTreeMap<&str, UsedNames> = BTreeMap::new();
        let mut unsettled = Vec::new();
        for (name, definition) in self
            .definitions
            .iter()
            .filter(|(_, definition)| !names::is_settled(&definition.head))
        {
            let used = used
                .entry(definition.group())
                .or_insert_with(|| self.used_names(definition.group()));
            let mut head = definition.head.clone();
            names::accept(&mut head, used, "");
            if head != definition.head {
                unsettled.push(name.clone());
            }
        }
        unsettled
    }

    /// The names that the definitions of a group have.
    pub fn used_names(&self, group: &str) -> UsedNames {
        let in_group = self
            .definitions
            .values()
            .filter(|definition| definition.group() == group);
        UsedNames::of(
            in_group.map(|definition| definition.typed().status().accepted_names().json()),
        )
    }

    /// The definitions that are being deleted and still have to be cleaned up.
    pub fn deleted(&self) -> Vec<String> {
        self.definitions
            .iter()
            .filter(|(_, d)| d.needs_cleanup())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// The kind in which the objects of a definition are stored, even if it is not served.
    pub fn stored_kind(&self, name: &str) -> Option<Arc<Kind>> {
        self.definitions.get(name)?.stored.clone()
    }

    /// Parts of a definition: `metadata`, `spec` without versions, and `status`.
    pub fn head(&self, name: &str) -> Option<&Value> {
        self.definitions
            .get(name)
            .map(|definition| &definition.head)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(plural: &str, kind: &str) -> Value {
        let mut definition = json!({
            "metadata": {"name": format!("{plural}.test.io"), "uid": plural, "generation": 1},
            "spec": {
                "group": "test.io", "scope": "Namespaced",
                "names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List")},
                "versions": [
                    {"name": "v1beta1", "served": true, "storage": false, "schema": {"openAPIV3Schema": {"type": "object"}}},
                    {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}},
                ],
            },
        });
        definition["status"] =
            json!({"acceptedNames": {"plural": "", "kind": ""}, "conditions": null});
        definition
    }

    fn insert(known: &mut KnownDefinitions, revision: i64, definition: &Value) -> bool {
        let name = definition["metadata"]["name"].as_str().unwrap();
        known.insert(name, revision, &definition.to_string().into())
    }

    fn accepted(known: &KnownDefinitions, mut definition: Value) -> Value {
        names::accept(
            &mut definition,
            &known.used_names("test.io"),
            "2026-01-01T00:00:00Z",
        );
        definition
    }

    #[test]
    fn a_definition_is_served_once_its_names_are_accepted() {
        let mut known = KnownDefinitions::default();
        let fresh = definition("widgets", "Widget");
        assert!(!insert(&mut known, 1, &fresh));
        assert_eq!(known.unsettled(), ["widgets.test.io"]);

        let mut established = accepted(&known, fresh);
        assert!(insert(&mut known, 2, &established));
        assert!(known.unsettled().is_empty());

        let kinds = known.kinds();
        assert_eq!(
            kinds
                .iter()
                .map(|kind| kind.version.as_str())
                .collect::<Vec<_>>(),
            ["v1", "v1beta1"]
        );

        // A change of the status alone must not end watches.
        established["status"]["storedVersions"] = json!(["v1"]);
        assert!(!insert(&mut known, 3, &established));
        assert!(Arc::ptr_eq(&kinds[0], &known.kinds()[0]));
        assert!(known.retain(|_| false));
        assert!(known.kinds().is_empty());
    }

    #[test]
    fn the_second_definition_of_a_kind_is_refused_until_the_first_is_gone() {
        let mut known = KnownDefinitions::default();
        let first = accepted(&known, definition("widgets", "Widget"));
        insert(&mut known, 1, &first);
        let second = definition("gadgets", "Widget");
        insert(&mut known, 2, &second);
        let refused = accepted(&known, second);
        assert_eq!(
            refused["status"]["conditions"][0]["message"],
            "\"WidgetList\" is already in use"
        );
        assert_eq!(refused["status"]["conditions"][1]["reason"], "NotAccepted");

        insert(&mut known, 3, &refused);
        assert!(known.unsettled().is_empty());
        known.retain(|name| name != "widgets.test.io");
        assert_eq!(known.unsettled(), ["gadgets.test.io"]);
    }
}
