//! The `scale` subresource: `autoscaling/v1` Scale objects of kinds that have replicas.

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, autoscaling_v1};
use serde_json::{Value, json};

use super::json_fields::{integer, set};

/// The Scale of an object. `selector` selects its pods, in selector syntax.
pub(crate) fn of(object: &Value, selector: &str) -> Value {
    let mut metadata = json!({});
    for field in [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ] {
        if let Some(value) = object["metadata"].get(field) {
            metadata[field] = value.clone();
        }
    }

    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": {"replicas": integer(object, "/spec/replicas").unwrap_or(0)},
        "status": {"replicas": integer(object, "/status/replicas").unwrap_or(0), "selector": selector},
    })
}

/// Copies the replicas of a Scale to the object.
///
/// # Errors
/// 422 for a negative number.
pub(crate) fn apply(object: &mut Value, scale: autoscaling_v1::Scale<'_>) -> Result<(), ApiError> {
    let replicas = scale.spec().replicas();
    if replicas < 0 {
        let error = FieldError::invalid(
            "spec.replicas",
            &json!(replicas),
            "must be greater than or equal to 0",
        );
        return Err(ApiError::invalid(
            "autoscaling",
            "Scale",
            typed::metadata(object).name(),
            &[error],
        ));
    }
    set(object, "/spec", "replicas", replicas);
    Ok(())
}
