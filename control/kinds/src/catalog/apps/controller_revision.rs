//! ControllerRevision: an earlier state of a DaemonSet or StatefulSet, for rollbacks.

use kontiki_schema::status::FieldError;
use serde_json::Value;

use super::workload::count;
use crate::catalog::json_fields::{flag, items, text};
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age_cell, name_cell};

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text("Controller", "Controller of the object"),
    Column::text(
        "Revision",
        "Revision indicates the revision of the state represented by Data.",
    ),
    AGE_COLUMN,
];

#[derive(Debug)]
pub(crate) struct ControllerRevision;

impl Strategy for ControllerRevision {
    fn prepare_for_create(&self, _object: &mut Value, _ctx: &Context) {}

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        if let Some(revision) = object.get("revision").and_then(Value::as_i64)
            && revision < 0
        {
            let detail = "must be greater than or equal to 0";
            errors.push(FieldError::invalid("revision", &revision.into(), detail));
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let detail = match object.get("data") {
            Some(Value::Object(_)) => return Vec::new(),
            None | Some(Value::Null) => "data is mandatory",
            Some(_) => "data must be a valid JSON object",
        };
        vec![FieldError::required("data", detail)]
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        if new["data"] == old["data"] {
            return Vec::new();
        }
        vec![FieldError::invalid(
            "data",
            &new["data"],
            "field is immutable",
        )]
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            controller(object).into(),
            count(object, "/revision"),
            age_cell(object, now),
        ]
    }
}

/// `statefulset.apps/db`, or `<none>`.
fn controller(object: &Value) -> String {
    let owners = items(object, "/metadata/ownerReferences");
    let Some(owner) = owners.iter().find(|owner| flag(owner, "/controller")) else {
        return "<none>".to_owned();
    };
    let group = text(owner, "/apiVersion")
        .split_once('/')
        .map(|(group, _)| format!(".{group}"))
        .unwrap_or_default();
    format!(
        "{}{group}/{}",
        text(owner, "/kind").to_lowercase(),
        text(owner, "/name")
    )
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn revisions_are_immutable_objects() {
        let revisions = kind("apps", "controllerrevisions");
        assert_eq!(invalid(revisions, "{data: {a: b}, revision: 1}"), "");
        assert_eq!(
            invalid(revisions, "{}"),
            "data: Required value: data is mandatory"
        );
        assert_eq!(
            invalid(revisions, "{data: 3}"),
            "data: Required value: data must be a valid JSON object"
        );
        assert_eq!(
            invalid_update(revisions, "{data: {a: c}}", "{data: {a: b}}"),
            r#"data: Invalid value: {"a":"c"}: field is immutable"#
        );
    }

    #[test]
    fn the_row_names_the_controller() {
        let revision = "{metadata: {name: db-1, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db,
                         controller: true}]}, revision: 3}";
        assert_eq!(
            row(kind("apps", "controllerrevisions"), revision),
            "db-1 | statefulset.apps/db | 3 | <unknown>"
        );
    }
}
