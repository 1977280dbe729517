//! Follows the cluster's nodes, and keeps the routes to their pods in step with them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use k8s_openapi::api::core::v1;
use kontiki_rules::owners::Hosts;
use kube::api::{Patch, PatchParams};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt as _};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;

use super::kernel::{Links, PodRoutes};
use super::link::Link;
use super::objects::{Location, Node};
use super::table::{Hop, OwnNode, Routes, routes};
use super::{LINK, Network, Networks, echo, table};
use crate::client::api_backoff::retry;
use crate::client::watch::watch_all;
use crate::config::{AgentConfig, Mode};
use crate::limits::{
    DATA_PLANE_PEERS_MAX, LINK_TEST_INTERVAL, LINK_TEST_TIMEOUT, NODE_EVENTS_AT_ONCE,
    NODES_PER_PAGE, POD_ROUTES_CHECK,
};
use crate::network::desired::{Desired, Peers};
use crate::network::host::Damage;
use crate::network::owners::{NodeOwners, OtherTables};
use crate::runtime::network::netlink::PublicKey;

/// Why pods may not reach those of other nodes. `None` until the routes are written for the first
/// time, or if another program takes care of them.
pub(crate) type Outcome = Option<Result<(), String>>;

/// The other nodes by name.
type Nodes = BTreeMap<String, Location>;

/// Those who learn of other nodes here.
#[derive(Clone, Copy)]
pub(crate) struct Observers<'a> {
    pub desired: &'a Desired,
    pub owners: &'a NodeOwners,
}

/// Never returns. `own` is this node, and `pods` their range.
pub(crate) async fn follow(
    client: Client,
    config: &AgentConfig,
    own: &v1::Node,
    pods: Networks,
    outcome: &watch::Sender<Outcome>,
    mut damage: Damage,
    Observers { desired, owners }: Observers<'_>,
) {
    let mut events = std::pin::pin!(watch_others(&client, &config.node_name, owners));

    let mut nodes = None;
    let mut listed = Nodes::new();
    let mut reconciler = RouteReconciler::new(config, own, pods);
    loop {
        tokio::select! {
            Some(events) = events.next() => {
                events.into_iter().for_each(|event| apply(event, &mut nodes, &mut listed));
            }
            Ok(()) = damage.rules.changed() => reconciler.kernel.lock().forget_rules(),
            Ok(()) = damage.links.changed() => {}
            () = tokio::time::sleep(reconciler.interval()) => {}
        }

        // With an incomplete list, connections to other nodes would break.
        let Some(nodes) = &nodes else { continue };
        desired.set_peers(peers(nodes, config, Some(pods)));
        reconciler.write(nodes, outcome).await;

        if reconciler.finds_bad_link(nodes).await {
            tracing::warn!(
                "the link between the machines drops packets of pods: changing to VXLAN"
            );
            retry("publish that the link drops packets of pods", || {
                withdraw_link(&client, &config.node_name)
            })
            .await;
            reconciler.write(nodes, outcome).await;
        }
    }
}

/// Does only the part of [`follow`] that tells the observers about other nodes. Never returns.
pub(crate) async fn follow_peers(
    client: Client,
    config: &AgentConfig,
    pods: Option<Networks>,
    Observers { desired, owners }: Observers<'_>,
) {
    let mut events = std::pin::pin!(watch_others(&client, &config.node_name, owners));
    let mut nodes = None;
    let mut listed = Nodes::new();

    while let Some(events) = events.next().await {
        for event in events {
            apply(event, &mut nodes, &mut listed);
        }
        if let Some(nodes) = &nodes {
            desired.set_peers(peers(nodes, config, pods));
        }
    }
}

/// Watches all nodes but this one, and yields the events that have arrived together. Tells `owners`
/// of their hosts.
fn watch_others(
    client: &Client,
    own: &str,
    owners: &NodeOwners,
) -> impl Stream<Item = Vec<Event<Node>>> {
    let watched = watcher::Config::default().page_size(NODES_PER_PAGE);
    let events = watch_all::<Node>(client, watched).ready_chunks(NODE_EVENTS_AT_ONCE);

    let mut tables = OtherTables::default();
    let mut is_listed = false;
    events.map(move |events| {
        let log = |error: &watcher::Error| tracing::debug!(%error, "restarting the watch on nodes");
        let events = events.into_iter().filter_map(|it| it.inspect_err(log).ok());
        let events: Vec<_> = events
            .filter(|event| name(event).is_none_or(|name| name != own))
            .collect();

        for event in &events {
            match event {
                Event::Init => {
                    tables = OtherTables::default();
                    is_listed = false;
                }
                Event::InitApply(node) | Event::Apply(node) => {
                    tables.set(node.name_any(), node.hosts());
                }
                Event::Delete(node) => tables.set(node.name_any(), Hosts::new()),
                Event::InitDone => is_listed = true,
            }
        }
        if is_listed {
            owners.set_elsewhere(tables.hosts());
        }
        events
    })
}

