//! Upstream's conditions about what delays the deletion of a namespace.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::object;
use kontiki_informers::ownership::Vertex;
use kontiki_rules::keywords::{ConditionStatus, Keyword};

use crate::plan::Attempt;

/// What a condition says while its cause of delay holds, and otherwise.
struct Wording {
    type_: &'static str,
    reason: &'static str,
    cleared_reason: &'static str,
    cleared_message: &'static str,
}

const DISCOVERY_FAILURE: Wording = Wording {
    type_: "NamespaceDeletionDiscoveryFailure",
    reason: "DiscoveryFailed",
    cleared_reason: "ResourcesDiscovered",
    cleared_message: "All resources successfully discovered",
};
const PARSING_FAILURE: Wording = Wording {
    type_: "NamespaceDeletionGroupVersionParsingFailure",
    reason: "GroupVersionParsingFailed",
    cleared_reason: "ParsedGroupVersions",
    cleared_message: "All legacy kube types successfully parsed",
};
const CONTENT_FAILURE: Wording = Wording {
    type_: "NamespaceDeletionContentFailure",
    reason: "ContentDeletionFailed",
    cleared_reason: "ContentDeleted",
    cleared_message: "All content successfully deleted, may be waiting on finalization",
};
const CONTENT_REMAINING: Wording = Wording {
    type_: "NamespaceContentRemaining",
    reason: "SomeResourcesRemain",
    cleared_reason: "ContentRemoved",
    cleared_message: "All content successfully removed",
};
const FINALIZERS_REMAINING: Wording = Wording {
    type_: "NamespaceFinalizersRemaining",
    reason: "SomeFinalizersRemain",
    cleared_reason: "ContentHasNoFinalizers",
    cleared_message: "All content-preserving finalizers finished",
};

/// Returns `None` if nothing has delayed the deletion so far.
pub(super) fn of(
    namespace: &Namespace,
    remaining: &[&Vertex],
    attempt: &Attempt,
    now: Timestamp,
) -> Option<Vec<NamespaceCondition>> {
    let status = namespace.status.as_ref();
    let old = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();

    let delays = [
        (DISCOVERY_FAILURE, None),
        (PARSING_FAILURE, None),
        (CONTENT_FAILURE, content_failure(old, attempt)),
        (CONTENT_REMAINING, remaining_content(remaining)),
        (FINALIZERS_REMAINING, remaining_finalizers(remaining)),
    ];

    // A namespace that goes at once needs no write.
    if old.is_empty() && delays.iter().all(|(_, message)| message.is_none()) {
        return None;
    }

    let conditions = delays.map(|(wording, message)| wording.condition(message, old, now));
    Some(conditions.into())
}

impl Wording {
    fn find<'a>(&self, conditions: &'a [NamespaceCondition]) -> Option<&'a NamespaceCondition> {
        conditions.iter().find(|known| known.type_ == self.type_)
    }

    /// The condition is true if there is a `message`.
    fn condition(
        &self,
        message: Option<String>,
        old: &[NamespaceCondition],
        now: Timestamp,
    ) -> NamespaceCondition {
        let (status, reason) = match message {
            Some(_) => (ConditionStatus::True, self.reason),
            None => (ConditionStatus::False, self.cleared_reason),
        };
        let since = self
            .find(old)
            .filter(|known| known.status == status.name())
            .and_then(|known| known.last_transition_time.clone());

        NamespaceCondition {
            type_: self.type_.into(),
            status: status.name().into(),
            reason: Some(reason.into()),
            message: Some(message.unwrap_or_else(|| self.cleared_message.into())),
            last_transition_time: Some(since.unwrap_or_else(|| object::time(now))),
        }
    }
}

fn content_failure(old: &[NamespaceCondition], attempt: &Attempt) -> Option<String> {
    match attempt.last.as_ref()? {
        // A conflict says nothing about the deletions. If it cleared the condition, two leaders
        // would set and clear it in turn.
        Failure::Conflict(_) => {
            let known = CONTENT_FAILURE.find(old)?;
            known
                .message
                .clone()
                .filter(|_| ConditionStatus::True.is(&known.status))
        }
        failure if failure.is_stale_cache() => None,
        failure => Some(format!(
            "Failed to delete all resource types, 1 remaining: {failure}"
        )),
    }
}

fn remaining_content(remaining: &[&Vertex]) -> Option<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for vertex in remaining.iter().filter(|vertex| vertex.terminating) {
        // Upstream adds the dot even for the core group.
        let kind = format!("{}.{}", vertex.resource.plural, vertex.resource.group);
        *counts.entry(kind).or_default() += 1;
    }

    let parts: Vec<String> = counts
        .iter()
        .map(|(kind, count)| format!("{kind} has {count} resource instances"))
        .collect();
    (!parts.is_empty()).then(|| format!("Some resources are remaining: {}", parts.join(", ")))
}

fn remaining_finalizers(remaining: &[&Vertex]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let terminating = remaining.iter().filter(|vertex| vertex.terminating);
    for finalizer in terminating.flat_map(|vertex| &vertex.finalizers) {
        *counts.entry(finalizer).or_default() += 1;
    }

    let parts: Vec<String> = counts
        .iter()
        .map(|(finalizer, count)| format!("{finalizer} in {count} resource instances"))
        .collect();
    (!parts.is_empty()).then(|| {
        let held = parts.join(", ");
        format!("Some content in the namespace has finalizers remaining: {held}")
    })
}
