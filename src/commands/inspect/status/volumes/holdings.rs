//! Asks the nodes which copies of local volumes they hold, and judges each by the common rule.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_admin::api::{self, Failure, list};
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::local_volumes::{
    Contents, DELETED_VOLUME_KEPT, Form, Inventory, Reference, StoredVolume, Verdict, VolumeCopy,
    is_named_after, node_of,
};
use kube::{Client, ResourceExt as _};
use tokio::time::timeout;

use crate::commands::inspect::status::report::NodeRow;

/// `status` waits this long for a node, and so do commands for one that is not ready.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);
/// A command that depends on a node's answer waits this long, which allows for a slow link.
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long `status` waits for the API's lists, and then for the answers of all nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const NODES_AT_ONCE: usize = 32;

pub struct Holdings {
    pub volumes: Vec<PersistentVolume>,
    pub nodes: Vec<Node>,
    /// By node. Those without a directory for volumes are left out.
    pub answers: BTreeMap<String, Result<Answer, Failure>>,
}

pub struct Answer {
    pub inventory: Inventory,
    /// Whether the agent, or the server that it asks, is of release 0.5.0. Its copies have no
    /// records, and it can neither adopt nor dismiss one.
    pub is_older: bool,
}

/// A copy on a node, with its verdict.
#[derive(Clone, Copy)]
pub struct Found<'a> {
    pub node: &'a str,
    pub answer: &'a Answer,
    pub copy: &'a VolumeCopy,
    pub verdict: Verdict,
    pub volume: Option<&'a Reference>,
}

impl Holdings {
    /// Reads the API's objects, and asks no node yet.
    pub async fn of_api(client: &Client) -> Result<Self> {
        let (volumes, nodes) = tokio::try_join!(
            list(client, "v1/persistentvolumes", ""),
            list(client, "v1/nodes", "")
        )?;
        Ok(Self {
            volumes,
            nodes,
            answers: BTreeMap::new(),
        })
    }

    pub async fn read(client: &Client) -> Result<Self> {
        Self::read_where(client, |_| true).await
    }

    /// Asks only this node.
    pub async fn read_of(client: &Client, node: &str) -> Result<Self> {
        Self::read_where(client, |it| it.name_any() == node).await
    }

    async fn read_where(client: &Client, is_asked: impl Fn(&&Node) -> bool) -> Result<Self> {
        let mut holdings = Self::of_api(client).await?;

        let ask = async |node: &Node| {
            let is_ready = NodeRow::of(node).is_ready;
            let limit = if is_ready {
                NODE_TIMEOUT
            } else {
                SHORT_TIMEOUT
            };
            (node.name_any(), holdings.ask(client, node, limit).await)
        };
        let asking = futures::stream::iter(holdings.agents().filter(is_asked).map(ask));
        holdings.answers = asking.buffer_unordered(NODES_AT_ONCE).collect().await;
        Ok(holdings)
    }

    /// Works like [`Self::read`], within seconds. Nodes that are not ready are not asked.
    pub async fn read_quickly(client: &Client) -> Result<Self> {
        let reading = timeout(STATUS_TIMEOUT, Self::of_api(client)).await;
        let mut holdings = reading.context("the API server does not answer")??;

        let failed = |why| move |node: &Node| (node.name_any(), Err(Failure::unanswered(why)));
        let (ready, unready): (Vec<&Node>, Vec<&Node>) = holdings
            .agents()
            .partition(|node| NodeRow::of(node).is_ready);
        let mut answers = BTreeMap::new();
        answers.extend(unready.into_iter().map(failed("it is not ready")));
        answers.extend(ready.iter().copied().map(failed("it does not answer")));

        let ask = async |node: &Node| {
            (
                node.name_any(),
                holdings.ask(client, node, SHORT_TIMEOUT).await,
            )
        };
        let asking = futures::stream::iter(ready.into_iter().map(ask))
            .buffer_unordered(NODES_AT_ONCE)
            .take_until(tokio::time::sleep(STATUS_TIMEOUT));
        answers.extend(asking.collect::<Vec<_>>().await);

        holdings.answers = answers;
        Ok(holdings)
    }

    fn agents(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.iter();
        nodes.filter(|node| node.annotations().contains_key(VOLUME_DIRECTORY))
    }

    async fn ask(&self, client: &Client, node: &Node, limit: Duration) -> Result<Answer, Failure> {
        let name = node.name_any();
        let ask = async {
            match api::get(client, &proxy_path(&name, "volume-inventory")).await {
                Err(failure) if failure.code == Some(404) => {}
                inventory => return Ok((inventory?, false)),
            }
            match api::get(client, &proxy_path(&name, "volumes")).await {
                Err(failure) if failure.code == Some(404) => Err(Failure::unanswered(
                    "its release is too old: upgrade it first",
                )),
                stored => Ok((self.older_inventory(&name, stored?), true)),
            }
        };

        let answer = timeout(limit, ask).await;
        let (inventory, is_older) =
            answer.map_err(|_| Failure::unanswered("it does not answer"))??;
        Ok(Answer {
            inventory,
            is_older,
        })
    }

