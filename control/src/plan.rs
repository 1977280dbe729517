//! `kontiki plan`: what applying some objects would do, without doing it.
//!
//! The API server judges each object in a dry run ([`dry_run`]). The results go into a copy of the
//! cluster ([`sandbox`]), on which the real controllers and the real scheduler run until they have
//! nothing left to do ([`simulation`]). Pods become ready at once there, and never end.

mod dry_run;
mod removals;
mod sandbox;
mod simulation;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use kontiki_informers::resource::Resource;
use kontiki_informers::untyped::Untyped;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_schema::typed;
use kube::Client;
use serde::Deserialize;
use serde_json::{Value, json};

use self::dry_run::{Answer, DryRun, get};
use self::sandbox::{Sandbox, built_in};
use self::simulation::Simulation;
use crate::clock;
use crate::history::delta::{essence, mask};

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub objects: Vec<Planned>,
    pub workloads: Vec<Workload>,
    /// What would be refused, or stay pending.
    pub problems: Vec<String>,
    /// What could not be checked.
    pub notes: Vec<String>,
    /// Why the pods could not be foreseen.
    pub failure: Option<String>,
}

/// An object of the input. Both versions are masked.
#[derive(Clone, Debug)]
pub struct Planned {
    /// `Deployment shop/web`.
    pub title: String,
    /// `null` for a new object.
    pub before: Value,
    pub after: Value,
    pub changes: bool,
}

/// What happens to the pods of one controller, or to a pod without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    pub title: String,
    pub created: Vec<Placement>,
    pub deleted: Vec<Placement>,
    /// With the workloads that they make room for.
    pub preempted: Vec<(Placement, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub pod: String,
    pub node: Option<String>,
}

/// `namespace` is for objects that name none.
///
/// # Errors
/// If the API server cannot be asked.
#[inline(never)]
pub fn plan<'a>(
    client: &'a Client,
    objects: Vec<Value>,
    namespace: &'a str,
) -> BoxFuture<'a, kube::Result<Plan>> {
    // An `async fn` is compiled in the crate that awaits it: this one would be optimised for speed
    // with the program.
    Box::pin(async move {
        let (mut dry_run, mut answers) = (DryRun::new(client, namespace, &objects), Vec::new());
        for object in objects {
            answers.push(dry_run.submit(object).await?);
        }
        let (mut sandbox, mut failure) = (Sandbox::new(clock::timestamp()), None);
        match copy_cluster(client, &answers, &mut sandbox).await {
            Err(kube::Error::Api(status)) if status.code == 403 => failure = Some(status.message),
            copied => copied?,
        }
        Ok(foresee(sandbox, answers, failure))
    })
}

fn foresee(mut sandbox: Sandbox, answers: Vec<Answer>, failure: Option<String>) -> Plan {
    let mut plan = Plan::default();
    sandbox.changes.clear();
    for answer in answers {
        let title = title(
            text(&answer.given, "/kind"),
            typed::metadata(&answer.given).namespace(),
            typed::metadata(&answer.given).name(),
        );
        match carry_out(&mut sandbox, &answer, &mut plan) {
            Ok(result) => {
                let mut before = answer.live.as_ref().map(essence).unwrap_or_default();
                // Defaults would bury what the file says.
                let mut after = essence(if answer.live.is_some() {
                    &result
                } else {
                    &answer.given
                });
                // kubectl's copy is no change, but a Secret's values are compared before they are
                // hidden.
                mask(false, &mut before, &mut after);
                let changes = before != after;
                mask(answer.given["kind"] == "Secret", &mut before, &mut after);
                plan.objects.push(Planned {
                    title,
                    before,
                    after,
                    changes,
                });
            }
            Err(why) => plan
                .problems
                .push(format!("{title} would be refused: {why}")),
        }
    }
    if failure.is_none() {
        Simulation::new(&mut sandbox).run(&mut plan);
    }
    Plan { failure, ..plan }
}

