//! Removes what the benchmark has created in a cluster.
//!
//! It keeps no list, because a process that was killed has none either: everything carries
//! [`LABEL`], or is in a namespace that does.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use serde::Deserialize;

use super::admission::{BINDINGS, POLICIES, WEBHOOKS};
use super::api::DEFINITIONS;
use super::client::{Client, Verb, WAIT_TIMEOUT, is_not_found};
use super::devices::{CLASSES, SLICES, claims_path};
use super::nodes::{LEASES, NODES};
use super::turn::concurrently;

/// Its value tells one invocation's objects from another's. It is also the key of the simulated
/// nodes' taint.
pub(crate) const LABEL: &str = "kontiki/bench";
/// The name of every object with [`LABEL`] contains this. Both must hold for it to be removed.
pub(crate) const PREFIX: &str = "kontiki-bench-";
/// No agent is there to confirm that a simulated pod has stopped.
pub(crate) const AT_ONCE: &str =
    r#"{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":0}"#;
const NAMESPACES: &str = "/api/v1/namespaces";
const PAGE: u32 = 2000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RETRIES_MAX: u32 = 10;

/// Objects that still exist, and those of them that were not already terminating.
struct Count {
    found: usize,
    deleted: usize,
}

#[derive(Deserialize)]
struct List {
    items: Option<Vec<Item>>,
}

#[derive(Deserialize)]
struct Item {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    deletion_grace_period_seconds: Option<i64>,
    deletion_timestamp: Option<String>,
}

/// Removes the objects of `owner`, or of all invocations, and returns when they are gone.
pub(crate) async fn run(client: &Client, owner: Option<&str>) -> Result<()> {
    let selector = owner.map_or(format!("labelSelector={LABEL}"), |owner| {
        format!("labelSelector={LABEL}%3D{owner}")
    });
    let mut fewest = usize::MAX;
    let mut progress_at = Instant::now();
    let mut failures = 0;

    loop {
        match pass(client, &selector).await {
            Ok(Count { found: 0, .. }) => return Ok(()),
            Ok(Count { found, deleted }) => {
                if deleted > 0 || found < fewest {
                    fewest = found;
                    progress_at = Instant::now();
                    failures = 0;
                }
                ensure!(
                    progress_at.elapsed() < WAIT_TIMEOUT,
                    "{found} objects are not going away"
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) if failures == RETRIES_MAX => return Err(error),
            // A server that is overloaded or restarts must not leave the rest behind.
            Err(_) => {
                failures += 1;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Deletes a page of each kind. One kind's failure does not spare the others.
async fn pass(client: &Client, selector: &str) -> Result<Count> {
    let mut pages = Vec::new();
    // Namespaces go early, so that no pod is replaced. So do nodes, before they are missed.
    for path in [
        WEBHOOKS,
        BINDINGS,
        POLICIES,
        NAMESPACES,
        NODES,
        LEASES,
        SLICES,
        CLASSES,
        DEFINITIONS,
    ] {
        pages.push(delete_page(client, path, Some(selector)).await);
    }

    // The namespace's controller would delete one pod at a time, and wait for the agents of bound
    // ones.
    for Metadata { name, .. } in list(client, NAMESPACES, Some(selector)).await? {
        for path in [
            format!("/apis/apps/v1/namespaces/{name}/deployments"),
            format!("/apis/apps/v1/namespaces/{name}/replicasets"),
            format!("{NAMESPACES}/{name}/services"),
            format!("{NAMESPACES}/{name}/pods"),
            claims_path(&name),
            format!("{NAMESPACES}/{name}/configmaps"),
        ] {
            pages.push(delete_page(client, &path, None).await);
        }
    }

    let pages = pages.into_iter().collect::<Result<Vec<Count>>>()?;
    Ok(Count {
        found: pages.iter().map(|page| page.found).sum(),
        deleted: pages.iter().map(|page| page.deleted).sum(),
    })
}

async fn delete_page(client: &Client, path: &str, selector: Option<&str>) -> Result<Count> {
    let mut objects = list(client, path, selector).await?;
    let found = objects.len();
    // Deleting again shortens a grace period, but does not hurry a finalizer.
    objects.retain(|object| {
        object.deletion_timestamp.is_none() || object.deletion_grace_period_seconds > Some(0)
    });

    let delete = async |number: u32| {
        let path = format!("{path}/{}", objects[number as usize].name);
        match client.send(Verb::Delete, &path, AT_ONCE).await {
            Err(error) if !is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    };
    concurrently("cleaning up", objects.len() as u32, delete).await?;
    Ok(Count {
        found,
        deleted: objects.len(),
    })
}

async fn list(client: &Client, path: &str, selector: Option<&str>) -> Result<Vec<Metadata>> {
    let path = format!("{path}?limit={PAGE}&{}", selector.unwrap_or_default());
    let items = match client
        .exchange::<List>(Verb::ListMetadata, &path, Bytes::new())
        .await
    {
        // An older cluster has no admission policies or devices.
        Err(error) if is_not_found(&error) => None,
        list => list?.items,
    };

    let objects = items.into_iter().flatten().map(|item| item.metadata);
    Ok(objects
        .filter(|object| selector.is_none() || object.name.contains(PREFIX))
        .collect())
}
