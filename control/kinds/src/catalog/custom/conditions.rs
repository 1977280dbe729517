//! Conditions of a CustomResourceDefinition.

use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::structural::Approval;
use kontiki_schema::typed::apiextensions_v1::{
    CustomResourceDefinition, CustomResourceDefinitionCondition as Condition,
};
use serde_json::{Value, json};

const APPROVED: &str = "KubernetesAPIApprovalPolicyConformant";

/// Whether a condition has the status `True`.
pub fn is_true(definition: &Value, condition: &str) -> bool {
    find(definition, condition)
        .is_some_and(|found| ConditionStatus::True.is(Condition::of(found).status()))
}

/// A condition by its type.
pub fn find<'a>(definition: &'a Value, condition: &str) -> Option<&'a Value> {
    CustomResourceDefinition::of(definition)
        .status()
        .conditions()
        .as_slice()
        .iter()
        .find(|found| Condition::of(found).type_() == condition)
}

/// Sets a condition. The time of the last transition only changes with the status.
pub fn set(
    definition: &mut Value,
    condition: &str,
    status: &str,
    reason: &str,
    message: &str,
    now: &str,
) {
    let found = find(definition, condition);
    let since = found
        .filter(|found| Condition::of(found).status() == status)
        .map_or(Some(now), |found| {
            Condition::of(found).last_transition_time()
        });
    let new = json!({
        "lastTransitionTime": since, "message": message, "reason": reason, "status": status, "type": condition,
    });

    let mut definition = CustomResourceDefinition::edit(definition);
    let mut status = definition.status().create();
    let mut conditions = status.conditions();
    let Some(conditions) = conditions.create_items() else {
        return;
    };
    match conditions
        .iter_mut()
        .find(|found| Condition::of(found).type_() == condition)
    {
        Some(found) => *found = new,
        None => conditions.push(new),
    }
}

/// Whether [`set_approval`] has nothing to change.
pub(super) fn shows_approval(definition: &Value) -> bool {
    Approval::of(CustomResourceDefinition::of(definition)).is_none_or(|(_, message)| {
        find(definition, APPROVED).is_some_and(|found| Condition::of(found).message() == message)
    })
}

/// Says whether a definition in a group of the Kubernetes project is approved.
pub(super) fn set_approval(definition: &mut Value, now: &str) {
    let Some((approval, message)) = Approval::of(CustomResourceDefinition::of(definition)) else {
        return;
    };

    let (status, reason) = match approval {
        Approval::Given => ("True", "ApprovedAnnotation"),
        Approval::Bypassed => ("False", "UnapprovedAnnotation"),
        Approval::Missing => ("False", "MissingAnnotation"),
        Approval::Invalid => ("False", "InvalidAnnotation"),
    };
    set(definition, APPROVED, status, reason, &message, now);
}