    fn older_inventory(&self, node: &str, stored: Vec<StoredVolume>) -> Inventory {
        let mut inventory = Inventory::default();
        for volume in stored {
            let since = volume
                .kept
                .and_then(|it| it.until.checked_sub(DELETED_VOLUME_KEPT).ok());
            let copy = VolumeCopy {
                name: volume.directory,
                form: since.map_or(Form::Plain, Form::Kept),
                record: None,
                claim: volume.claim,
                request: None,
            };
            let bytes = volume.kept.and_then(|kept| kept.bytes);
            inventory
                .kept_bytes
                .extend(bytes.map(|it| (copy.file_name(), it)));
            inventory.survey.copies.push(copy);
        }

        let reference = |volume| {
            let is_here = node_of(volume, &self.nodes).is_some_and(|it| it.name_any() == node);
            // Such an agent deletes a copy without anybody's confirmation.
            Some(Reference {
                is_unconfirmed: false,
                ..Reference::of(volume, is_here)?
            })
        };
        inventory.survey.references = self.volumes.iter().filter_map(reference).collect();
        inventory
    }

    /// Fails unless the node has answered, and has its disk.
    pub fn on(&self, node: &str) -> Result<&Answer> {
        let answer = self.answers.get(node);
        let answer =
            answer.with_context(|| format!("the cluster has no node {node} with volumes"))?;
        let answer = answer
            .as_ref()
            .map_err(|why| anyhow!("cannot ask node {node} for its volumes: {why}"))?;

        match &answer.inventory.disk_problem {
            Some(problem) => Err(anyhow!("on node {node}, {problem}")),
            None => Ok(answer),
        }
    }

    pub fn answered(&self) -> impl Iterator<Item = (&str, &Answer)> {
        let answers = self.answers.iter();
        answers.filter_map(|(node, answer)| Some((node.as_str(), answer.as_ref().ok()?)))
    }

    pub fn copies(&self) -> impl Iterator<Item = Found<'_>> {
        self.answered().flat_map(|(node, answer)| {
            let survey = &answer.inventory.survey;
            let copies = survey.copies.iter().filter(|it| it.form != Form::Removing);
            copies.map(move |copy| Found {
                node,
                answer,
                copy,
                verdict: survey.judge(copy),
                volume: survey.volume_of(copy),
            })
        })
    }

    /// The copies of a volume, which need not exist.
    pub fn copies_of<'a>(&'a self, volume: &'a str) -> impl Iterator<Item = Found<'a>> {
        self.copies().filter(move |found| match found.volume {
            Some(reference) => reference.volume == volume,
            None => is_named_after(&found.copy.name, volume),
        })
    }
}

impl Found<'_> {
    /// `NODE/DIRECTORY`, as `kontiki volume restore` takes it.
    pub fn address(&self) -> String {
        format!("{}/{}", self.node, self.copy.file_name())
    }

    /// The claim as `NAMESPACE/NAME`.
    pub fn claim(&self) -> Option<&str> {
        let bound = self.volume.and_then(|volume| volume.claim.as_deref());
        bound.or(self.copy.claim.as_deref())
    }

    pub fn is_in_conflict(&self) -> bool {
        matches!(self.verdict, Verdict::Conflict(_))
    }

    pub fn restore_command(&self) -> String {
        let claim = self.claim().map_or(" -n NAMESPACE --claim NAME", |_| "");
        format!("kontiki volume restore {}{claim}", self.address())
    }

    /// The path of the agent's route about this copy.
    pub fn path(&self, rest: &str) -> String {
        copy_path(self.node, &self.copy.file_name(), rest)
    }

    /// Waits until the node has measured the copy. Each request waits a moment on the node.
    pub async fn contents(&self, client: &Client) -> Result<Contents, Failure> {
        loop {
            if let Some(contents) = api::get(client, &self.path("/size")).await? {
                return Ok(contents);
            }
        }
    }
}

/// The path under which the API server proxies an agent's route about a directory.
pub fn copy_path(node: &str, file_name: &str, rest: &str) -> String {
    proxy_path(node, &format!("volumes/{}{rest}", api::encoded(file_name)))
}

fn proxy_path(node: &str, route: &str) -> String {
    format!("{}/proxy/{route}", api::object_path("v1/nodes", "", node))
}
