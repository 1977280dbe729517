//! Namespace: the scope of most objects.
//!
//! A delete only marks a namespace as Terminating. It remains until `spec.finalizers` is empty: the
//! namespace controller deletes the content, and then removes the finalizer `kubernetes` through
//! the `finalize` subresource.

use std::borrow::Cow;

use kontiki_rules::keywords;
use kontiki_rules::names;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, core_v1};
use serde_json::Value;

use crate::catalog::json_fields::keep_field;
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, checks, json_fields, name_cell};

/// Namespaces that cannot be deleted.
pub const PROTECTED: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Label with the name of the namespace, for namespace selectors.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

keywords! {
    enum NamespacePhase {
        Active,
        Terminating,
    }
}

static COLUMNS: [Column; 3] = [
    NAME_COLUMN,
    Column::text("Status", "The status of the namespace"),
    AGE_COLUMN,
];

#[derive(Debug)]
pub struct Namespace;

impl Strategy for Namespace {
    fn default(&self, object: &mut Value) {
        let name = typed::metadata(object).name().to_owned();
        let mut namespace = core_v1::Namespace::edit(object);

        let mut metadata = namespace.metadata().create();
        let mut labels = metadata.labels().create();
        if !name.is_empty() {
            labels.entry(NAME_LABEL).set(name);
        }

        namespace
            .status()
            .create()
            .phase()
            .set_default_zero(NamespacePhase::Active);
    }

    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let mut namespace = core_v1::Namespace::edit(object);
        namespace
            .status()
            .reset()
            .phase()
            .set(NamespacePhase::Active);

        let mut spec = namespace.spec().create();
        if !spec.view().finalizers().contains("kubernetes") {
            spec.finalizers().push("kubernetes");
        }
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "spec");
        keep_field(new, old, "status");
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        for name in core_v1::Namespace::of(object).spec().finalizers().to_vec() {
            finalizer(name, &mut errors);
        }
        errors
    }

    fn validate_name(&self, name: &str) -> Option<String> {
        names::dns1123_label(name)
    }

    fn prepare_for_delete(&self, object: &mut Value, _ctx: &Context) {
        let mut namespace = core_v1::Namespace::edit(object);
        namespace
            .metadata()
            .deletion_grace_period_seconds()
            .remove();
        namespace
            .status()
            .create()
            .phase()
            .set(NamespacePhase::Terminating);
    }

    fn holds_deletion(&self, object: &Value) -> bool {
        !core_v1::Namespace::of(object)
            .spec()
            .finalizers()
            .is_empty()
    }

    fn check_delete(&self, object: &Value) -> Result<(), ApiError> {
        let name = core_v1::Namespace::of(object).metadata().name();
        if PROTECTED.contains(&name) {
            return Err(ApiError::forbidden(
                "",
                "namespaces",
                name,
                "this namespace may not be deleted",
            ));
        }
        Ok(())
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            core_v1::Namespace::of(object).status().phase().into(),
            age_cell(object, now),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "status.phase".into(),
            core_v1::Namespace::of(object).status().phase().to_owned(),
        )]
    }
}

/// The `finalize` subresource: an update that, unlike others, may change `spec.finalizers`.
pub fn finalize(body: &Value, old: &Value) -> Value {
    let mut new = body.clone();
    json_fields::keep_field(&mut new, old, "status");
    new
}

fn finalizer(name: &str, errors: &mut Vec<FieldError>) {
    checks::named(
        names::qualified_name_errors,
        name,
        "spec.finalizers",
        errors,
    );
    if name != "kubernetes" && !name.contains('/') {
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        errors.push(FieldError::invalid("spec.finalizers", &name.into(), detail));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::kind;
    use crate::catalog::testing::{created, object, row};

    #[test]
    fn a_new_namespace_is_active_and_has_a_finalizer() {
        expect![[r"
            metadata:
              name: team
              labels:
                kubernetes.io/metadata.name: team
            status:
              phase: Active
            spec:
              finalizers:
              - kubernetes
        "]]
        .assert_eq(&created(
            kind("", "namespaces"),
            "{metadata: {name: team}, status: {phase: Lost}}",
        ));
    }

    #[test]
    fn the_last_finalizer_blocks_removal() {
        let old = object(
            "{metadata: {name: team, resourceVersion: '3'}, spec: {finalizers: [kubernetes]}}",
        );
        assert!(kind("", "namespaces").strategy.holds_deletion(&old));
        let new = finalize(
            &object("{metadata: {name: team, labels: {a: b}}, spec: {finalizers: []}}"),
            &old,
        );
        assert!(!kind("", "namespaces").strategy.holds_deletion(&new));
        assert_eq!(new["metadata"]["labels"]["a"], "b");
    }

    #[test]
    fn system_namespaces_cannot_be_deleted() {
        let error = kind("", "namespaces")
            .strategy
            .check_delete(&object("{metadata: {name: kube-system}}"))
            .unwrap_err();
        expect![[r#"namespaces "kube-system" is forbidden: this namespace may not be deleted"#]]
            .assert_eq(&error.message);
        assert!(
            kind("", "namespaces")
                .strategy
                .check_delete(&object("{metadata: {name: team}}"))
                .is_ok()
        );
    }

    #[test]
    fn the_row_shows_the_phase() {
        let namespace = "{metadata: {name: team, creationTimestamp: '2026-01-01T00:00:00Z'}, status: {phase: Terminating}}";
        expect!["team | Terminating | 5m"].assert_eq(&row(kind("", "namespaces"), namespace));
    }
}