fn peers(nodes: &Nodes, config: &AgentConfig, own: Option<Networks>) -> Peers {
    // In an outage all nodes ask their peers, so each must choose other ones.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut healthy: Vec<_> = nodes.iter().filter(|(_, it)| it.is_healthy).collect();
    healthy.sort_by_cached_key(|(name, _)| hasher.hash_one((&config.node_name, name)));
    let agents = healthy
        .into_iter()
        .filter_map(|(_, location)| Some((location.node.address, location.agent?).into()))
        .take(DATA_PLANE_PEERS_MAX);

    let ranges = |pods: Networks| pods.iter().map(|range| range.to_string());
    Peers {
        agents: agents.collect(),
        ranges: nodes.values().flat_map(|it| ranges(it.node.pods)).collect(),
        own_ranges: own.into_iter().flat_map(ranges).collect(),
        own_address: Some(config.address),
    }
}

fn name(event: &Event<Node>) -> Option<String> {
    match event {
        Event::Apply(node) | Event::InitApply(node) | Event::Delete(node) => Some(node.name_any()),
        Event::Init | Event::InitDone => None,
    }
}

/// `nodes` is the last complete state, and `listed` the part of a new list that has arrived.
fn apply(event: Event<Node>, nodes: &mut Option<Nodes>, listed: &mut Nodes) {
    match event {
        Event::Init => listed.clear(),
        Event::InitApply(node) => {
            listed.extend(node.location().map(|location| (node.name_any(), location)))
        }
        Event::InitDone => *nodes = Some(std::mem::take(listed)),
        Event::Apply(node) => {
            let Some(nodes) = nodes else { return };
            match node.location() {
                Some(location) => drop(nodes.insert(node.name_any(), location)),
                None => drop(nodes.remove(&node.name_any())),
            }
        }
        Event::Delete(node) => {
            if let Some(nodes) = nodes {
                nodes.remove(&node.name_any());
            }
        }
    }
}

/// Keeps the kernel's routes.
struct RouteReconciler {
    mode: Mode,
    address: IpAddr,
    pods: Networks,
    key: Option<PublicKey>,
    kernel: Arc<Mutex<PodRoutes>>,
    link: Link,
    written: Routes,
    tests: usize,
}

impl RouteReconciler {
    fn new(config: &AgentConfig, own: &v1::Node, pods: Networks) -> Self {
        let link = match config.network {
            Mode::Auto if has_bad_link(own) => Link::DropsPods,
            Mode::Auto => Link::Untested { silences: 0 },
            Mode::Routes | Mode::Vxlan | Mode::WireGuard | Mode::None | Mode::Cni => {
                Link::CarriesPods
            }
        };

        let kernel = Arc::new(Mutex::new(PodRoutes::new(&config.bridge)));
        Self {
            mode: config.network,
            address: config.address,
            pods,
            key: wireguard_key(config),
            kernel,
            link,
            written: Routes::default(),
            tests: 0,
        }
    }

    fn interval(&self) -> std::time::Duration {
        match self.link {
            Link::Untested { .. } if self.neighbours().next().is_some() => LINK_TEST_INTERVAL,
            _ => POD_ROUTES_CHECK,
        }
    }

    /// Nodes that get packets directly.
    fn neighbours(&self) -> impl Iterator<Item = Network> {
        self.written
            .hops
            .iter()
            .filter(|(_, hop)| matches!(hop, Hop::Direct(_)))
            .map(|(range, _)| *range)
    }

