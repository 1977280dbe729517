//! Writes a plan to the target, stage by stage.
//!
//! A copy takes up to three writes: the object; its field managers, with a mark of what the target
//! has stored; and the references to owners that come later. A creation cannot set the managers,
//! because it makes its author the manager of every field. The next plan notices which write is
//! missing, so a run may end anywhere.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kontiki_rules::text::escaped;
use kube::Client;
use kube::api::{GetParams, Patch, PatchParams};
use kube::core::Request;
use serde_json::{Value, json};

use super::{concurrently, refusal, send};
use crate::difference::Change;
use crate::limits::{ATTEMPTS_MAX, ESTABLISH_TIMEOUT, PROGRESS_INTERVAL, RETRY_DELAY};
use crate::object::{Key, Kind, Object};
use crate::plan::{self, Action, Decisions, FIELD_MANAGER, Step};
use crate::{mark, rewrite, services};

/// The manager of what is added to a written copy. It differs from [`FIELD_MANAGER`], whose
/// presence says that a copy is incomplete.
const LATE_MANAGER: &str = "kontiki-import-owners";

pub(crate) async fn write(client: Client, decisions: Decisions) -> anyhow::Result<()> {
    let mut writer = Writer {
        client,
        cluster: decisions.cluster,
        uids: decisions.uids,
        unlinked: Vec::new(),
        failures: BTreeMap::new(),
        lacking_claims: BTreeSet::new(),
    };

    for stage in decisions.steps.chunk_by(|a, b| a.stage == b.stage) {
        writer.copy_stage(stage).await;
        writer.link_ready().await;
    }

    conclude(&writer.failures, decisions.unread.len())
}

/// Prints the failures, and fails unless the copy is complete.
fn conclude(failures: &BTreeMap<Key, anyhow::Error>, unread: usize) -> anyhow::Result<()> {
    for (key, error) in failures {
        eprintln!("Failed: {}", escaped(&format!("{key}: {error:#}")));
    }

    ensure!(
        failures.is_empty() && unread == 0,
        "the copy is incomplete (failed objects: {}, kinds not listed: {unread}); remove the \
         causes, and run the command again",
        failures.len()
    );
    Ok(())
}

struct Writer<'a> {
    client: Client,
    cluster: String,
    /// The uid in the target for each uid in the source.
    uids: BTreeMap<String, String>,
    /// The written copies that may still lack a reference to an owner.
    unlinked: Vec<&'a Step>,
    failures: BTreeMap<Key, anyhow::Error>,
    /// The namespaces in which a claim has failed.
    lacking_claims: BTreeSet<Option<String>>,
}

/// What the target has after [`Writer::put`].
struct Written {
    uid: String,
    /// The annotations to add. There are none if the object was left as it was.
    marks: BTreeMap<String, String>,
}

impl<'a> Writer<'a> {
    /// Writes the steps of one stage, and prints the progress.
    async fn copy_stage(&mut self, steps: &'a [Step]) {
        let mut copied = 0;
        for batch in steps.chunks(PROGRESS_INTERVAL) {
            let results = concurrently(batch.iter().map(|step| self.copy(step))).await;

            for (step, result) in batch.iter().zip(results) {
                match result {
                    Ok(uid) => {
                        copied += 1;
                        self.note_copy(step, uid);
                    }
                    Err(error) => self.note_failure(step, error),
                }
            }
            println!("{}: {copied} of {}", batch[0].stage, steps.len());
        }
    }

    fn note_copy(&mut self, step: &'a Step, uid: String) {
        self.uids.insert(step.uid.clone(), uid);
        // Even an owner that is known by now may have been written after this copy.
        if !step.owners.is_empty() {
            self.unlinked.push(step);
        }
    }

    fn note_failure(&mut self, step: &Step, error: anyhow::Error) {
        self.failures.insert(step.copy.key(), error);
        if step.copy.kind() == Kind::Claim {
            self.lacking_claims
                .insert(step.copy.metadata.namespace.clone());
        }
    }

    /// Completes the references of each copy whose owners have all been written.
    async fn link_ready(&mut self) {
        let has_uid = |owner: &OwnerReference| self.uids.contains_key(&owner.uid);
        let ready: Vec<&Step> = self
            .unlinked
            .extract_if(.., |step| step.owners.iter().all(has_uid))
            .collect();

        let results = concurrently(ready.iter().map(|step| self.link(step))).await;
        for (step, result) in ready.iter().zip(results) {
            if let Err(error) = result {
                self.failures.insert(step.copy.key(), error);
            }
        }
    }

