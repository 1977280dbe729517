//! API verbs as pure functions of existing object, request and context.
//!
//! The edge reads an object, calls the verb for the new state, writes it if the revision is
//! unchanged, and retries after a conflict. Conflicts, finalizers, generations, graceful deletion
//! and dry runs can therefore be tested without a server. [`crate::catalog`] has the rules of each
//! kind, [`kontiki_schema::patch`] the patch formats.

mod create;
mod delete;
pub mod list;
mod ratchet;
pub mod table;
mod update;

use std::collections::HashSet;

use crate::catalog::json_fields::drop_nulls;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::table::Table;
use kontiki_schema::typed::{self, TypeMeta};
use kontiki_schema::{Gvk, json, nesting, stored, strict, structural};
use serde_json::Value;

pub use self::create::{
    NamespaceState, check_namespace, check_unversioned, create, finish_create, prepare_create,
};
pub(crate) use self::delete::DryRun;
pub use self::delete::{DeleteOptions, Deletion, check_preconditions, delete};
pub use self::update::{Update, check_patched_uid, finish_update, prepare_update, update};
use crate::catalog::Kind;
pub use crate::catalog::json_fields::{meta, set_meta};
pub use crate::catalog::metadata::{check_path, check_uid};
pub use crate::catalog::{Target, group_version, selector};

/// Removes `null` members and empty values, which Go does not tell from absent ones. Those of
/// custom resources may have a meaning. Their schema has removed the others.
pub fn drop_absent(kind: &Kind, object: &mut Value) {
    if kind.strategy.custom().is_none() {
        drop_nulls(object);
        kind.type_ref().omit_empty(object);
    }
}

/// Removes and reports the unknown fields of a patched object.
///
/// # Errors
/// 400 for a wrong type.
pub fn prune(kind: &Kind, object: &mut Value) -> Result<Vec<String>, ApiError> {
    let gvk = kind.gvk();
    match kind.strategy.custom() {
        Some(custom) => custom
            .decode(object)
            .map_err(|why| strict::decoding_error(&gvk, &why)),
        None => strict::prune(&gvk, object),
    }
}

/// [`prune`] for the result of a patch. What the patch has left alone is not decoded again: with
/// its defaults, a stored object may exceed the limits of a body, and its finalizers must still be
/// removable.
///
/// # Errors
/// 400 for a wrong type.
pub fn prune_patched(kind: &Kind, new: &mut Value, old: &Value) -> Result<Vec<String>, ApiError> {
    // The schema of a custom resource has rules for the object as a whole.
    let is_divisible = kind.strategy.custom().is_none() || differ_only_in(new, old, &["metadata"]);
    let has_metadata = typed::metadata(new).json().is_object();
    let Some(members) = new.as_object_mut().filter(|_| is_divisible && has_metadata) else {
        return prune(kind, new);
    };

    let mut changed = serde_json::Map::new();
    for (name, value) in members.iter_mut() {
        let is_head = matches!(name.as_str(), "apiVersion" | "kind" | "metadata");
        if is_head || !old.get(name).is_some_and(|old| json::equal(value, old)) {
            changed.insert(name.clone(), value.take());
        }
    }
    let taken: HashSet<String> = changed.keys().cloned().collect();
    let mut changed = Value::Object(changed);
    let unknown = prune(kind, &mut changed)?;

    members.retain(|name, value| {
        let mut put_back = || changed.get_mut(name).map(|pruned| *value = pruned.take());
        !taken.contains(name) || put_back().is_some()
    });
    Ok(unknown)
}

/// Prunes what a server-side apply has left in a valid custom resource. Upstream does so only when
/// it stores the object, so validation and the generation have seen these fields.
fn prune_applied(kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    let Some(custom) = kind.strategy.custom() else {
        return Ok(());
    };
    structural::decode_applied(object, custom.schema())
        .map_err(|why| strict::decoding_error(&kind.gvk(), &why))
}

