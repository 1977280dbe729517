//! The `scale` subresource: `autoscaling/v1` Scale objects of kinds that have replicas.

use std::sync::{Arc, LazyLock};

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, autoscaling_v1};
use serde_json::{Value, json};

use super::columns::{AGE_COLUMN, Column, NAME_COLUMN, age_cell, name_cell};
use super::json_fields::{integer, set};
use super::{Kind, Strategy};

/// Scale as a kind, by which it is decoded and shown. It has no path of its own.
pub static SCALE: LazyLock<Kind> = LazyLock::new(|| Kind {
    group: "autoscaling".to_owned(),
    version: "v1".to_owned(),
    kind: "Scale".to_owned(),
    resource: "scale".to_owned(),
    singular: String::new(),
    short_names: Vec::new(),
    categories: Vec::new(),
    namespaced: true,
    verbs: Vec::new(),
    storage_prefix: String::new(),
    returns_deleted: false,
    subresources: Vec::new(),
    strategy: Arc::new(Scale),
});

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::number("Desired", "How many replicas there should be."),
    Column::number("Available", "How many replicas there are."),
    AGE_COLUMN,
];

#[derive(Debug)]
struct Scale;

impl Strategy for Scale {
    fn columns(&self) -> &[Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let scale = autoscaling_v1::Scale::of(object);
        vec![
            name_cell(object),
            scale.spec().replicas().into(),
            scale.status().replicas().into(),
            age_cell(object, now),
        ]
    }
}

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
        if let Some(value) = typed::metadata(object).json().get(field) {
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
