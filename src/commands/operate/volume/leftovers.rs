//! Disposes of the copies that a move or a restore has put out of use.
//!
//! Their nodes set most of them aside unasked. These requests are for a volume whose data must be
//! gone at once, for a node that could write no record, and for a person's choice.

use std::time::{Duration, Instant};

use anyhow::Result;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_admin::api::{self, Failure, list};
use kontiki_rules::local_volumes::{Form, Verdict, forbids_keeping};
use kube::Client;
use serde_json::Value;

use super::plan::Plan;
use crate::commands::inspect::status::volumes::holdings::{Found, Holdings, copy_path};

/// How long a node may take to clean up after a pod that is gone from the API.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Follows a move. Only warns of a failure, because a leftover copy costs nothing but space.
///
/// `attempt` is the directory into which this command has copied the volume, or has tried to.
pub async fn remove(client: &Client, plan: &Plan, attempt: &str) {
    if let Err(error) = try_to_remove(client, plan, attempt).await {
        eprintln!("A copy that is not in use may be left; see `kontiki volume list`: {error:#}");
    }
}

async fn try_to_remove(client: &Client, plan: &Plan, attempt: &str) -> Result<()> {
    let holdings = Holdings::read(client).await?;
    let copies: Vec<Found<'_>> = holdings.copies_of(&plan.volume).collect();
    // Without the copy in use, another may be the only one.
    let Some(in_use) = copies.iter().find(|it| it.verdict == Verdict::InUse) else {
        return Ok(());
    };
    let successor = &in_use.copy.name;
    let keeps = may_keep(client, plan).await?;

    // A node without a record cannot know what this command knows: which copy it has made obsolete.
    let obsolete = if successor == attempt {
        Some(plan.source_directory.as_str())
    } else {
        (*successor == plan.source_directory).then_some(attempt)
    };
    for found in &copies {
        let is_plain = found.copy.form == Form::Plain;
        let is_left = match found.verdict {
            Verdict::Kept => is_plain || !keeps,
            Verdict::Conflict(_) => {
                let is_unrecorded = found.copy.record.is_none();
                let may_decide = successor == attempt || found.answer.is_older;
                is_plain && is_unrecorded && may_decide && obsolete == Some(&found.copy.name)
            }
            Verdict::InUse | Verdict::Arriving | Verdict::Unclaimed => false,
        };
        if is_left {
            dismiss(client, found, successor, keeps).await?;
        }
    }
    Ok(())
}

async fn may_keep(client: &Client, plan: &Plan) -> Result<bool> {
    let volume: PersistentVolume = api::get(client, &plan.volume_path()).await?;
    let class_name = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.as_ref());
    let classes: Vec<StorageClass> = list(client, "storage.k8s.io/v1/storageclasses", "").await?;
    let class = classes
        .iter()
        .find(|class| class.metadata.name.as_ref() == class_name);

    let is_forbidden = forbids_keeping(&volume.metadata)
        || class.is_some_and(|class| forbids_keeping(&class.metadata));
    Ok(!is_forbidden)
}

/// Tells the copy's node that the volume now is the directory `successor`. The node `keeps` the
/// copy for a day, or deletes it at once.
pub async fn dismiss(
    client: &Client,
    found: &Found<'_>,
    successor: &str,
    keeps: bool,
) -> Result<(), Failure> {
    let path = if found.answer.is_older {
        let claim = found.claim().filter(|_| keeps).unwrap_or_default();
        api::with_query(
            &copy_path(found.node, &found.copy.name, ""),
            &[("keep", claim)],
        )
    } else {
        let query = [("successor", successor), ("keep", &keeps.to_string())];
        api::with_query(&found.path("/dismiss"), &query)
    };

    let begun = Instant::now();
    loop {
        match api::send::<Value>(client, http::Request::delete(&path), Vec::new()).await {
            Err(failure) if failure.code == Some(409) && begun.elapsed() < BUSY_TIMEOUT => {
                tokio::time::sleep(BUSY_POLL_INTERVAL).await;
            }
            // The node has set the copy aside meanwhile.
            Err(failure) if failure.code == Some(404) && keeps => return Ok(()),
            answer => return answer.map(drop),
        }
    }
}
