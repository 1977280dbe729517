//! The local volumes of each node: those in use from the API, and kept ones from the nodes.
//!
//! `kontiki status` shows both, and `member remove` names those of one machine.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::{self, Failure};
use kontiki_admin::text::{age, size, titled_table};
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::local_volumes::{
    Kept, Move, StoredVolume, claim_of, directory_of, host_of, node_of,
};
use kontiki_rules::text::escaped;
use kube::{Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(5);
/// `status` waits this long for a node's volumes. It is less than [`TIMEOUT`], so that a silent
/// node does not cost the answers of the others.
const SURVEY_NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// A command that depends on a node's answer waits this long, which allows for a slow link.
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
const NODES_AT_ONCE: usize = 32;
/// Further claims of a node, and further kept volumes, are only counted.
const SHOWN_MAX: usize = 10;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Volumes {
    /// The claims of each node, as `NAMESPACE/NAME`.
    claims: BTreeMap<String, Vec<String>>,
    /// By claim, the node that its volume is moving to.
    moving: BTreeMap<String, String>,
    /// The largest first.
    kept: Vec<KeptVolume>,
}

#[derive(Debug, Serialize)]
struct KeptVolume {
    node: String,
    claim: Option<String>,
    directory: String,
    #[serde(flatten)]
    kept: Kept,
}

/// All objects of a collection such as `v1/pods`.
pub async fn list<K: DeserializeOwned>(
    client: &Client,
    collection: &str,
    namespace: &str,
) -> Result<Vec<K>, Failure> {
    #[derive(Deserialize)]
    struct List<K> {
        items: Vec<K>,
    }

    let list: List<K> = api::get(client, &api::collection_path(collection, namespace)).await?;
    Ok(list.items)
}

pub fn path_on(node: &str) -> String {
    format!("{}/proxy/volumes", api::object_path("v1/nodes", "", node))
}

/// Asks a node for its volumes. An agent of release 0.4.0 answers with 404.
pub async fn stored_on(client: &Client, node: &str) -> Result<Vec<StoredVolume>, Failure> {
    stored_within(NODE_TIMEOUT, client, node).await
}

async fn stored_within(
    limit: Duration,
    client: &Client,
    node: &str,
) -> Result<Vec<StoredVolume>, Failure> {
    let answer = timeout(limit, api::get(client, &path_on(node))).await;
    answer.map_err(|_| Failure::unanswered("it does not answer"))?
}

/// Asks each node that has a directory for volumes, and returns the answers by node.
pub async fn stored_everywhere(
    client: &Client,
    nodes: &[Node],
) -> BTreeMap<String, Result<Vec<StoredVolume>, Failure>> {
    stored_everywhere_within(NODE_TIMEOUT, client, nodes).await
}

async fn stored_everywhere_within(
    limit: Duration,
    client: &Client,
    nodes: &[Node],
) -> BTreeMap<String, Result<Vec<StoredVolume>, Failure>> {
    let ask = async |name: String| match stored_within(limit, client, &name).await {
        Err(Failure {
            code: Some(404), ..
        }) => (name, Ok(Vec::new())),
        stored => (name, stored),
    };
    let agents = nodes
        .iter()
        .filter(|node| node.annotations().contains_key(VOLUME_DIRECTORY));
    let answers = futures::stream::iter(agents.map(|node| ask(node.name_any())));
    answers.buffer_unordered(NODES_AT_ONCE).collect().await
}

impl Volumes {
    /// Collects the volumes, without the kept volumes of nodes that are not ready, or that the user
    /// may not ask.
    pub async fn survey(api: Option<kube::Config>) -> Option<Self> {
        let client = super::survey::client(api?).ok()?;
        let (mut volumes, mut nodes) = Self::in_use(&client).await.ok()?;

        nodes.retain(|node| {
            let mut conditions = node
                .status
                .iter()
                .flat_map(|status| status.conditions.iter().flatten());
            conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
        });
        let asking = stored_everywhere_within(SURVEY_NODE_TIMEOUT, &client, &nodes);
        let answers = timeout(TIMEOUT, asking).await;
        for (node, stored) in answers.unwrap_or_default() {
            let kept = |StoredVolume {
                            directory,
                            claim,
                            kept,
                        }| {
                Some(KeptVolume {
                    node: node.clone(),
                    claim,
                    directory,
                    kept: kept?,
                })
            };
            volumes
                .kept
                .extend(stored.into_iter().flatten().filter_map(kept));
        }
        volumes
            .kept
            .sort_by_key(|volume| std::cmp::Reverse(volume.kept.bytes));
        Some(volumes)
    }

    async fn in_use(client: &Client) -> Result<(Self, Vec<Node>)> {
        let lists = async {
            tokio::try_join!(
                list::<PersistentVolume>(client, "v1/persistentvolumes", ""),
                list::<Node>(client, "v1/nodes", "")
            )
        };
        let (all, nodes) = timeout(TIMEOUT, lists)
            .await
            .context("the API server does not answer")??;

        let mut volumes = Self::default();
        for volume in all.iter().filter(|volume| directory_of(volume).is_some()) {
            // A volume whose Node is gone is listed under the name that it waits for.
            let node = node_of(volume, &nodes).map(|node| node.name_any());
            let node = node.unwrap_or_else(|| host_of(volume).unwrap_or_default().to_owned());
            let claim = claim_of(volume).unwrap_or_else(|| volume.name_any());

            volumes
                .moving
                .extend(Move::of(volume).map(|to| (claim.clone(), to.node)));
            volumes.claims.entry(node).or_default().push(claim);
        }
        volumes.claims.values_mut().for_each(|claims| claims.sort());
        Ok((volumes, nodes))
    }

    /// Empty for a cluster without local volumes.
    pub fn text(&self, now: Timestamp) -> String {
        let mut text = String::new();
        if !self.claims.is_empty() {
            let rows = self
                .claims
                .iter()
                .map(|(node, claims)| [node.clone(), some_of(claims)]);
            text += &format!("\n{}", titled_table(["NODE", "LOCAL CLAIMS"], rows));
        }
        for (claim, node) in &self.moving {
            text += &format!(
                "{}\n",
                escaped(&format!("{claim} is being moved to {node}."))
            );
        }
        if self.kept.is_empty() {
            return text;
        }

        let row = |KeptVolume {
                       node,
                       claim,
                       directory,
                       kept,
                   }: &KeptVolume| {
            [
                node.clone(),
                claim.as_ref().unwrap_or(directory).clone(),
                kept.bytes.map_or("-".to_owned(), size),
                age(kept.until.as_second() - now.as_second()),
            ]
        };
        let rows = self.kept.iter().take(SHOWN_MAX).map(row);
        let table = titled_table(["NODE", "KEPT VOLUME OF", "SIZE", "DELETED IN"], rows);
        let bytes = self
            .kept
            .iter()
            .filter_map(|volume| volume.kept.bytes)
            .fold(0, u64::saturating_add);
        format!(
            "{text}\n{table}Kept volumes: {}, with {}.\n",
            self.kept.len(),
            size(bytes)
        )
    }
}

/// What the user has to know before the node's machine is retired. Empty if it has no volumes.
pub async fn retirement_note(client: Result<Client>, node: &str) -> String {
    let found = async { Volumes::in_use(&client?).await };
    let note = match found.await {
        Ok((volumes, _)) => volumes.claims.get(node).map(|claims| {
            format!(
                "Node {node} holds the local claims {}. Before you retire the machine, run \
                 `kontiki volume move -n NAMESPACE CLAIM --to NODE` for each.",
                some_of(claims)
            )
        }),
        Err(error) => Some(format!(
            "Cannot tell whether node {node} holds local claims: {error}"
        )),
    };
    note.map_or(String::new(), |note| format!("\n{}", escaped(&note)))
}

fn some_of(claims: &[String]) -> String {
    let (shown, further) = claims.split_at(claims.len().min(SHOWN_MAX));
    match further.len() {
        0 => shown.join(", "),
        count => format!("{} and {count} more", shown.join(", ")),
    }
}