/// Whether two JSON objects are equal apart from these fields.
fn differ_only_in(a: &Value, b: &Value, fields: &[&str]) -> bool {
    let (Value::Object(a), Value::Object(b)) = (a, b) else {
        return false;
    };
    let counts = |name: &&String| !fields.contains(&name.as_str());
    let is_kept = |name: &String, value: &Value| {
        json::member(b, name).is_some_and(|other| json::equal(value, other))
    };
    a.keys().filter(counts).count() == b.keys().filter(counts).count()
        && a.iter()
            .all(|(name, value)| !counts(&name) || is_kept(name, value))
}

/// Checks that all clients will be able to decode an object, also inside a list. The last step
/// before it is stored.
///
/// # Errors
/// 413 if it is too deep, 400 for a value that Go or our own parser does not read back.
pub fn check_storable(kind: &Kind, object: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    nesting::check_stored(object, old)?;
    stored::check_keys(object)?;
    let why = |path| format!("{path} has a value that clients cannot decode");
    stored::check_types(kind.type_ref(), object)
        .map_err(|path| strict::decoding_error(&kind.gvk(), &why(path)))
}

/// Checks that a body has the kind that its path implies, and fills in missing `apiVersion` and
/// `kind`.
pub fn check_type(kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    // Upstream decodes a custom resource of any kind, and finds the mistake in validation.
    let given = TypeMeta::of(object);
    if kind.strategy.custom().is_some()
        && let Some(found) =
            Some(given.kind()).filter(|found| !found.is_empty() && *found != kind.kind)
        && given.api_version() == kind.api_version()
    {
        let error = FieldError::invalid("kind", &found.into(), &format!("must be {}", kind.kind));
        return Err(ApiError::invalid(
            &kind.group,
            found,
            typed::metadata(object).name(),
            &[error],
        ));
    }
    check_type_of(&kind.group, &kind.version, &kind.kind, object)
}

/// Works like [`check_type`], for the body of a subresource.
pub fn check_type_of(
    group: &str,
    version: &str,
    kind: &str,
    object: &mut Value,
) -> Result<(), ApiError> {
    let wanted_version = group_version(group, version);
    let Some(map) = object.as_object_mut() else {
        return Err(ApiError::bad_request(
            "the object provided is unrecognized: it must be a JSON object",
        ));
    };

    // The core group's name is empty, and clients that join group and version write it so.
    if let Some(given) = map.get_mut("apiVersion")
        && *given == "/v1"
    {
        *given = "v1".into();
    }

    let is =
        |field: &str, wanted: &str| json::member(map, field).is_some_and(|value| value == wanted);
    let is_expected = is("apiVersion", &wanted_version) && is("kind", kind);
    if !is_expected && let Some(why) = unregistered(&Gvk::new(group, version, kind), map) {
        return Err(ApiError::bad_request(why));
    }

    for (field, wanted) in [("apiVersion", wanted_version.as_str()), ("kind", kind)] {
        if map
            .get(field)
            .is_some_and(|value| !value.is_string() && !value.is_null())
        {
            let why = format!(
                "couldn't get version/kind; json parse error: cannot unmarshal into field .{field} of type string"
            );
            return Err(ApiError::bad_request(why));
        }

        match map.get(field).and_then(Value::as_str) {
            Some(found) if found == wanted => {}
            None | Some("") => {
                map.insert(field.to_owned(), wanted.into());
            }
            Some(found) => {
                let message = match field {
                    "kind" => format!(
                        "{found} in version {:?} cannot be handled as a {kind}: expected kind {kind:?}",
                        map.get("apiVersion")
                            .and_then(Value::as_str)
                            .unwrap_or_default()
                    ),
                    _ => format!(
                        "the API version in the data ({found}) does not match the expected API version ({wanted})"
                    ),
                };
                return Err(ApiError::bad_request(message));
            }
        }
    }

    match map.get("metadata") {
        Some(Value::Object(_)) => Ok(()),
        None => {
            map.insert("metadata".into(), Value::Object(serde_json::Map::new()));
            Ok(())
        }
        Some(_) => Err(ApiError::bad_request("metadata must be an object")),
    }
}