    /// Writes the object and its field managers, and returns the uid of the copy.
    async fn copy(&self, step: &Step) -> anyhow::Result<String> {
        let mut copy = step.copy.clone();
        ensure!(
            copy.kind() != Kind::StatefulSet
                || !self.lacking_claims.contains(&copy.metadata.namespace),
            "a claim of its namespace has failed, and it might make an empty one instead"
        );
        copy.metadata.owner_references = Some(self.owners(step));

        let mut action = step.action;
        if let Some(earlier) = &step.earlier {
            self.start_with(earlier, &copy, &step.uid).await?;
            action = Action::Update;
        }

        let written = loop {
            let error = match retry(|| self.put(&copy, action, &step.uid)).await {
                Ok(written) => break written,
                Err(error) => error,
            };
            let changes = give_up_addresses(&mut copy, &error);
            if changes.is_empty() {
                return Err(error);
            }
            for change in changes {
                println!("{}", escaped(&format!("{} {change}", copy.key())));
            }
        };

        self.restore_managers(step, &written)
            .await
            .context("cannot restore its field managers")?;

        if copy.kind() == Kind::Definition {
            let is_established = |it: &Object| it.has_condition("Established");
            self.await_state(&copy, is_established)
                .await
                .context("it is not established; its conditions say why")?;
        }
        Ok(written.uid)
    }

    /// Creates a StatefulSet in its earlier state, and waits until it has all its pods.
    async fn start_with(&self, earlier: &Object, copy: &Object, uid: &str) -> anyhow::Result<()> {
        let mut earlier = earlier.clone();
        earlier
            .metadata
            .owner_references
            .clone_from(&copy.metadata.owner_references);
        let written = retry(|| self.put(&earlier, Action::Create, uid)).await?;
        let marks = json!({"uid": written.uid, "annotations": written.marks});
        retry(|| self.patch(&earlier, LATE_MANAGER, &marks)).await?;

        // A pod that is created after the update would get the new template.
        let has_all_pods = |set: &Object| {
            let count = |pointer| set.fields.pointer(pointer).and_then(Value::as_i64);
            set.text("/status/currentRevision")
                .is_some_and(|name| !name.is_empty())
                && count("/status/currentReplicas").unwrap_or(0)
                    >= count("/spec/replicas").unwrap_or(1)
        };
        let started = self.await_state(&earlier, has_all_pods).await;
        started.context("it keeps its old template until all its pods exist")
    }

    /// Gives the copy its original's field managers, and its marks. The copy's `uid` keeps the
    /// patch from hitting a successor.
    async fn restore_managers(&self, step: &Step, written: &Written) -> anyhow::Result<()> {
        // An empty list would leave the managers as they are. One empty entry clears them.
        let managers = match step.managers.as_slice() {
            [] => json!([{}]),
            managers => json!(managers),
        };
        let patch =
            json!({"uid": written.uid, "managedFields": managers, "annotations": written.marks});

        match retry(|| self.patch(&step.copy, LATE_MANAGER, &patch)).await {
            // A workload has pruned this revision, or a Job has ended and expired.
            Err(error) if refusal(&error).is_some_and(|it| it.is_not_found()) => Ok(()),
            result => result,
        }
    }

    /// Creates or updates the copy of the original with this `uid`.
    async fn put(&self, copy: &Object, action: Action, uid: &str) -> anyhow::Result<Written> {
        let marked = |stored: Object| Written {
            uid: stored.uid().to_owned(),
            marks: mark::of_written(&stored, uid),
        };

        if action == Action::Create {
            match self.store(copy, None).await {
                // The namespace has got its default account, or an earlier run's write has arrived.
                Err(error) if refusal(&error).is_some_and(|it| it.is_already_exists()) => {}
                result => return result.map(marked),
            }
        }

        let present = self.get(copy).await?;
        ensure!(
            mark::is_replaceable(&present, &self.cluster),
            "the target has got another object of that name meanwhile, which stays"
        );
        let is_fixed = !plan::may_update(copy) || present.is_revision();
        if action == Action::Complete || is_fixed || mark::has_same_version(&present, copy) {
            return Ok(Written {
                uid: present.uid().to_owned(),
                marks: BTreeMap::new(),
            });
        }

        // The plan may have waited long for the user's answer.
        ensure!(
            !mark::is_edited(&present, uid),
            "it has changed in the target meanwhile, and stays as it is"
        );
        let update = rewrite::replacing(copy, &present);
        self.store(&update, Some(copy.name())).await.map(marked)
    }

    /// Returns the references to the step's owners that the target has by now.
    fn owners(&self, step: &Step) -> Vec<OwnerReference> {
        let translate = |owner: &OwnerReference| {
            let uid = self.uids.get(&owner.uid)?.clone();
            Some(OwnerReference {
                uid,
                ..owner.clone()
            })
        };
        step.owners.iter().filter_map(translate).collect()
    }

