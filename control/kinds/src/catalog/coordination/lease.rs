//! Lease (`coordination.k8s.io`): records the holder of a lock; each node renews one as its
//! heartbeat.
//!
//! Unlike an etcd lease, it never expires by itself.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::coordination_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::{keep_field, remove};
use crate::catalog::{Column, Context, Strategy, age_cell, name_cell, published};

/// Fields of coordinated leader election, which upstream has not enabled yet.
const DISABLED_FIELDS: [&str; 2] = ["strategy", "preferredHolder"];

#[derive(Debug)]
pub(crate) struct Lease;

impl Strategy for Lease {
    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        if let Some(spec) = coordination_v1::Lease::edit(object).spec().json_mut() {
            for field in DISABLED_FIELDS {
                remove(spec, field);
            }
        }
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        let old = coordination_v1::Lease::of(old);
        if let Some(spec) = coordination_v1::Lease::edit(new).spec().json_mut() {
            for field in DISABLED_FIELDS
                .into_iter()
                .filter(|field| old.spec().json().get(field).is_none())
            {
                keep_field(spec, old.spec().json(), field);
            }
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = coordination_v1::Lease::of(object).spec();
        let at_least = |field: &str, number: Option<i64>, min: i64, detail: &str| {
            let number = number.filter(|number| *number < min)?;
            Some(FieldError::invalid(
                format!("spec.{field}"),
                &json!(number),
                detail,
            ))
        };

        errors.extend(at_least(
            "leaseDurationSeconds",
            spec.lease_duration_seconds(),
            1,
            "must be greater than 0",
        ));
        errors.extend(at_least(
            "leaseTransitions",
            spec.lease_transitions(),
            0,
            "must be greater than or equal to 0",
        ));
        errors
    }

    fn columns(&self) -> &'static [Column] {
        published("Lease")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            coordination_v1::Lease::of(object)
                .spec()
                .holder_identity()
                .unwrap_or_default()
                .into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn durations_and_counts_are_validated() {
        expect![[r#"
            spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0
            spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0"#]]
        .assert_eq(&invalid(
            kind("coordination.k8s.io", "leases"),
            "{spec: {leaseDurationSeconds: 0, leaseTransitions: -1}}",
        ));
        assert_eq!(
            invalid(
                kind("coordination.k8s.io", "leases"),
                "{spec: {leaseDurationSeconds: 40}}"
            ),
            ""
        );
    }

    #[test]
    fn the_row_shows_the_holder() {
        let lease = "{metadata: {name: n1, creationTimestamp: '2026-01-01T00:00:00Z'}, spec: {holderIdentity: n1}}";
        assert_eq!(
            row(kind("coordination.k8s.io", "leases"), lease),
            "n1 | n1 | 5m"
        );
    }
}
