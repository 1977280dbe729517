//! Finds the change that came just before a trouble, among those that can have caused it.

use k8s_openapi::jiff::SignedDuration;
use kontiki_control::history::{Change, Verb, Write};
use kontiki_rules::keywords::{Keyword, KindName};
use serde_json::Value;

use super::{Finding, Name};

/// The times in objects have no fractions, and come from other clocks.
const CLOCK_SLACK: SignedDuration = SignedDuration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) enum Suspect {
    Deleted(Name),
    /// A key was removed from a Secret or a ConfigMap.
    KeyRemoved(Name, String),
    /// Created, or changed below a JSON pointer.
    Touched(Name, &'static str),
    /// A workload or a pod in this namespace has ceased to match this selector.
    Unselected(String, Value),
}

pub(super) fn find<'a>(finding: &Finding, changes: &'a [Change]) -> Option<&'a Change> {
    let latest = |is_wanted: &dyn Fn(&Suspect, &Change) -> bool| {
        changes.iter().rfind(|change| {
            finding
                .suspects
                .iter()
                .any(|suspect| is_wanted(suspect, change) && suspect.matches(change))
        })
    };
    // A later change is an attempt to repair it.
    let is_before = |change: &Change| {
        finding
            .since
            .is_none_or(|since| change.time.duration_since(since) <= CLOCK_SLACK)
    };

    // What is missing stays unnoticed until the next start of a pod, which is not the cause.
    latest(&|suspect, _| matches!(suspect, Suspect::Deleted(_) | Suspect::KeyRemoved(..)))
        .or_else(|| latest(&|_, change| is_before(change)))
}

impl Suspect {
    fn matches(&self, Change { subject, write, .. }: &Change) -> bool {
        let is_of = |name: &Name| {
            (&name.kind, &name.namespace, &name.name)
                == (&write.kind, &subject.namespace, &subject.name)
        };
        let Write {
            verb,
            before,
            after,
            ..
        } = write;

        match self {
            Self::Deleted(name) => is_of(name) && matches!(verb, Verb::Deleting | Verb::Deleted),
            Self::KeyRemoved(name, key) => {
                let has_key = |object: &Value| object["data"].get(key).is_some();
                is_of(name) && has_key(before) && !has_key(after)
            }
            Self::Touched(name, pointer) => {
                let is_touched = before.pointer(pointer).or(after.pointer(pointer)).is_some();
                is_of(name) && (*verb == Verb::Created || (*verb == Verb::Updated && is_touched))
            }
            Self::Unselected(namespace, selector) => {
                *namespace == subject.namespace && has_left(selector, write)
            }
        }
    }
}

fn has_left(selector: &Value, write: &Write) -> bool {
    let pointer = if KindName::Pod.is(&write.kind) {
        "/metadata/labels"
    } else {
        "/spec/template/metadata/labels"
    };
    let Some(labels) = write.before.pointer(pointer) else {
        return false;
    };

    // The record of an update has only the labels that it changed.
    let mut pairs = selector.as_object().into_iter().flatten();
    match write.verb {
        Verb::Updated => pairs.any(|(key, value)| labels[key] == *value),
        _ => pairs.all(|(key, value)| labels[key] == *value),
    }
}
