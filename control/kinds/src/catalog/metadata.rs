//! Rules for `metadata` that apply to all kinds: server-set fields, immutable fields, validation.

use std::collections::BTreeSet;

use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, meta_v1};
use serde_json::{Map, Value, json};

use crate::catalog::json_fields::set_meta;
use crate::catalog::{Context, Kind};
use crate::limits;

/// Longest prefix of a generated name, which is followed by five random characters.
const GENERATE_NAME_BASE_MAX: usize = 58;

/// The finalizers without a domain.
const STANDARD_FINALIZERS: [&str; 3] = ["foregroundDeletion", "kubernetes", "orphan"];

/// Sets the server's fields in a new object's metadata, and rejects those that clients must not
/// set.
pub(crate) fn for_create(
    kind: &Kind,
    namespace: Option<&str>,
    object: &mut Value,
    ctx: &Context,
) -> Result<(), ApiError> {
    check_namespace_matches(kind, namespace, object)?;
    if typed::metadata(object).name().is_empty() {
        let base = typed::metadata(object).generate_name().to_owned();
        if !base.is_empty() {
            let cut: String = base.chars().take(GENERATE_NAME_BASE_MAX).collect();
            set_meta(
                object,
                "name",
                Some(format!("{cut}{}", ctx.name_suffix).into()),
            );
        } else if kind.strategy.is_named_by_uid() {
            set_meta(object, "name", Some(ctx.uid.clone().into()));
        }
    }

    drop_server_fields(object);
    set_meta(object, "uid", Some(ctx.uid.clone().into()));
    set_meta(object, "creationTimestamp", Some(ctx.now.clone().into()));
    if kind.strategy.has_generation() {
        set_meta(object, "generation", Some(1.into()));
    }
    drop_empty(object);
    Ok(())
}

/// Restores immutable fields from the old object, and rejects a change of identity.
pub(crate) fn for_update(
    kind: &Kind,
    namespace: Option<&str>,
    new: &mut Value,
    old: &Value,
) -> Result<(), ApiError> {
    let old = typed::metadata(old);
    check_path(kind, namespace, old.name(), new)?;
    check_uid(kind, old.name(), new, old.uid())?;

    let kept = [
        "uid",
        "creationTimestamp",
        "generation",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "generateName",
    ];
    for field in kept {
        set_meta(new, field, old.json().get(field).cloned());
    }
    set_meta(new, "selfLink", None);
    drop_empty(new);
    Ok(())
}

/// Gives a body the name and the namespace of its path.
///
/// # Errors
/// 400 if it has others.
pub fn check_path(
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
    body: &mut Value,
) -> Result<(), ApiError> {
    check_namespace_matches(kind, namespace, body)?;
    match typed::metadata(body).name() {
        "" => set_meta(body, "name", Some(name.into())),
        other if other != name => {
            let why = format!(
                "the name of the object ({other}) does not match the name on the URL ({name})"
            );
            return Err(ApiError::bad_request(why));
        }
        _ => {}
    }
    Ok(())
}

/// A body with a UID is only about that one object. `stored` is empty if there is no object.
///
/// # Errors
/// 409 for another UID.
pub fn check_uid(kind: &Kind, name: &str, body: &Value, stored: &str) -> Result<(), ApiError> {
    let uid = typed::metadata(body).uid();
    if uid.is_empty() || uid == stored {
        return Ok(());
    }
    let why =
        format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {stored}");
    Err(ApiError::conflict(&kind.group, &kind.resource, name, &why))
}

fn check_namespace_matches(
    kind: &Kind,
    namespace: Option<&str>,
    object: &mut Value,
) -> Result<(), ApiError> {
    let given = typed::metadata(object).namespace();
    match (kind.namespaced, namespace) {
        (true, Some(namespace)) if given.is_empty() => {
            set_meta(object, "namespace", Some(namespace.into()));
            Ok(())
        }
        (true, Some(namespace)) if given == namespace => Ok(()),
        // Templates give every object a namespace.
        (false, _) => {
            set_meta(object, "namespace", None);
            Ok(())
        }
        _ => {
            let why = "the namespace of the provided object does not match the namespace sent on the request";
            Err(ApiError::bad_request(why))
        }
    }
}