    /// Adds the owner references that the step's copy lacks.
    async fn link(&self, step: &Step) -> anyhow::Result<()> {
        let add_missing = || async {
            let present = self.get(&step.copy).await?;
            let mut missing = self.owners(step);
            missing.retain(|owner| present.owners().iter().all(|it| it.uid != owner.uid));
            if missing.is_empty() {
                return Ok(());
            }

            let owners = [present.owners(), &missing].concat();
            let patch = json!({
                "resourceVersion": present.metadata.resource_version,
                "ownerReferences": owners,
            });
            self.patch(&present, LATE_MANAGER, &patch).await
        };
        retry(add_missing).await.context("cannot set its owners")
    }

    async fn await_state(
        &self,
        object: &Object,
        is_reached: fn(&Object) -> bool,
    ) -> anyhow::Result<()> {
        let polling = async {
            while !is_reached(&self.get(object).await?) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Ok(())
        };
        match tokio::time::timeout(ESTABLISH_TIMEOUT, polling).await {
            Ok(result) => result,
            Err(_) => bail!("no change within {ESTABLISH_TIMEOUT:?}"),
        }
    }

    async fn get(&self, object: &Object) -> anyhow::Result<Object> {
        let request = requests(object).get(object.name(), &GetParams::default())?;
        let answer = send(&self.client, request).await?;
        Ok(Object::parse(object.resource.clone(), answer)?)
    }

    /// Creates the object, or replaces the target's object with the name `replaced`.
    async fn store(&self, object: &Object, replaced: Option<&str>) -> anyhow::Result<Object> {
        let answer = send(&self.client, store_request(object, replaced, "")?).await?;
        Ok(Object::parse(object.resource.clone(), answer)?)
    }

    async fn patch(&self, object: &Object, manager: &str, metadata: &Value) -> anyhow::Result<()> {
        let parameters = PatchParams {
            field_manager: Some(manager.to_owned()),
            ..PatchParams::default()
        };
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let request = requests(object).patch(object.name(), &parameters, &patch)?;
        send::<Value>(&self.client, request).await.map(drop)
    }
}

/// Builds the request of [`Writer::store`], with `more` at the end of its query.
pub(super) fn store_request(
    object: &Object,
    replaced: Option<&str>,
    more: &str,
) -> anyhow::Result<http::Request<Vec<u8>>> {
    let path = object.resource.path(object.namespace());
    // Validation is strict, because a field that the target does not know may be a guard.
    let query = format!("fieldManager={FIELD_MANAGER}&fieldValidation=Strict{more}");
    let request = match replaced {
        None => http::Request::post(format!("{path}?{query}")),
        Some(name) => http::Request::put(format!("{path}/{}?{query}", encoded(name))),
    };

    let request = request.header(http::header::CONTENT_TYPE, "application/json");
    Ok(request.body(serde_json::to_vec(&object.to_json())?)?)
}

fn requests(object: &Object) -> Request {
    Request::new(object.resource.path(object.namespace()))
}

/// Encodes a name for a path. The name of a role may have spaces and other signs.
fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Repeats an attempt after a conflict with a controller, and while the server is busy.
///
/// A write that may have taken effect is left to the next run. A repeated creation of a Service
/// would be refused the addresses of its own copy, and give them up.
async fn retry<T, F>(attempt: impl Fn() -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let may_pass = |error: &anyhow::Error| {
        refusal(error).is_some_and(|status| matches!(status.code, 409 | 429 | 503))
    };

    for count in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if may_pass(&error) => tokio::time::sleep(RETRY_DELAY * count).await,
            result => return result,
        }
    }
    attempt().await
}

/// Removes from a Service each address or port that the target has refused, and returns the
/// changes. After one, another attempt may succeed.
pub(super) fn give_up_addresses(service: &mut Object, error: &anyhow::Error) -> Vec<Change> {
    let Some(status) = refusal(error).filter(|_| service.kind() == Kind::Service) else {
        return Vec::new();
    };

    let causes = status.details.iter().flat_map(|details| &details.causes);
    causes
        .flat_map(|it| services::give_up(service, &it.field))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::Refusal;
    use super::*;

    #[tokio::test]
    async fn only_a_write_without_effect_is_repeated() {
        for (code, expected) in [(409, 2), (500, 1), (504, 1)] {
            let attempts = Cell::new(0);
            let attempt = || async {
                if attempts.replace(attempts.get() + 1) > 0 {
                    return Ok(());
                }
                Err(Refusal(kube::core::Status::failure("", "").with_code(code)).into())
            };

            let _ = retry(attempt).await;
            assert_eq!(attempts.get(), expected, "{code}");
        }
    }
}
