//! The addresses of the cluster's machines, whose ports an `externalIP` must not take from afar.
//!
//! Only the machine itself knows which of its ports are free. So other nodes leave the packets for
//! it alone. Nodes are watched only once a Service has `externalIPs`.

use std::collections::{BTreeSet, HashMap};
use std::future::{pending, ready};
use std::net::{IpAddr, SocketAddr};

use futures::stream::{BoxStream, StreamExt as _};
use kube::runtime::watcher::{self, Event};
use kube::{Client, ResourceExt as _};

use super::ServiceName;
use super::objects::Objects;
use crate::client::watch::watch_all;
use crate::limits::NODES_PER_PAGE;
use crate::network::routes::objects::Node;

#[derive(Default)]
pub(super) struct Nodes {
    events: Option<BoxStream<'static, Event<Node>>>,
    /// The addresses of the nodes by name, or `None` until the first list is complete.
    known: Option<HashMap<String, IpAddr>>,
    /// What a list that is still arriving has contained so far.
    listed: HashMap<String, IpAddr>,
}

impl Nodes {
    pub(super) fn watch(&mut self, client: &Client) {
        self.events.get_or_insert_with(|| {
            let config = watcher::Config::default().page_size(NODES_PER_PAGE);
            let events = watch_all::<Node>(client, config);
            let log =
                |error: &watcher::Error| tracing::debug!(%error, "restarting the watch on nodes");
            events
                .filter_map(move |event| ready(event.inspect_err(log).ok()))
                .boxed()
        });
    }

    /// Whether they are watched, but not listed yet.
    pub(super) fn are_missing(&self) -> bool {
        self.events.is_some() && self.known.is_none()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.known.iter().flat_map(HashMap::values).copied()
    }

    /// Waits until the addresses may have changed. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let Some(events) = &mut self.events else {
            return pending().await;
        };
        while let Some(event) = events.next().await {
            let is_changed = match (event, &mut self.known) {
                (Event::Init, _) => {
                    self.listed.clear();
                    false
                }
                (Event::InitApply(node), _) => {
                    self.listed
                        .extend(node.address().map(|address| (node.name_any(), address)));
                    false
                }
                (Event::InitDone, known) => {
                    *known = Some(std::mem::take(&mut self.listed));
                    true
                }
                (Event::Apply(node), Some(known)) => node
                    .address()
                    .is_some_and(|address| known.insert(node.name_any(), address) != Some(address)),
                (Event::Delete(node), Some(known)) => known.remove(&node.name_any()).is_some(),
                (Event::Apply(_) | Event::Delete(_), None) => false,
            };
            if is_changed {
                return;
            }
        }
        unreachable!("invariant: a watcher never ends")
    }
}

/// Where the API servers listen.
pub(crate) fn servers(objects: &Objects) -> BTreeSet<SocketAddr> {
    let entry = objects.get(&ServiceName {
        namespace: "default".to_owned(),
        name: "kubernetes".to_owned(),
    });

    let mut servers = BTreeSet::new();
    for slice in entry.iter().flat_map(|entry| entry.slices()) {
        let Some(port) = slice
            .ports
            .iter()
            .flatten()
            .find_map(|port| u16::try_from(port.port?).ok())
        else {
            continue;
        };
        let addresses = slice
            .endpoints
            .iter()
            .flatten()
            .filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
        servers.extend(addresses.map(|address| SocketAddr::new(address, port)));
    }
    servers
}