/// Puts an object into the sandbox. Returns it as it would be stored.
fn carry_out(sandbox: &mut Sandbox, answer: &Answer, plan: &mut Plan) -> Result<Value, String> {
    let (given, namespace) = (&answer.given, typed::metadata(&answer.given).namespace());
    let kind = answer.resource.as_ref().and_then(built_in);
    let result = match &answer.result {
        Ok(result) => result.clone(),
        Err(dry_run::Refusal::Final(why)) => return Err(why.clone()),
        Err(dry_run::Refusal::Premature { needs, is_planned }) => {
            let (list, line) = match is_planned {
                true => (
                    &mut plan.notes,
                    format!("webhooks and policies were not asked about objects that need {needs}"),
                ),
                false => (&mut plan.problems, format!("{needs} does not exist")),
            };
            if !list.contains(&line) {
                list.push(line);
            }
            if !is_planned && !sandbox.has_namespace(namespace) {
                sandbox.create(
                    &Resource::NAMESPACE,
                    "",
                    json!({"metadata": {"name": namespace}}),
                )?;
            }
            return match (kind, &answer.resource) {
                (Some(_), Some(resource)) if answer.live.is_none() => {
                    sandbox.create(resource, namespace, given.clone())
                }
                _ => Ok(given.clone()),
            };
        }
    };
    if let Some((resource, kind)) = answer.resource.as_ref().zip(kind)
        && answer
            .live
            .as_ref()
            .is_none_or(|live| essence(live) != essence(&result))
    {
        sandbox.check_quota(kind, answer.live.as_ref(), &result)?;
        sandbox.put(resource, result.clone());
    }
    Ok(result)
}

/// Reads what the answers can affect. Objects without pods need only the rights of their namespace.
async fn copy_cluster(
    client: &Client,
    answers: &[Answer],
    sandbox: &mut Sandbox,
) -> kube::Result<()> {
    let changes = |answer: &&Answer| match (&answer.live, &answer.result) {
        (Some(live), Ok(result)) => essence(live) != essence(result),
        _ => true,
    };
    let changed = || {
        answers
            .iter()
            .filter(changes)
            .filter_map(|answer| Some((answer.resource.as_ref()?, &answer.given)))
    };
    let has_pods = changed().any(|(resource, _)| sandbox::WORKLOADS.contains(resource));
    for namespace in
        BTreeSet::from_iter(changed().map(|(_, object)| typed::metadata(object).namespace()))
    {
        if namespace.is_empty() {
            continue;
        }
        let quotas = match list(client, &Resource::RESOURCE_QUOTA.path(namespace)).await {
            Err(kube::Error::Api(status)) if status.code == 403 => Vec::new(),
            quotas => quotas?,
        };
        let is_limited = !quotas.is_empty()
            || changed().any(|(resource, _)| *resource == Resource::RESOURCE_QUOTA);
        quotas
            .into_iter()
            .for_each(|quota| sandbox.put(&Resource::RESOURCE_QUOTA, quota));
        let made = [
            Resource::POD,
            Resource::PERSISTENT_VOLUME_CLAIM,
            Resource::REPLICA_SET,
        ];
        let own = changed()
            .map(|(resource, _)| resource)
            .chain(made.iter().filter(|_| has_pods));
        for resource in
            BTreeSet::from_iter(own.filter(|resource| is_limited && resource.namespaced))
        {
            sandbox.count(
                resource,
                namespace,
                &list(client, &resource.path(namespace)).await?,
            );
        }
    }
    if !has_pods {
        return Ok(());
    }
    for resource in sandbox::consulted() {
        list(client, &resource.path(""))
            .await?
            .into_iter()
            .for_each(|object| sandbox.put(&resource, object));
    }
    for resource in sandbox::WORKLOADS.iter().chain(&sandbox::SURROUNDINGS) {
        // Not as trees of JSON values, which would take gigabytes for a large cluster's pods.
        let objects: Items<Untyped> = get(client, &resource.path("")).await?;
        objects
            .items
            .into_iter()
            .for_each(|object| sandbox.feed(resource, object));
    }
    Ok(())
}

#[derive(Deserialize)]
struct Items<T> {
    items: Vec<T>,
}

async fn list(client: &Client, path: &str) -> kube::Result<Vec<Value>> {
    Ok(get::<Items<Value>>(client, path).await?.items)
}

fn title(kind: &str, namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        format!("{kind} {name}")
    } else {
        format!("{kind} {namespace}/{name}")
    }
}
