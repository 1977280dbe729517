//! Keeps this node's table of [`Owners`]: ages it, adds the machine's own ports, and writes it to
//! the Node. The drivers of Services and Ingresses consult it, and enter what they take.

#![allow(clippy::disallowed_methods)]

mod listeners;
mod others;

use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_rules::kubelet::runtime;
use kontiki_rules::owners::{Hosts, OWNERS_ANNOTATION, Owners, Port, RELEASE};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(crate) use self::others::OtherTables;
use crate::client::api_backoff::retry;

const MINUTE: Duration = Duration::from_secs(60);

/// From here on, the kernel gives out ports at random, and nobody relies on their numbers.
const EPHEMERAL_PORTS_FROM: u16 = 32_768;

#[derive(Debug, Default)]
pub(crate) struct NodeOwners {
    table: watch::Sender<Owners>,
    /// The Node's annotation, as last seen.
    stored: watch::Sender<Option<String>>,
    /// What the other ready nodes have in their tables. `None` until all are listed.
    elsewhere: watch::Sender<Option<Hosts>>,
    /// Not in a development cluster, whose agents would take each other for strangers.
    observes_machine: bool,
}

impl NodeOwners {
    /// Continues the table of an earlier agent.
    pub(crate) fn new(node: &Node, observes_machine: bool) -> Self {
        let annotation = |key: &str| node.annotations().get(key).map(String::as_str);
        let owners = Self {
            table: watch::Sender::new(Owners::of(runtime(node), annotation)),
            stored: watch::Sender::new(annotation(OWNERS_ANNOTATION).map(str::to_owned)),
            elsewhere: watch::Sender::default(),
            observes_machine,
        };
        owners.observe(None);
        owners
    }

    pub(crate) fn read<T>(&self, inspect: impl FnOnce(&Owners) -> T) -> T {
        inspect(&self.table.borrow())
    }

    pub(crate) fn edit(&self, change: impl FnOnce(&mut Owners)) {
        self.table.send_modify(change);
    }

    /// Tells of each [`edit`](Self::edit).
    pub(crate) fn subscribe(&self) -> watch::Receiver<Owners> {
        self.table.subscribe()
    }

    /// The hosts in the tables of other nodes. They may know what this one has missed or lost.
    pub(crate) fn elsewhere(&self) -> watch::Receiver<Option<Hosts>> {
        self.elsewhere.subscribe()
    }

    pub(crate) fn set_elsewhere(&self, hosts: Hosts) {
        if self.elsewhere.borrow().as_ref() != Some(&hosts) {
            self.elsewhere.send_replace(Some(hosts));
        }
    }

    /// The kernel has refused a port. Finds the program that has it, unless the owner is known.
    pub(crate) fn note_refusal(&self, port: Port) {
        if self.read(|owners| owners.is_free(port)) {
            self.observe(Some(port));
        }
    }

    pub(crate) fn set_node(&self, node: &Node) {
        let new = node.annotations().get(OWNERS_ANNOTATION);
        if new == self.stored.borrow().as_ref() {
            return;
        }

        self.stored.send_replace(new.cloned());
        if new.is_some_and(|value| value == RELEASE) {
            tracing::info!("releasing the ports, addresses and hosts that are no longer in use");
            self.observe(None);
            self.edit(Owners::forget_idle);
        }
    }

    /// `proxy` are the addresses that the Ingress proxy is set to use. Never returns.
    pub(crate) async fn keep(&self, client: Client, node_name: &str, proxy: &[SocketAddr]) {
        tokio::join!(
            self.retire_proxy(proxy),
            self.age(),
            self.publish(client, node_name)
        );
    }

    /// Frees the ports that the proxy has had but is no longer set to use.
    async fn retire_proxy(&self, proxy: &[SocketAddr]) {
        let is_wanted = |port: &Port| {
            let mut numbers = proxy.iter().map(SocketAddr::port);
            numbers.any(|number| number == port.number || number == 0)
        };
        let mut retired: Vec<Port> = self.read(|owners| owners.proxy_ports().collect());
        retired.retain(|port| !is_wanted(port));

        // Until it is replaced, an earlier agent's proxy listens, and would pass for a program.
        let deadline = Instant::now() + MINUTE;
        while !retired.is_empty() {
            let listening = listeners::of_this_machine().unwrap_or_default();
            let is_closed = |port: &mut Port| {
                Instant::now() >= deadline || listening.iter().all(|it| it.number != port.number)
            };
            for port in retired.extract_if(.., is_closed) {
                self.edit(|owners| owners.forget(port));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn age(&self) {
        loop {
            sleep(MINUTE).await;
            self.observe(None);
            self.edit(Owners::age);
        }
    }

    async fn publish(&self, client: Client, node_name: &str) {
        let nodes = Api::<Node>::all(client);
        let mut table = self.table.subscribe();
        let mut stored = self.stored.subscribe();
        let nothing = Owners::default().annotation();
        loop {
            let wanted = table.borrow_and_update().annotation();
            let is_stored = wanted == *stored.borrow_and_update().as_ref().unwrap_or(&nothing);
            if !is_stored {
                let patch = json!({"metadata": {"annotations": {OWNERS_ANNOTATION: wanted}}});
                let patch = Patch::Merge(patch);
                let parameters = PatchParams::default();
                retry("report the owners of the node's ports", || {
                    nodes.patch_metadata(node_name, &parameters, &patch)
                })
                .await;
            }

            tokio::select! {
                _ = table.changed() => {}
                _ = stored.changed() => {}
            }
        }
    }

    fn observe(&self, refused: Option<Port>) {
        if !self.observes_machine {
            return;
        }

        let is_notable = |port: &Port| {
            refused.is_some_and(|refused| refused.number == port.number)
                || (port.number < EPHEMERAL_PORTS_FROM && !port.address.is_loopback())
        };
        match listeners::of_this_machine() {
            Ok(listening) => self.edit(|owners| owners.observe(&listening, is_notable)),
            Err(error) => tracing::warn!(%error, "cannot list the machine's listening sockets"),
        }
    }
}

#[cfg(test)]
mod stories;
