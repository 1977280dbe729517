//! Warns of fields that are stored, but that no controller or agent acts on yet.
//! `docs/reference/kubernetes.md` lists them as well.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Attributes, Plugin, View};

/// Empty: every kind has its effect. Earlier releases exported it.
pub const UNSERVED: &[(&str, &str, &str)] = &[];

/// Kind, path of the field, and what is missing. Pods have their own list.
const UNSERVED_FIELDS: &[(&str, &str, &str)] = &[
    (
        "CSIDriver",
        "spec.nodeAllocatableUpdatePeriodSeconds",
        "an agent asks for the limit only when the driver registers",
    ),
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
    (
        "PriorityLevelConfiguration",
        "spec.exempt.lendablePercent",
        "levels do not lend seats",
    ),
    (
        "PriorityLevelConfiguration",
        "spec.limited.borrowingLimitPercent",
        "levels do not lend seats",
    ),
    (
        "PriorityLevelConfiguration",
        "spec.limited.lendablePercent",
        "levels do not lend seats",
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
    use crate::admission::test_cluster::{Cluster, warnings};

    const DOCUMENT: &str = include_str!("../../../../docs/reference/kubernetes.md");

    #[test]
    fn a_switch_that_the_scheduler_obeys_gets_no_warning() {
        let driver = "{spec: {preventPodSchedulingIfMissing: true}}";

        let warned = warnings(&Unserved, &Cluster::default(), "csidrivers", driver);

        assert_eq!(warned, "");
    }

    #[test]
    fn a_level_that_would_lend_seats_gets_a_warning() {
        let lending = |percent: u8| {
            let level = format!("{{spec: {{limited: {{lendablePercent: {percent}}}}}}}");
            warnings(
                &Unserved,
                &Cluster::default(),
                "prioritylevelconfigurations",
                &level,
            )
        };
        assert_eq!(lending(0), "");
        assert!(lending(50).starts_with("spec.limited.lendablePercent has no effect"));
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
        for (kind, field, missing) in UNSERVED_FIELDS {
            let row = format!("| `{kind}` | `{field}` | {missing} |");
            assert!(
                DOCUMENT.contains(&row),
                "docs/reference/kubernetes.md lacks the row {row}"
            );
        }
    }
}