    async fn write(&mut self, nodes: &Nodes, outcome: &watch::Sender<Outcome>) {
        let mode = self.mode;
        let address = self.address;
        let pods = self.pods;
        let kernel = self.kernel.clone();
        let has_link = self.link != Link::DropsPods;
        let key = self.key;
        let others: Vec<table::Node> = nodes
            .values()
            .map(|location| location.node.clone())
            .collect();

        let write = move || {
            let links = Links::read()?;
            if address.is_ipv6() {
                return Err(io::Error::other(
                    "the node needs an IPv4 address: set --address",
                ));
            }
            if mode == Mode::WireGuard && key.is_none() {
                return Err(io::Error::other(
                    "the kernel has no WireGuard, or UDP port 51820 is in use",
                ));
            }

            let node = table::Node {
                address,
                pods,
                key,
                link: if has_link {
                    own_link(mode, &links, address)
                } else {
                    None
                },
            };
            let own = OwnNode {
                mode,
                node,
                addresses: links.addresses(),
            };
            let wanted = routes(&own, &others);
            kernel.lock().replace(&own, &wanted).map(|()| wanted)
        };

        let written = crate::io::spawn_blocking(write)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        let written = written
            .map(|routes| self.written = routes)
            .map_err(|error| error.to_string());

        // If another program keeps the routes, only failures are the agent's to report.
        let new = (mode != Mode::None || written.is_err()).then_some(written);
        outcome.send_if_modified(|old| {
            let is_new = *old != new;
            if is_new && let Some(Err(error)) = &new {
                tracing::error!(error, "pods may not reach those of other nodes, retrying");
            }
            *old = new;
            is_new
        });
    }

    /// Tests the link with one neighbour, until the result is certain. Returns whether it has just
    /// turned out to drop packets of pods.
    async fn finds_bad_link(&mut self, nodes: &Nodes) -> bool {
        let untested @ Link::Untested { .. } = self.link else {
            return false;
        };

        let neighbours: Vec<Network> = self.neighbours().collect();
        let Some(range) = neighbours
            .get(self.tests % neighbours.len().max(1))
            .copied()
        else {
            return false;
        };
        let Some(location) = nodes
            .values()
            .find(|location| location.node.pods.ipv4 == range)
        else {
            return false;
        };
        self.tests += 1;

        // A kubelet's machine may lack the routes back, which says nothing about the link.
        let Some(port) = location.agent else {
            return false;
        };

        let own = self.pods.ipv4.gateway();
        let agent = (location.node.address, port);
        let test = move || {
            let pods_answer = echo::answers(own, range.gateway(), LINK_TEST_TIMEOUT)?;
            let agent_answers =
                || TcpStream::connect_timeout(&agent.into(), LINK_TEST_TIMEOUT).is_ok();
            Ok((pods_answer || agent_answers(), pods_answer))
        };

        match crate::io::spawn_blocking(test)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))
        {
            Ok((agent_answers, pods_answer)) => {
                self.link = untested.after(agent_answers, pods_answer)
            }
            Err(error) => tracing::debug!(%error, "cannot test the link"),
        }
        self.link == Link::DropsPods
    }
}

/// The network of the link on which this node accepts packets for its pods.
fn own_link(mode: Mode, links: &Links, address: IpAddr) -> Option<Network> {
    if matches!(mode, Mode::Vxlan | Mode::WireGuard) {
        return None;
    }
    links.network_of(address)
}

/// What other nodes have to know about this one.
pub(crate) fn published_link(config: &AgentConfig) -> Option<Network> {
    let links = Links::read()
        .inspect_err(|error| tracing::warn!(%error, "cannot read the machine's addresses"));
    own_link(config.network, &links.ok()?, config.address)
}

/// The node's public key, if it is to use WireGuard and can.
pub(crate) fn wireguard_key(config: &AgentConfig) -> Option<PublicKey> {
    let is_wanted = config.network == Mode::WireGuard
        || (config.network == Mode::Auto && !config.address.is_loopback());
    let key = is_wanted.then(|| PodRoutes::new(&config.bridge).wireguard_key())?;
    key.inspect_err(|error| tracing::debug!(%error, "cannot use WireGuard"))
        .ok()
}

/// Whether an earlier test has found that the link drops packets of pods.
pub(crate) fn has_bad_link(node: &v1::Node) -> bool {
    node.annotations().get(LINK).is_some_and(String::is_empty)
}

async fn withdraw_link(client: &Client, node_name: &str) -> Result<(), kube::Error> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {LINK: ""}}}));
    Api::<v1::Node>::all(client.clone())
        .patch_metadata(node_name, &PatchParams::default(), &patch)
        .await
        .map(drop)
}
