//! Changes the owners of fields without changing the fields.

use serde_json::Value;

use super::last_applied::ANNOTATION;
use super::managed::{self, Entry, Operation};
use super::set::FieldSet;
use super::walk::compare;
use super::{managed_fields, set_managed_fields};
use crate::types::TypeRef;

/// Keeps kubectl's annotation alive once client-side apply no longer owns it.
const ANNOTATION_KEEPER: &str = "kubectl-last-applied";

/// The managers that own a field of the object itself, each with whether it applies on the server.
pub fn owners<'a>(object: &'a Value, path: &[&str]) -> Vec<(&'a str, bool)> {
    let field = FieldSet::of_paths(&[path]);
    let entries = managed::decode(managed_fields(object)).unwrap_or_default();
    let owning = entries.iter().filter(|entry| {
        entry.subresource.is_empty() && !entry.fields.intersection(&field).is_empty()
    });
    owning
        .map(|entry| (entry.manager, entry.operation == Operation::Apply))
        .collect()
}

/// What `kubectl apply --server-side` does after its first request: `manager` takes over all fields
/// of client-side apply. `None` if there are none, and kubectl sends no second request.
pub fn taken_over(object: &Value, manager: &str) -> Option<Value> {
    let path = ["metadata", "annotations", ANNOTATION];
    let holders = owners(object, &path);
    let (former, mut entries): (Vec<Entry<'_>>, Vec<Entry<'_>>) =
        managed::decode(managed_fields(object))
            .ok()?
            .into_iter()
            .partition(|entry| {
                entry.subresource.is_empty()
                    && entry.operation == Operation::Update
                    && holders.contains(&(entry.manager, false))
            });

    let applying = |manager, fields| Entry {
        manager,
        operation: Operation::Apply,
        fields,
        ..former[0].clone()
    };
    for entry in &former {
        managed::add_update(&mut entries, applying(manager, entry.fields.clone()));
    }

    if former.is_empty() {
        return None;
    }
    if manager == super::configuration::KUBECTL {
        entries.push(applying(ANNOTATION_KEEPER, FieldSet::of_paths(&[&path])));
    }

    let mut changed = object.clone();
    set_managed_fields(&mut changed, managed::encode(entries));
    Some(changed)
}

/// Gives each field of `new` the owners that it has in those of `sources` in which it has the same
/// value. Other fields get none, like defaults, so that they are in nobody's way.
pub fn inherit_owners(type_: TypeRef<'_>, sources: &[&Value], new: &mut Value) {
    set_managed_fields(new, None);

    let mut entries = Vec::new();
    for source in sources {
        let Ok(difference) = compare(type_, Some(source), Some(&*new)) else {
            continue;
        };
        for mut entry in managed::decode(managed_fields(source)).unwrap_or_default() {
            // `new` says nothing about the status.
            if entry.subresource != "status" {
                entry.fields = std::mem::take(&mut entry.fields)
                    .without(&difference.modified)
                    .without(&difference.removed);
            }
            managed::add_update(&mut entries, entry);
        }
    }

    entries.retain(|entry| !entry.fields.is_empty());
    let list = managed::encode(entries);
    set_managed_fields(new, list);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{Writer, apply, track_update};
    use super::*;
    use crate::Gvk;

    fn type_() -> TypeRef<'static> {
        TypeRef::of_kind(&Gvk::new("", "v1", "ConfigMap")).unwrap()
    }

    fn by(manager: &str) -> Writer<'_> {
        Writer {
            manager,
            api_version: "v1",
            subresource: "",
            now: "2026-01-01T00:00:00Z",
            resets: &[],
        }
    }

    fn map(data: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
    }

    #[test]
    fn a_restored_field_returns_to_its_former_owner() {
        let past = apply(type_(), None, &map(json!({"a": "1"})), &by("helm"), false).unwrap();
        let mut live = map(json!({"a": "2", "b": "2"}));
        track_update(type_(), Some(&past), &mut live, &by("editor"));

        let mut restored = map(json!({"a": "1", "b": "2"}));
        inherit_owners(type_(), &[&past, &live], &mut restored);

        assert_eq!(owners(&restored, &["data", "a"]), [("helm", true)]);
        assert_eq!(owners(&restored, &["data", "b"]), [("editor", false)]);
    }

    #[test]
    fn a_field_of_client_side_apply_is_pruned_after_the_takeover() {
        let mut live = map(json!({"a": "1", "b": "1"}));
        live["metadata"]["annotations"] = json!({ANNOTATION: "{}"});
        track_update(type_(), None, &mut live, &by("kubectl-client-side-apply"));

        let taken = taken_over(&live, "kubectl").unwrap();
        let applied = apply(
            type_(),
            Some(&taken),
            &map(json!({"a": "1"})),
            &by("kubectl"),
            false,
        )
        .unwrap();

        assert_eq!(applied["data"], json!({"a": "1"}));
        assert!(applied["metadata"]["annotations"][ANNOTATION].is_string());
        assert_eq!(taken_over(&applied, "kubectl"), None);
    }
}
