//! Creates objects.

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed;
use serde_json::Value;

use super::{check_type, drop_absent, prune_applied};
use crate::catalog::{Context, Kind, metadata};

/// The state of a new object's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceState {
    Missing,
    Active,
    Terminating,
}

impl NamespaceState {
    pub fn of(namespace: &Value) -> Self {
        if typed::metadata(namespace).deletion_timestamp().is_none() {
            Self::Active
        } else {
            Self::Terminating
        }
    }
}

/// Returns the object to store. The edge runs the two halves itself, with admission in between.
///
/// # Errors
/// 400 or 422 for an invalid object.
pub fn create(
    kind: &Kind,
    namespace: Option<&str>,
    object: Value,
    ctx: &Context,
) -> Result<Value, ApiError> {
    check_unversioned(&object)?;
    finish_create(kind, prepare_create(kind, namespace, object, ctx)?, ctx)
}

/// Checks that a new object has no resource version. Upstream leaves this check to its storage, so
/// the error comes after those of admission.
///
/// # Errors
/// 500, like all errors of that storage, if a new object has a resource version.
pub fn check_unversioned(body: &Value) -> Result<(), ApiError> {
    if typed::metadata(body)
        .resource_version()
        .parse::<u64>()
        .is_ok_and(|version| version != 0)
    {
        return Err(ApiError::new(
            500,
            "",
            "resourceVersion should not be set on objects to be created",
        ));
    }
    Ok(())
}

/// Does the first half of a create: it sets metadata and defaults.
///
/// # Errors
/// 400 for a body that does not fit its path.
pub fn prepare_create(
    kind: &Kind,
    namespace: Option<&str>,
    mut object: Value,
    ctx: &Context,
) -> Result<Value, ApiError> {
    check_type(kind, &mut object)?;
    drop_absent(kind, &mut object);
    metadata::for_create(kind, namespace, &mut object, ctx)?;
    kind.strategy.default(&mut object);
    Ok(object)
}

/// Does the second half of a create. It sets defaults for what admission has added, sets the fields
/// that only the server may, and validates.
///
/// # Errors
/// 422 for an invalid object.
pub fn finish_create(kind: &Kind, mut object: Value, ctx: &Context) -> Result<Value, ApiError> {
    kind.strategy.default(&mut object);
    kind.strategy.choose_unset(&mut object);
    kind.strategy.prepare_for_create(&mut object, ctx);
    kind.type_ref().complete(&mut object);

    let mut errors = metadata::validate(kind, &object);
    match kind.strategy.custom() {
        Some(custom) => errors = custom.validate_all(errors, &object, None),
        None => errors.extend(kind.strategy.validate(&object)),
    }
    errors.extend(kind.strategy.validate_create(&object));
    reject_invalid(kind, &object, &errors)?;

    prune_applied(kind, &mut object)?;
    metadata::order(&mut object);
    Ok(object)
}

/// Objects can only be created in an existing namespace that is not being deleted.
pub fn check_namespace(
    kind: &Kind,
    namespace: &str,
    name: &str,
    state: NamespaceState,
) -> Result<(), ApiError> {
    match state {
        NamespaceState::Active => Ok(()),
        NamespaceState::Missing => Err(ApiError::not_found("", "namespaces", namespace)),
        NamespaceState::Terminating => {
            let why = format!(
                "unable to create new content in namespace {namespace} because it is being terminated"
            );
            let mut error = ApiError::forbidden(&kind.group, &kind.resource, name, &why);
            // Upstream's controllers recognize the error by this cause, and stop retrying.
            let cause = serde_json::json!({
                "reason": "NamespaceTerminating",
                "message": format!("namespace {namespace} is being terminated"),
                "field": "metadata.namespace",
            });
            if let Some(Value::Object(details)) = &mut error.details {
                details.insert("causes".into(), Value::Array(vec![cause]));
            }
            Err(error)
        }
    }
}

pub(super) fn reject_invalid(
    kind: &Kind,
    object: &Value,
    errors: &[FieldError],
) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    let shown = match typed::metadata(object).name() {
        "" => typed::metadata(object).generate_name(),
        name => name,
    };
    Err(ApiError::invalid(
        kind.stored_group(),
        &kind.kind,
        shown,
        errors,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::{WIDGET, context, widget};
    use super::*;

    #[test]
    fn the_server_sets_identity_and_status() {
        let mut body = widget("a");
        body["metadata"]["uid"] = "chosen".into();
        body["metadata"]["deletionTimestamp"] = "2020-01-01T00:00:00Z".into();
        body["metadata"]["creationTimestamp"] = Value::Null;
        body["status"] = json!({"ready": true});
        let made = create(&WIDGET, Some("default"), body, &context()).unwrap();

        assert_eq!(
            made,
            json!({
                "kind": "Widget", "apiVersion": "test.io/v1",
                "metadata": {
                    "creationTimestamp": "2026-01-31T12:00:00Z", "generation": 1, "name": "a", "namespace": "default",
                    "uid": "6f1b1f6e-0000-4000-8000-000000000001",
                },
            })
        );
    }

    #[test]
    fn generated_names_are_truncated_and_get_a_suffix() {
        let mut body = widget("");
        body["metadata"]["generateName"] = "w".repeat(70).into();
        let made = create(&WIDGET, Some("default"), body, &context()).unwrap();
        assert_eq!(
            typed::metadata(&made).name(),
            format!("{}x7k2p", "w".repeat(58))
        );
    }

    #[test]
    fn invalid_metadata_is_rejected() {
        let with = |field: &str, value: &str| {
            let mut body = widget("a");
            body["metadata"][field] = value.into();
            create(&WIDGET, Some("default"), body, &context()).unwrap_err()
        };
        assert_eq!(with("resourceVersion", "5").code, 500);
        assert_eq!(with("namespace", "other").code, 400);

        let nameless = with("name", "");
        assert_eq!(nameless.code, 422);
        assert!(
            nameless
                .message
                .ends_with("metadata.name: Required value: name or generateName is required")
        );
    }

    #[test]
    fn nothing_can_be_created_in_a_terminating_namespace() {
        let error =
            check_namespace(&WIDGET, "going", "a", NamespaceState::Terminating).unwrap_err();

        assert_eq!(error.code, 403);
        assert_eq!(
            error.details.unwrap()["causes"][0]["reason"],
            "NamespaceTerminating"
        );
        assert_eq!(
            check_namespace(&WIDGET, "none", "a", NamespaceState::Missing)
                .unwrap_err()
                .code,
            404
        );
    }
}
