//! Sends each new object to the target as a dry run, to learn which it would refuse.
//!
//! The target still lacks what the copy brings, such as accounts and definitions. So only an
//! invalid object counts, and one of a new namespace is tried in the namespace `default`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use kube::Client;
use serde_json::Value;

use super::writing::{give_up_addresses, store_request};
use super::{concurrently, refusal, send};
use crate::object::{Key, Kind, Object};
use crate::plan::{Action, Step};

const STAND_IN_NAMESPACE: &str = "default";

/// Returns the target's reason for each object that it refuses.
pub(crate) async fn try_creations(
    client: &Client,
    steps: &[Step],
) -> anyhow::Result<BTreeMap<Key, String>> {
    let creations = steps.iter().filter(|step| step.action == Action::Create);
    let copies: Vec<&Object> = creations.map(|step| &step.copy).collect();
    let namespaces = copies.iter().filter(|copy| copy.kind() == Kind::Namespace);
    let new_namespaces: BTreeSet<&str> = namespaces.map(|copy| copy.name()).collect();

    let trials = copies.iter().map(|&copy| async {
        let mut trial = copy.clone();
        trial.metadata.owner_references = None;
        if copy
            .namespace()
            .is_some_and(|name| new_namespaces.contains(name))
        {
            trial.metadata.namespace = Some(STAND_IN_NAMESPACE.to_owned());
        }
        invalidity(client, trial).await
    });

    let mut refused = BTreeMap::new();
    for (copy, answer) in copies.iter().zip(concurrently(trials).await) {
        let key = copy.key();
        if let Some(reason) = answer.with_context(|| format!("cannot try {key} in the target"))? {
            refused.insert(key, reason);
        }
    }
    Ok(refused)
}

async fn invalidity(client: &Client, mut object: Object) -> anyhow::Result<Option<String>> {
    loop {
        let request = store_request(&object, None, "&dryRun=All")?;
        let Err(error) = send::<Value>(client, request).await else {
            return Ok(None);
        };
        let Some(status) = refusal(&error) else {
            return Err(error);
        };

        if give_up_addresses(&mut object, &error).is_empty() {
            return Ok(matches!(status.code, 400 | 413 | 422).then(|| error.to_string()));
        }
    }
}