fn drop_server_fields(object: &mut Value) {
    for field in [
        "selfLink",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "resourceVersion",
    ] {
        set_meta(object, field, None);
    }
}

/// Removes empty labels, annotations, finalizers and owners, so that no-op writes are recognized.
fn drop_empty(object: &mut Value) {
    let mut metadata = typed::edit_metadata(object);
    let Some(Value::Object(metadata)) = metadata.json_mut() else {
        return;
    };
    metadata.retain(|name, value| match value {
        Value::Object(map) => !map.is_empty(),
        // An empty list of managers asks to forget them.
        Value::Array(items) => !items.is_empty() || name == "managedFields",
        Value::String(text) => !text.is_empty(),
        Value::Null => false,
        Value::Bool(_) | Value::Number(_) => true,
    });
}

/// Orders fields as in the output of `kubectl get -o yaml`: type, then metadata sorted by key, then
/// the rest.
pub(crate) fn order(object: &mut Value) {
    let Some(map) = object.as_object_mut() else {
        return;
    };
    let first = ["kind", "apiVersion", "metadata"];
    if map.keys().take(first.len()).ne(first) {
        let mut ordered = Map::with_capacity(map.len());
        ordered.extend(
            first
                .into_iter()
                .filter_map(|name| map.shift_remove_entry(name)),
        );
        ordered.append(map);
        *map = ordered;
    }

    if let Some(Value::Object(metadata)) = typed::edit_metadata(object).json_mut() {
        metadata.sort_keys();
    }
}

/// Validates the metadata of an object before it is stored.
pub(crate) fn validate(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let name = typed::metadata(object).name();
    let prefix = typed::metadata(object).generate_name();

    // A name may continue after a hyphen, but not end with it.
    let example = prefix
        .strip_suffix('-')
        .map_or_else(|| prefix.to_owned(), |start| format!("{start}a"));
    if !example.is_empty()
        && let Some(why) = kind.strategy.validate_name(&example)
    {
        errors.push(FieldError::invalid(
            "metadata.generateName",
            &prefix.into(),
            &why,
        ));
    }

    if name.is_empty() {
        errors.push(FieldError::required(
            "metadata.name",
            "name or generateName is required",
        ));
    } else if let Some(why) = kind.strategy.validate_name(name) {
        errors.push(FieldError::invalid("metadata.name", &name.into(), &why));
    }

    let metadata = typed::metadata(object);
    errors.extend(validate_texts(metadata));
    // Definitions of APIs and custom resources may have any finalizers.
    let is_strict = kind.strategy.custom().is_none()
        && !matches!(
            kind.group.as_str(),
            "apiextensions.k8s.io" | "apiregistration.k8s.io"
        );
    validate_finalizers(is_strict, metadata, &mut errors);
    validate_owners(metadata, &mut errors);
    errors
}

/// Validates labels and annotations.
pub(crate) fn validate_texts(metadata: meta_v1::ObjectMeta<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let Some(labels) = metadata.json().get("labels") {
        validate_labels(labels, "metadata.labels", &mut errors);
    }
    if let Some(annotations) = metadata.json().get("annotations") {
        validate_annotations(annotations, &mut errors);
    }
    errors
}

fn validate_labels(labels: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let Some(labels) = labels.as_object() else {
        errors.push(FieldError::type_invalid(path, "must be a map of strings"));
        return;
    };

    for (key, value) in labels {
        for why in names::qualified_name_errors(key) {
            errors.push(FieldError::invalid(path, &key.as_str().into(), &why));
        }
        match value.as_str() {
            Some(text) => {
                if let Some(why) = names::label_value(text) {
                    errors.push(FieldError::invalid(path, &text.into(), &why));
                }
            }
            None => errors.push(FieldError::type_invalid(
                format!("{path}.{key}"),
                "must be a string",
            )),
        }
    }
}

