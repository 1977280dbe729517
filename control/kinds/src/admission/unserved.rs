//! Warns of kinds and fields that are stored, but that no controller or agent acts on yet.
//! `docs/reference/kubernetes.md` lists them as well.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Attributes, Operation, Plugin, View};

/// API group, resource, and what is missing.
pub const UNSERVED: &[(&str, &str, &str)] = &[
    (
        "networking.k8s.io",
        "servicecidrs",
        "the range of Service addresses is fixed",
    ),
    (
        "resource.k8s.io",
        "deviceclasses",
        "no device is allocated from it",
    ),
    (
        "resource.k8s.io",
        "devicetaintrules",
        "no pod is evicted or kept away",
    ),
    (
        "resource.k8s.io",
        "resourceclaims",
        "no device is allocated to it",
    ),
    (
        "resource.k8s.io",
        "resourceclaimtemplates",
        "no claim is created from it",
    ),
    (
        "resource.k8s.io",
        "resourceslices",
        "its devices are not allocated",
    ),
];

/// Kind, path of the field, and what is missing. Pods have their own list.
const UNSERVED_FIELDS: &[(&str, &str, &str)] = &[
    (
        "CronJob",
        "spec.jobTemplate.spec.scheduling",
        "each pod is scheduled by itself",
    ),
    ("Job", "spec.scheduling", "each pod is scheduled by itself"),
    (
        "Node",
        "spec.podPreemptionPolicy",
        "the scheduler does not read it",
    ),
];

#[derive(Debug)]
pub struct Unserved;

impl Plugin for Unserved {
    fn name(&self) -> &'static str {
        "Unserved"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        let is_unserved = |(group, resource, _): &&(&str, &str, &str)| {
            *group == write.kind.group && *resource == write.kind.resource
        };
        if write.operation == Operation::Create
            && let Some((_, _, missing)) = UNSERVED.iter().find(is_unserved)
        {
            write.warnings.add(format!(
                "{} {:?} has no effect yet: {missing}",
                write.kind.kind, write.name
            ));
        }

        for (_, path, missing) in UNSERVED_FIELDS
            .iter()
            .filter(|(kind, ..)| *kind == write.kind.kind)
        {
            // A custom kind may have the name of a built-in one.
            if write.kind.strategy.custom().is_none()
                && has(object, path)
                && !write.old.is_some_and(|old| has(old, path))
            {
                write
                    .warnings
                    .add(format!("{path} has no effect yet: {missing}"));
            }
        }
        Ok(())
    }
}

fn has(object: &Value, path: &str) -> bool {
    let value = path.split('.').fold(object, |parent, field| &parent[field]);
    !value.is_null()
        && *value != 0
        && *value != ""
        && value.as_array().is_none_or(|list| !list.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::kind;

    const DOCUMENT: &str = include_str!("../../../../docs/reference/kubernetes.md");

    #[test]
    fn no_kind_of_dynamic_resource_allocation_is_silent() {
        for known in crate::catalog::kinds()
            .iter()
            .filter(|kind| kind.group == "resource.k8s.io")
        {
            assert!(
                UNSERVED
                    .iter()
                    .any(|(_, resource, _)| *resource == known.resource),
                "{}",
                known.kind
            );
        }
    }

    #[test]
    fn the_documentation_lists_every_kind_and_what_is_missing() {
        for known in crate::catalog::kinds()
            .iter()
            .filter(|kind| kind.is_stored())
        {
            assert!(
                DOCUMENT.contains(&format!("`{}`", known.kind)),
                "docs/reference/kubernetes.md does not mention {}",
                known.kind
            );
        }
        for (group, resource, missing) in UNSERVED {
            let row = format!("| `{}` | {missing} |", kind(group, resource).kind);
            assert!(
                DOCUMENT.contains(&row),
                "docs/reference/kubernetes.md lacks the row {row}"
            );
        }
        for (kind, field, missing) in UNSERVED_FIELDS {
            let row = format!("| `{kind}` | `{field}` | {missing} |");
            assert!(
                DOCUMENT.contains(&row),
                "docs/reference/kubernetes.md lacks the row {row}"
            );
        }
    }
}
