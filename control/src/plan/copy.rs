//! Reads into a [`Sandbox`] what the input can affect, as far as the user may read it.

use std::collections::BTreeSet;

use kontiki_informers::resource::Resource;
use kontiki_informers::untyped::Untyped;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::typed;
use kube::Client;
use serde::Deserialize;
use serde_json::Value;

use super::Plan;
use super::dry_run::{Answer, get};
use super::sandbox::{self, Sandbox};
use crate::clock;

/// What a copy has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    /// The copy has only the namespaces of the input: no nodes, classes or volumes.
    Namespaces,
}

/// Without the right to read even the input's namespaces, the plan gets a failure.
pub(super) async fn of_readable(
    client: &Client,
    answers: &[Answer],
    plan: &mut Plan,
) -> kube::Result<Sandbox> {
    let mut sandbox = Sandbox::new(clock::timestamp());
    match copy_affected(client, answers, &mut sandbox).await {
        Err(kube::Error::Api(status)) if status.code == 403 => {}
        copied => return copied.map(|()| sandbox),
    }

    let mut sandbox = Sandbox::new(clock::timestamp());
    sandbox.scope = Scope::Namespaces;
    match copy_affected(client, answers, &mut sandbox).await {
        Err(kube::Error::Api(status)) if status.code == 403 => plan.failure = Some(status.message),
        Err(error) => return Err(error),
        Ok(()) => plan.note(
            "you may not read the whole cluster, so it is unknown whether and where new pods fit, \
             and what happens to the pods of DaemonSets"
                .to_owned(),
        ),
    }
    Ok(sandbox)
}

/// Reads what the answers can affect. Objects without pods need only the rights of their namespace.
async fn copy_affected(
    client: &Client,
    answers: &[Answer],
    sandbox: &mut Sandbox,
) -> kube::Result<()> {
    let changed = || {
        answers
            .iter()
            .filter(|answer| answer.changes())
            .filter_map(|answer| Some((answer.resource.as_ref()?, &answer.given)))
    };
    let namespaces = changed().map(|(_, object)| typed::metadata(object).namespace());
    let namespaces: BTreeSet<_> = namespaces.filter(|name| !name.is_empty()).collect();
    let resources: BTreeSet<_> = changed().map(|(resource, _)| resource).collect();
    for &namespace in &namespaces {
        copy_quotas(client, namespace, &resources, sandbox).await?;
    }

    if !has_workload(&resources) {
        return Ok(());
    }

    if sandbox.scope == Scope::Namespaces {
        for namespace in namespaces {
            copy_namespace(client, namespace, sandbox).await?;
        }
        return Ok(());
    }

    copy_all_namespaces(client, sandbox).await
}

fn has_workload(changed: &BTreeSet<&Resource>) -> bool {
    sandbox::WORKLOADS
        .iter()
        .any(|workload| changed.contains(workload))
}

/// Reads the quotas of a namespace and, if one can apply, the objects that count against it.
async fn copy_quotas(
    client: &Client,
    namespace: &str,
    changed: &BTreeSet<&Resource>,
    sandbox: &mut Sandbox,
) -> kube::Result<()> {
    let quotas = match list(client, &Resource::RESOURCE_QUOTA.path(namespace)).await {
        Err(kube::Error::Api(status)) if status.code == 403 => Vec::new(),
        quotas => quotas?,
    };
    if quotas.is_empty() && !changed.contains(&Resource::RESOURCE_QUOTA) {
        return Ok(());
    }
    for quota in quotas {
        sandbox.put(&Resource::RESOURCE_QUOTA, quota);
    }

    // Quotas also count what the controllers of a workload create.
    let made = [
        Resource::POD,
        Resource::PERSISTENT_VOLUME_CLAIM,
        Resource::REPLICA_SET,
    ];
    let mut counted = changed.clone();
    if has_workload(changed) {
        counted.extend(&made);
    }

    for resource in counted.into_iter().filter(|resource| resource.namespaced) {
        let objects = list(client, &resource.path(namespace)).await?;
        sandbox.count(resource, namespace, &objects);
    }
    Ok(())
}

async fn copy_all_namespaces(client: &Client, sandbox: &mut Sandbox) -> kube::Result<()> {
    // Only extended resources depend on device classes, so a user who may not read those still
    // gets a plan.
    let classes = list(client, &Resource::DEVICE_CLASS.path("")).await;
    for class in classes.unwrap_or_default() {
        sandbox.put(&Resource::DEVICE_CLASS, class);
    }

    for resource in sandbox::consulted() {
        for object in list(client, &resource.path("")).await? {
            sandbox.put(&resource, object);
        }
    }
    for resource in sandbox::WORKLOADS.iter().chain(&sandbox::SURROUNDINGS) {
        // Not as trees of JSON values, which would take gigabytes for a large cluster's pods.
        let objects: Items<Untyped> = get(client, &resource.path("")).await?;
        for object in objects.items {
            sandbox.feed(resource, object);
        }
    }
    Ok(())
}

async fn copy_namespace(
    client: &Client,
    namespace: &str,
    sandbox: &mut Sandbox,
) -> kube::Result<()> {
    let object = get(
        client,
        &format!("{}/{namespace}", Resource::NAMESPACE.path("")),
    )
    .await?;
    sandbox.put(&Resource::NAMESPACE, object);

    let resources = sandbox::consulted()
        .chain(sandbox::WORKLOADS)
        .chain(sandbox::SURROUNDINGS);
    for resource in resources.filter(|resource| resource.namespaced) {
        for object in list(client, &resource.path(namespace)).await? {
            // Without nodes, their controller would delete them all.
            let mut owners = typed::metadata(&object).owner_references().iter();
            if !owners.any(|owner| KindName::DaemonSet.is(owner.kind())) {
                sandbox.put(&resource, object);
            }
        }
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