fn validate_annotations(annotations: &Value, errors: &mut Vec<FieldError>) {
    let path = "metadata.annotations";
    let Some(annotations) = annotations.as_object() else {
        errors.push(FieldError::type_invalid(path, "must be a map of strings"));
        return;
    };

    let mut size = 0;
    for (key, value) in annotations {
        // Unlike a label's key, an annotation's may have capitals in its prefix.
        for why in names::qualified_name_errors(&key.to_lowercase()) {
            errors.push(FieldError::invalid(path, &key.as_str().into(), &why));
        }
        match value.as_str() {
            Some(text) => size += key.len() + text.len(),
            None => errors.push(FieldError::type_invalid(
                format!("{path}.{key}"),
                "must be a string",
            )),
        }
    }

    if size > limits::ANNOTATIONS_SIZE_MAX {
        errors.push(FieldError::too_long(path, limits::ANNOTATIONS_SIZE_MAX));
    }
}

fn validate_finalizers(
    is_strict: bool,
    metadata: meta_v1::ObjectMeta<'_>,
    errors: &mut Vec<FieldError>,
) {
    let finalizers = metadata.finalizers().as_slice();
    for (index, finalizer) in finalizers.iter().enumerate() {
        match finalizer.as_str().map(names::qualified_name) {
            Some(None) if is_strict && finalizer.as_str().is_some_and(is_unqualified) => {
                let path = format!("metadata.finalizers[{index}]");
                let why = "name is neither a standard finalizer name nor is it fully qualified";
                errors.push(FieldError::invalid(path, finalizer, why));
            }
            Some(None) => {}
            Some(Some(why)) => {
                errors.push(FieldError::invalid("metadata.finalizers", finalizer, &why))
            }
            None => errors.push(FieldError::type_invalid(
                "metadata.finalizers",
                "must be strings",
            )),
        }
    }

    let has = |name: &str| finalizers.iter().any(|f| f == name);
    if has("orphan") && has("foregroundDeletion") {
        let why = "finalizer foregroundDeletion and orphan cannot be both set";
        errors.push(FieldError::invalid(
            "metadata.finalizers",
            &json!(finalizers),
            why,
        ));
    }
}

fn is_unqualified(finalizer: &str) -> bool {
    !finalizer.contains('/') && !STANDARD_FINALIZERS.contains(&finalizer)
}

/// About the added finalizers of a custom resource that a built-in kind would refuse.
pub(crate) fn finalizer_warnings(new: &Value, old: &Value) -> Vec<String> {
    let [new, old] = [new, old].map(|object| {
        let finalizers = typed::metadata(object).finalizers().iter();
        finalizers
            .filter(|name| is_unqualified(name))
            .collect::<BTreeSet<&str>>()
    });

    let warning = |name: &&str| {
        let path = if name.contains('.') {
            " including a path (/)"
        } else {
            ""
        };
        format!(
            "metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name{path} to \
             avoid accidental conflicts with other finalizer writers"
        )
    };
    new.difference(&old).map(warning).collect()
}

fn validate_owners(metadata: meta_v1::ObjectMeta<'_>, errors: &mut Vec<FieldError>) {
    let owners = metadata.owner_references();
    for (index, owner) in owners.iter().enumerate() {
        for (field, value) in [
            ("apiVersion", owner.api_version()),
            ("kind", owner.kind()),
            ("name", owner.name()),
            ("uid", owner.uid()),
        ] {
            if value.is_empty() {
                let path = format!("metadata.ownerReferences[{index}].{field}");
                errors.push(FieldError::required(path, "must not be empty"));
            }
        }
    }

    let controllers = owners
        .iter()
        .filter(|owner| owner.controller() == Some(true));
    let controllers: Vec<String> = controllers
        .map(|owner| format!("{}/{}", owner.kind(), owner.name()))
        .collect();
    if let [first, second, ..] = controllers.as_slice() {
        let why = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        );
        errors.push(FieldError::invalid(
            "metadata.ownerReferences",
            owners.json(),
            &why,
        ));
    }
}
