//! The local volumes of each node. The API lists the volumes in use, and the nodes what they hold.
//!
//! `kontiki status` shows both, and their [`problems`]. `member remove` names the claims of one
//! machine, and `kontiki volume` works on the nodes' [`holdings`].

pub mod holdings;
pub mod problems;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::text::{age, size, titled_table};
use kontiki_rules::local_volumes::{
    DELETED_EARLY, Kept, Move, Record, Verdict, claim_of, directory_of, host_of, node_of,
};
use kontiki_rules::text::escaped;
use kube::api::ObjectList;
use kube::{Client, ResourceExt as _};
use serde::Serialize;
use tokio::time::timeout;

use self::holdings::{Found, Holdings};
use super::report::Problem;

/// How long a list of the API may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Further claims of a node, kept volumes, problems and early deletions are only counted.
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
    /// What the nodes' Events say of the kept volumes that they have deleted early.
    deleted_early: Vec<String>,
    /// Why something was not checked.
    unchecked: Vec<String>,
    /// They go into the report.
    #[serde(skip)]
    pub problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
struct KeptVolume {
    node: String,
    claim: Option<String>,
    directory: String,
    /// What has left it.
    after: &'static str,
    /// Whether it may be the last copy of its volume, and so does not expire.
    #[serde(rename = "isLastCopy")]
    is_last_copy: bool,
    #[serde(flatten)]
    kept: Kept,
}

impl Volumes {
    /// Collects the volumes, and says which nodes could not be asked.
    pub async fn survey(api: Option<kube::Config>) -> Option<Self> {
        let client = super::survey::client(api?).ok()?;
        let (holdings, deleted_early) =
            tokio::join!(Holdings::read_quickly(&client), early_deletions(&client));
        let holdings = match holdings {
            Ok(holdings) => holdings,
            Err(why) => {
                return Some(Self {
                    unchecked: vec![format!("Local volumes were not checked: {why}.")],
                    ..Self::default()
                });
            }
        };

        let mut kept: Vec<KeptVolume> = holdings.copies().filter_map(KeptVolume::of).collect();
        kept.sort_by_key(|volume| Reverse(volume.kept.bytes));
        Some(Self {
            kept,
            deleted_early: deleted_early.unwrap_or_default(),
            unchecked: problems::unchecked(&holdings),
            problems: problems::abridged(&holdings),
            ..Self::in_use(&holdings)
        })
    }

    fn in_use(inventory: &Holdings) -> Self {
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

        for lines in [&self.deleted_early, &self.unchecked] {
            for line in lines.iter().take(SHOWN_MAX) {
                text += &format!("{}\n", escaped(line));
            }
            if lines.len() > SHOWN_MAX {
                text += &format!("And {} more.\n", lines.len() - SHOWN_MAX);
            }
        }
        text
    }

    fn kept_text(&self, now: Timestamp) -> String {
        let shown = self.kept.iter().take(SHOWN_MAX);
        let rows = shown.map(|volume| volume.row(now));
        let table = titled_table(
            ["NODE", "KEPT VOLUME OF", "AFTER", "SIZE", "DELETED IN"],
            rows,
        );

        let count = self.kept.len();
        let sizes = self.kept.iter().filter_map(|volume| volume.kept.bytes);
        let total = size(sizes.fold(0, u64::saturating_add));
        format!(
            "\n{table}Kept volumes: {count}, with {total}. `kontiki volume list` shows how to restore each.\n"
        )
    }
}

impl KeptVolume {
    fn of(found: Found<'_>) -> Option<Self> {
        let until = found
            .copy
            .kept_until()
            .filter(|_| found.verdict == Verdict::Kept)?;
        let bytes = found
            .answer
            .inventory
            .kept_bytes
            .get(&found.copy.file_name());

        Some(Self {
            node: found.node.to_owned(),
            claim: found.claim().map(str::to_owned),
            directory: found.copy.name.clone(),
            after: cause(&found),
            is_last_copy: found.answer.inventory.survey.is_last_resort(found.copy),
            kept: Kept {
                until,
                bytes: bytes.copied(),
            },
        })
    }

    fn row(&self, now: Timestamp) -> [String; 5] {
        let deleted_in = if self.is_last_copy {
            "- (may be the last copy)".to_owned()
        } else {
            age(self.kept.until.as_second() - now.as_second())
        };
        [
            self.node.clone(),
            self.claim.as_ref().unwrap_or(&self.directory).clone(),
            self.after.to_owned(),
            self.kept.bytes.map_or("-".to_owned(), size),
            deleted_in,
        ]
    }
}

/// Says what has left a kept copy.
pub fn cause(found: &Found<'_>) -> &'static str {
    match (&found.copy.record, found.volume) {
        (Some(Record::Deleted), _) | (None, None) => "deletion",
        (Some(Record::Exported { .. }), _) | (None, Some(_)) => "move",
        (Some(Record::Imported { .. }), _) => "failed move",
        (Some(Record::Replaced), _) => "restore",
    }
}

async fn early_deletions(client: &Client) -> Option<Vec<String>> {
    let selector = format!("reason={DELETED_EARLY},involvedObject.kind=Node");
    let events = api::collection_path("v1/events", "default");
    let path = api::with_query(&events, &[("fieldSelector", &selector)]);

    let list: ObjectList<Event> = timeout(TIMEOUT, api::get(client, &path)).await.ok()?.ok()?;
    let messages = list.items.into_iter().filter_map(|event| event.message);
    Some(messages.map(|message| format!("{message}.")).collect())
}

/// Returns what the user has to know before the node's machine is retired. The note is empty if the
/// node has no volumes.
pub async fn retirement_note(client: Result<Client>, node: &str) -> String {
    let reading = async {
        let holdings = timeout(TIMEOUT, Holdings::of_api(&client?)).await;
        holdings.context("the API server does not answer")?
    };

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
