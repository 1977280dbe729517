//! StorageClass: how volumes are made for claims.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1, storage_v1};
use serde_json::Value;

use super::duplicates;
use crate::catalog::{Column, Strategy, age_cell, checks, published};

/// Makes a class the default one.
pub const DEFAULT_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
const OLD_DEFAULT_ANNOTATION: &str = "storageclass.beta.kubernetes.io/is-default-class";

pub fn is_default(class: &Value) -> bool {
    let annotations = storage_v1::StorageClass::of(class).metadata().annotations();
    annotations.get(DEFAULT_ANNOTATION) == Some("true")
        || annotations.get(OLD_DEFAULT_ANNOTATION) == Some("true")
}

#[derive(Debug)]
pub struct StorageClass;

impl Strategy for StorageClass {
    fn default(&self, object: &mut Value) {
        let mut class = storage_v1::StorageClass::edit(object);
        class.reclaim_policy().set_default("Delete");
        class.volume_binding_mode().set_default("Immediate");
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let class = storage_v1::StorageClass::of(object);
        let mut errors = Vec::new();
        super::provisioner(class.provisioner(), "provisioner", &mut errors);
        super::parameters(object, &mut errors);
        if class.reclaim_policy() != Some("") {
            checks::one_of(
                class.reclaim_policy().unwrap_or_default(),
                &["Delete", "Retain"],
                "reclaimPolicy",
                &mut errors,
            );
        }

        let modes = ["Immediate", "WaitForFirstConsumer"];
        checks::one_of(
            class.volume_binding_mode().unwrap_or_default(),
            &modes,
            "volumeBindingMode",
            &mut errors,
        );
        topologies(class.allowed_topologies(), &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(
            new,
            old,
            &[
                "parameters",
                "provisioner",
                "reclaimPolicy",
                "volumeBindingMode",
            ],
        )
    }

    fn columns(&self) -> &[Column] {
        published("StorageClass")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let class = storage_v1::StorageClass::of(object);
        let name = format!(
            "{}{}",
            class.metadata().name(),
            if is_default(object) { " (default)" } else { "" }
        );
        vec![
            name.into(),
            class.provisioner().into(),
            class.reclaim_policy().unwrap_or_default().into(),
            class.volume_binding_mode().unwrap_or_default().into(),
            class.allow_volume_expansion().unwrap_or(false).into(),
            age_cell(object, now),
        ]
    }
}

fn topologies(terms: Items<'_, core_v1::TopologySelectorTerm<'_>>, errors: &mut Vec<FieldError>) {
    // Upstream refuses an empty term as a duplicate, even the first.
    let mut seen = HashSet::from([&[][..]]);
    for (index, term) in terms.iter().enumerate() {
        let path = format!("allowedTopologies[{index}].matchLabelExpressions");
        let requirements = term.match_label_expressions();
        let keys: Vec<&str> = requirements
            .iter()
            .map(|requirement| requirement.key())
            .collect();
        for (index, requirement) in requirements.iter().enumerate() {
            let values = requirement.values().to_vec();
            if values.is_empty() {
                errors.push(FieldError::required(format!("{path}[{index}].values"), ""));
            }
            for (at, value) in duplicates(&values) {
                errors.push(FieldError::duplicate(
                    format!("{path}[{index}].values[{at}]"),
                    &value.into(),
                ));
            }
            checks::named(
                names::qualified_name_errors,
                keys[index],
                format!("{path}[{index}].key"),
                errors,
            );
        }

        for (index, key) in duplicates(&keys) {
            errors.push(FieldError::duplicate(
                format!("{path}[{index}].key"),
                &key.into(),
            ));
        }
        if !seen.insert(requirements.as_slice()) {
            errors.push(FieldError::duplicate(path, &"".into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, invalid_update, row};

    const GROUP: &str = "storage.k8s.io";

    #[test]
    fn volumes_are_deleted_and_bound_at_once_by_default() {
        expect![[r#"
            metadata:
              name: a
            provisioner: p
            reclaimPolicy: Delete
            volumeBindingMode: Immediate
        "#]]
        .assert_eq(&created(
            kind(GROUP, "storageclasses"),
            "{metadata: {name: a}, provisioner: p}",
        ));
    }

    #[test]
    fn fields_are_validated() {
        expect![[r#"
            provisioner: Required value
            reclaimPolicy: Unsupported value: "Recycle": supported values: "Delete", "Retain"
            volumeBindingMode: Unsupported value: "Late": supported values: "Immediate", "WaitForFirstConsumer"
            allowedTopologies[0].matchLabelExpressions[1].values: Required value
            allowedTopologies[0].matchLabelExpressions[1].key: Duplicate value: "zone"
            allowedTopologies[1].matchLabelExpressions: Duplicate value: ""
            allowedTopologies[2].matchLabelExpressions: Duplicate value: """#]]
        .assert_eq(&invalid(
            kind(GROUP, "storageclasses"),
            "{reclaimPolicy: Recycle, volumeBindingMode: Late, allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]},
              {key: zone}]}, {}, {}]}",
        ));
    }

    #[test]
    fn only_expansion_and_topologies_can_change() {
        let old = "{provisioner: p, parameters: {a: b}}";
        assert_eq!(
            invalid_update(
                kind(GROUP, "storageclasses"),
                "{provisioner: p, parameters: {a: b}, allowVolumeExpansion: true}",
                old
            ),
            ""
        );
        assert_eq!(
            invalid_update(
                kind(GROUP, "storageclasses"),
                "{provisioner: q, parameters: {a: b}}",
                old
            ),
            "provisioner: Invalid value: \"q\": field is immutable"
        );
    }

    #[test]
    fn the_row_marks_the_default_class() {
        let class =
            "{metadata: {name: a, annotations: {storageclass.kubernetes.io/is-default-class: 'true'}}, provisioner: p,
                      reclaimPolicy: Delete, volumeBindingMode: Immediate}";
        assert_eq!(
            row(kind(GROUP, "storageclasses"), class),
            "a (default) | p | Delete | Immediate | false | <unknown>"
        );
    }
}
