//! The local volumes of each node. The API lists the volumes in use, and the nodes list the volumes
//! that they keep after a deletion.
//!
//! `kontiki status` shows both kinds, `member remove` names the claims of one machine, and
//! `volume move` asks the nodes for their directories.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::{self, Failure, list};
use kontiki_admin::text::{age, size, titled_table};
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::local_volumes::{
    Kept, Move, StoredVolume, claim_of, directory_of, host_of, node_of,
};
use kontiki_rules::text::escaped;
use kube::{Client, ResourceExt as _};
use serde::Serialize;
use tokio::time::timeout;

use super::report::NodeRow;

/// How long `status` waits for the API's lists, and then for the answers of all nodes.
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
    /// The node to which each claim's volume is moving.
    moving: BTreeMap<String, String>,
    /// The largest volume comes first.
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

/// The API's objects from which the volumes in use follow.
struct Inventory {
    volumes: Vec<PersistentVolume>,
    nodes: Vec<Node>,
}

/// Returns the path under which the API server proxies a node's `/volumes`.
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
        Err(failure) if failure.code == Some(404) => (name, Ok(Vec::new())),
        stored => (name, stored),
    };
    let agents = nodes
        .iter()
        .filter(|node| node.annotations().contains_key(VOLUME_DIRECTORY));
    let answers = futures::stream::iter(agents.map(|node| ask(node.name_any())));
    answers.buffer_unordered(NODES_AT_ONCE).collect().await
}

impl Inventory {
    async fn read(client: &Client) -> Result<Self> {
        let lists = async {
            tokio::try_join!(
                list(client, "v1/persistentvolumes", ""),
                list(client, "v1/nodes", "")
            )
        };
        let (volumes, nodes) = timeout(TIMEOUT, lists)
            .await
            .context("the API server does not answer")??;
        Ok(Self { volumes, nodes })
    }
}

impl Volumes {
    /// Collects the volumes. A node that is not ready, or that the user may not ask, contributes no
    /// kept volumes.
    pub async fn survey(api: Option<kube::Config>) -> Option<Self> {
        let client = super::survey::client(api?).ok()?;
        let inventory = Inventory::read(&client).await.ok()?;
        let mut volumes = Self::in_use(&inventory);

        let mut nodes = inventory.nodes;
        nodes.retain(|node| NodeRow::of(node).is_ready);
        let asking = stored_everywhere_within(SURVEY_NODE_TIMEOUT, &client, &nodes);
        let answers = timeout(TIMEOUT, asking).await.unwrap_or_default();

        for (node, answer) in answers {
            let stored = answer.into_iter().flatten();
            let kept = stored.filter_map(|volume| KeptVolume::of(&node, volume));
            volumes.kept.extend(kept);
        }
        volumes
            .kept
            .sort_by_key(|volume| Reverse(volume.kept.bytes));
        Some(volumes)
    }

    fn in_use(inventory: &Inventory) -> Self {
        let mut local = Self::default();
        for volume in &inventory.volumes {
            if directory_of(volume).is_none() {
                continue;
            }

            let node = match node_of(volume, &inventory.nodes) {
                Some(node) => node.name_any(),
                // The Node is gone, so the volume is listed under the name that it waits for.
                None => host_of(volume).unwrap_or_default().to_owned(),
            };
            let claim = claim_of(volume).unwrap_or_else(|| volume.name_any());

            if let Some(moving) = Move::of(volume) {
                local.moving.insert(claim.clone(), moving.node);
            }
            local.claims.entry(node).or_default().push(claim);
        }

        local.claims.values_mut().for_each(|claims| claims.sort());
        local
    }

    /// Returns the tables of `status`, which are empty for a cluster without local volumes.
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
            let line = format!("{claim} is being moved to {node}.");
            text += &format!("{}\n", escaped(&line));
        }

        if !self.kept.is_empty() {
            text += &self.kept_text(now);
        }
        text
    }

    fn kept_text(&self, now: Timestamp) -> String {
        let shown = self.kept.iter().take(SHOWN_MAX);
        let rows = shown.map(|volume| volume.row(now));
        let table = titled_table(["NODE", "KEPT VOLUME OF", "SIZE", "DELETED IN"], rows);

        let count = self.kept.len();
        let sizes = self.kept.iter().filter_map(|volume| volume.kept.bytes);
        let total = size(sizes.fold(0, u64::saturating_add));
        format!("\n{table}Kept volumes: {count}, with {total}.\n")
    }
}

impl KeptVolume {
    /// Returns `None` for a volume that is in use.
    fn of(node: &str, stored: StoredVolume) -> Option<Self> {
        Some(Self {
            node: node.to_owned(),
            claim: stored.claim,
            directory: stored.directory,
            kept: stored.kept?,
        })
    }

    fn row(&self, now: Timestamp) -> [String; 4] {
        [
            self.node.clone(),
            self.claim.as_ref().unwrap_or(&self.directory).clone(),
            self.kept.bytes.map_or("-".to_owned(), size),
            age(self.kept.until.as_second() - now.as_second()),
        ]
    }
}

/// Returns what the user has to know before the node's machine is retired. The note is empty if the
/// node has no volumes.
pub async fn retirement_note(client: Result<Client>, node: &str) -> String {
    let reading = async { Inventory::read(&client?).await };

    let note = match reading.await {
        Ok(inventory) => match Volumes::in_use(&inventory).claims.get(node) {
            Some(claims) => format!(
                "Node {node} holds the local claims {}. Before you retire the machine, run \
                 `kontiki volume move -n NAMESPACE CLAIM --to NODE` for each.",
                some_of(claims)
            ),
            None => return String::new(),
        },
        Err(error) => format!("Cannot tell whether node {node} holds local claims: {error}"),
    };
    format!("\n{}", escaped(&note))
}

fn some_of(claims: &[String]) -> String {
    let (shown, further) = claims.split_at(claims.len().min(SHOWN_MAX));
    match further.len() {
        0 => shown.join(", "),
        count => format!("{} and {count} more", shown.join(", ")),
    }
}
