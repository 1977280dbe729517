//! ControllerRevision: an earlier state of a DaemonSet or StatefulSet, for rollbacks.

use crate::catalog::field_rules::not_negative;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::apps_v1;
use serde_json::Value;

use crate::catalog::json_fields::{drop_nulls, keep_field};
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

    /// The nulls of a request are dropped, but a revision of Kubernetes before 1.34 has some. Its
    /// `data` must stay as it is, because kube-controller-manager compares the bytes.
    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        let mut data = apps_v1::ControllerRevision::of(old).data().clone();
        drop_nulls(&mut data);
        if *apps_v1::ControllerRevision::of(new).data() == data {
            keep_field(new, old, "data");
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        not_negative(
            apps_v1::ControllerRevision::of(object).revision(),
            "revision",
            &mut errors,
        );
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let detail = match apps_v1::ControllerRevision::of(object).data() {
            Value::Object(_) => return Vec::new(),
            Value::Null => "data is mandatory",
            _ => "data must be a valid JSON object",
        };
        vec![FieldError::required("data", detail)]
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = apps_v1::ControllerRevision::of(new);
        let old = apps_v1::ControllerRevision::of(old);
        if new.data() == old.data() {
            return Vec::new();
        }
        vec![FieldError::invalid(
            "data",
            new.data(),
            "field is immutable",
        )]
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let revision = apps_v1::ControllerRevision::of(object);
        vec![
            name_cell(object),
            controller(revision).into(),
            revision.revision().into(),
            age_cell(object, now),
        ]
    }
}

/// `statefulset.apps/db`, or `<none>`.
fn controller(object: apps_v1::ControllerRevision<'_>) -> String {
    let owners = object.metadata().owner_references();
    let Some(owner) = owners
        .iter()
        .find(|owner| owner.controller().unwrap_or(false))
    else {
        return "<none>".to_owned();
    };

    let group = owner
        .api_version()
        .split_once('/')
        .map(|(group, _)| format!(".{group}"))
        .unwrap_or_default();
    format!("{}{group}/{}", owner.kind().to_lowercase(), owner.name())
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
