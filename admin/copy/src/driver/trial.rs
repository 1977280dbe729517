//! Sends each new object to the target as a dry run, to learn which it would refuse.
//!
//! The target still lacks what the copy brings, such as namespaces, accounts and definitions. A
//! refusal counts only if none of those could lift it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use kube::Client;
use kube::core::Status;
use serde_json::Value;

use super::writing::{give_up_addresses, store_request};
use super::{concurrently, refusal, send};
use crate::object::{Key, Kind, Object};
use crate::plan::{Action, Objection, Step};

/// The objects of a new namespace are tried here. Every cluster has it, without rules of its own.
const STAND_IN_NAMESPACE: &str = "kube-node-lease";

/// What the copy changes before it reaches an object.
#[derive(Default)]
struct Changes<'a> {
    new_namespaces: BTreeSet<&'a str>,
    /// The namespaces whose labels, limits or quotas are written.
    unsettled_namespaces: BTreeSet<&'a str>,
    definitions: BTreeSet<&'a str>,
}

impl<'a> Changes<'a> {
    fn of(steps: &'a [Step]) -> Self {
        let mut changes = Self::default();
        for Step { copy, action, .. } in steps {
            match copy.kind() {
                Kind::Namespace => {
                    changes.unsettled_namespaces.insert(copy.name());
                    if *action == Action::Create {
                        changes.new_namespaces.insert(copy.name());
                    }
                }
                Kind::LimitRange | Kind::Quota => {
                    changes.unsettled_namespaces.extend(copy.namespace());
                }
                Kind::Definition => drop(changes.definitions.insert(copy.name())),
                _ => {}
            }
        }
        changes
    }

    /// Returns an objection if the target will refuse the object in the real run too, or cannot say.
    async fn try_creation(
        &self,
        client: &Client,
        copy: &Object,
    ) -> anyhow::Result<Option<Objection>> {
        if self.definitions.contains(copy.resource.name().as_str()) {
            return Ok(None);
        }

        let is_in = |names: &BTreeSet<&str>| copy.namespace().is_some_and(|it| names.contains(it));
        let mut trial = copy.clone();
        trial.metadata.owner_references = None;
        if is_in(&self.new_namespaces) {
            trial.metadata.namespace = Some(STAND_IN_NAMESPACE.to_owned());
        }

        let counts = if is_in(&self.unsettled_namespaces) {
            is_invalid_anywhere
        } else {
            is_lasting
        };
        let Some(status) = dry_run(client, trial).await? else {
            return Ok(None);
        };

        let reason = status.message.trim().to_owned();
        if is_no_verdict(&status) {
            Ok(Some(Objection::Unchecked(reason)))
        } else {
            Ok(counts(&status).then_some(Objection::Refused(reason)))
        }
    }
}

/// Returns an objection for each object that the target refuses, or cannot judge.
pub(crate) async fn try_creations(
    client: &Client,
    steps: &[Step],
) -> anyhow::Result<BTreeMap<Key, Objection>> {
    let changes = Changes::of(steps);
    let creations = steps.iter().filter(|step| step.action == Action::Create);
    let copies: Vec<&Object> = creations.map(|step| &step.copy).collect();
    let trials = copies.iter().map(|copy| changes.try_creation(client, copy));

    let mut objections = BTreeMap::new();
    for (copy, answer) in copies.iter().zip(concurrently(trials).await) {
        let key = copy.key();
        if let Some(objection) =
            answer.with_context(|| format!("cannot try {key} in the target"))?
        {
            objections.insert(key, objection);
        }
    }
    Ok(objections)
}

/// Like the real run, this gives up the addresses that the target refuses.
async fn dry_run(client: &Client, mut object: Object) -> anyhow::Result<Option<Status>> {
    loop {
        let request = store_request(&object, None, "&dryRun=All")?;
        let Err(error) = send::<Value>(client, request).await else {
            return Ok(None);
        };
        let Some(status) = refusal(&error) else {
            return Err(error);
        };

        if give_up_addresses(&mut object, &error).is_empty() {
            return Ok(Some(status.clone()));
        }
    }
}

/// Whether the target has not judged the object at all, as when a webhook is down.
fn is_no_verdict(status: &Status) -> bool {
    matches!(status.code, 401 | 429 | 500..)
}

/// Whether a refusal is neither a passing one, nor about a missing account or class.
fn is_lasting(status: &Status) -> bool {
    // Admission tells these apart only by its words: "not found", and "no … was found".
    let lacks_another_object = status.message.ends_with(" found");
    matches!(status.code, 400 | 413 | 422) || (status.code == 403 && !lacks_another_object)
}

/// Whether a refusal comes from validation, and not from a webhook, a policy or a namespace's label.
fn is_invalid_anywhere(status: &Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    match status.code {
        400 => !status.message.starts_with("admission webhook"),
        413 => true,
        422 => causes.any(|it| !it.field.is_empty() && !it.field.ends_with(".adminAccess")),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_counts_unless_the_copy_could_lift_it() {
        for (code, message, field, lasting, anywhere) in [
            (422, "is invalid", "spec.ipFamilyPolicy", true, true),
            (400, "strict decoding error", "", true, true),
            (422, "ValidatingAdmissionPolicy denied", "", true, false),
            (400, "admission webhook denied", "", true, false),
            (422, "is invalid", "exactly.adminAccess", true, false),
            (403, "violates PodSecurity", "", true, false),
            (403, "serviceaccount \"a\" not found", "", false, false),
            (
                403,
                "no PriorityClass with name a was found",
                "",
                false,
                false,
            ),
            (409, "already exists", "", false, false),
        ] {
            let details = json!({"causes": [{"field": field}]});
            let status = json!({"code": code, "message": message, "details": details});
            let status = serde_json::from_value(status).unwrap();

            assert_eq!(is_lasting(&status), lasting, "{message}");
            assert_eq!(is_invalid_anywhere(&status), anywhere, "{message}");
            assert!(!is_no_verdict(&status), "{message}");
        }
    }
}
