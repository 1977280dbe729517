//! Removes the copies of a volume that a move has left behind: the old copy after a success, and
//! the new copy after a failure.
//!
//! Their nodes treat them like deleted volumes, and so keep them for a while unless the volume or
//! its StorageClass forbids that.

use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_admin::api::{self, list};
use kontiki_rules::local_volumes::{directory_of, forbids_keeping};
use kube::Client;
use serde_json::Value;

use super::plan::{Plan, is_wanted};
use crate::commands::inspect::status::volumes::{path_on, stored_everywhere};

/// A directory on a node that holds a copy of the volume.
struct Location {
    node: String,
    directory: String,
}

/// The nodes' answers to the question where the volume has copies.
#[derive(Default)]
struct Survey {
    copies: Vec<Location>,
    /// The failure of the last node that has not answered.
    failure: Option<anyhow::Error>,
}

/// Only warns of a failure, because a leftover copy costs nothing but space.
pub async fn remove(client: &Client, plan: &Plan) {
    if let Err(error) = try_to_remove(client, plan).await {
        eprintln!("A copy that is not in use may be left, until you repeat the command: {error:#}");
    }
}

async fn try_to_remove(client: &Client, plan: &Plan) -> Result<()> {
    let Survey { copies, failure } = survey(client, plan).await?;

    // The volumes are read after the nodes. A directory that was listed, and is not wanted now,
    // never will be.
    let volume: PersistentVolume = api::get(client, &plan.volume_path()).await?;
    let is_in_use = |copy: &Location| directory_of(&volume) == Some(&copy.directory);

    // After the restore of an older backup, another copy may be the only one.
    if copies.iter().any(is_in_use) {
        let kept_for = may_keep(client, &volume).await?.then(|| plan.claim_key());
        let volumes: Vec<PersistentVolume> = list(client, "v1/persistentvolumes", "").await?;

        for copy in &copies {
            if !is_in_use(copy) && !is_wanted(&copy.directory, &volumes) {
                delete(client, copy, kept_for.as_deref()).await?;
            }
        }
    }
    failure.map_or(Ok(()), Err)
}

async fn survey(client: &Client, plan: &Plan) -> Result<Survey> {
    let nodes: Vec<Node> = list(client, "v1/nodes", "").await?;

    let mut survey = Survey::default();
    for (node, answer) in stored_everywhere(client, &nodes).await {
        match answer {
            Ok(stored) => {
                let copies = stored
                    .into_iter()
                    .filter(|volume| volume.kept.is_none() && plan.names_copy(&volume.directory))
                    .map(|volume| Location {
                        node: node.clone(),
                        directory: volume.directory,
                    });
                survey.copies.extend(copies);
            }
            Err(failure) => survey.failure = Some(anyhow!("node {node}: {failure}")),
        }
    }
    Ok(survey)
}

async fn may_keep(client: &Client, volume: &PersistentVolume) -> Result<bool> {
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

/// The node keeps the copy in the name of the claim `kept_for`. Without a claim, it deletes the
/// data at once.
async fn delete(client: &Client, copy: &Location, kept_for: Option<&str>) -> Result<()> {
    let path = format!("{}/{}", path_on(&copy.node), api::encoded(&copy.directory));
    let path = api::with_query(&path, &[("keep", kept_for.unwrap_or_default())]);

    api::send::<Value>(client, http::Request::delete(path), Vec::new()).await?;
    Ok(())
}