/// Explains that there is no such kind, where one of the built-in kinds is expected.
fn unregistered(wanted: &Gvk, object: &serde_json::Map<String, Value>) -> Option<String> {
    let text = |field: &str| {
        object
            .get(field)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let expected = group_version(&wanted.group, &wanted.version);
    let api_version = text("apiVersion").unwrap_or(&expected);
    let kind = text("kind").unwrap_or(&wanted.kind);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));

    let exists = |gvk: &Gvk| Table::get().kind(gvk).is_some();
    (exists(wanted) && !exists(&Gvk::new(group, version, kind))).then(|| {
        format!(
            "{kind} in version {version:?} cannot be handled as a {}: no kind {kind:?} is registered for version \
             {api_version:?}",
            wanted.kind
        )
    })
}

/// Whether two objects are equal apart from their `resourceVersion`, so that no write is needed.
pub fn same(a: &Value, b: &Value) -> bool {
    let first = typed::metadata(a).json();
    let second = typed::metadata(b).json();
    if !first.is_object() || !second.is_object() {
        return json::equal(a, b);
    }
    differ_only_in(first, second, &["resourceVersion", "managedFields"])
        && differ_only_in(a, b, &["metadata"])
        && have_same_managers(first.get("managedFields"), second.get("managedFields"))
}

/// Applying a value that is then omitted or defaulted renews only the manager's time, which also
/// orders the entries.
fn have_same_managers(a: Option<&Value>, b: Option<&Value>) -> bool {
    let (Some(Value::Array(a)), Some(Value::Array(b))) = (a, b) else {
        return a == b;
    };
    let [a, b] = [a, b].map(|entries| {
        let mut sorted: Vec<_> = entries.iter().collect();
        sorted.sort_by_key(|entry| {
            ["manager", "operation", "subresource"].map(|key| entry[key].as_str())
        });
        sorted
    });

    a.len() == b.len()
        && a.iter()
            .zip(b)
            .all(|(a, b)| differ_only_in(a, b, &["time"]) || *a == b)
}

#[cfg(test)]
mod testing {
    //! A namespaced kind with spec and status for tests.

    use std::sync::{Arc, LazyLock};

    use serde_json::{Value, json};

    use crate::catalog::{Context, Kind, Strategy, User};

    #[derive(Debug)]
    pub(crate) struct Plain;
    impl Strategy for Plain {}

    pub(crate) static WIDGET: LazyLock<Kind> = LazyLock::new(|| Kind {
        group: "test.io".to_owned(),
        version: "v1".to_owned(),
        kind: "Widget".to_owned(),
        resource: "widgets".to_owned(),
        singular: "widget".to_owned(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced: true,
        verbs: Vec::new(),
        storage_prefix: "widgets".to_owned(),
        returns_deleted: false,
        subresources: Vec::new(),
        strategy: Arc::new(Plain),
    });

    pub(crate) fn context() -> Context {
        Context {
            now: "2026-01-31T12:00:00Z".into(),
            uid: "6f1b1f6e-0000-4000-8000-000000000001".into(),
            name_suffix: "x7k2p".into(),
            user: User::new("admin", vec![]),
        }
    }

    pub(crate) fn widget(name: &str) -> Value {
        json!({"apiVersion": "test.io/v1", "kind": "Widget", "metadata": {"name": name, "namespace": "default"}})
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nulls_are_removed_at_any_depth() {
        let mut value = json!({"a": null, "b": {"c": null, "d": [{"e": null}]}});
        drop_nulls(&mut value);
        assert_eq!(value, json!({"b": {"d": [{}]}}));
    }

    #[test]
    fn bodies_of_another_kind_are_rejected() {
        let mut other = json!({"apiVersion": "test.io/v1", "kind": "Gadget"});
        assert_eq!(
            check_type(&testing::WIDGET, &mut other).unwrap_err().code,
            400
        );
        let mut untyped = json!({});
        check_type(&testing::WIDGET, &mut untyped).unwrap();
        assert_eq!(
            untyped,
            json!({"apiVersion": "test.io/v1", "kind": "Widget", "metadata": {}})
        );
    }
}
