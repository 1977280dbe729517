//! Follows the cluster's Services, and keeps the kernel's rules in step with them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::runtime::watcher::{self, Event};
use parking_lot::RwLock;
use tokio::sync::{mpsc, watch};

use super::ServiceName;
use super::host_ports::PodPorts;
use super::machines::Nodes;
use super::objects::{Entry, Objects};
use super::router::Router;
use super::routes::GatewayPorts;
use crate::client::watch::{watch_all, watch_node};
use crate::health::Health;
use crate::limits::{SERVICE_EVENTS_AT_ONCE, SERVICE_RULES_RETRY};
use crate::network::desired::{Desired, Group};
use crate::network::host::Damage;

/// The cluster's Services, shared by all who need them.
#[derive(Debug, Default)]
pub(crate) struct Services {
    objects: RwLock<Objects>,
    listed: watch::Sender<Listed>,
    pub(crate) gateways: watch::Sender<GatewayPorts>,
}

/// Which lists have arrived completely.
#[derive(Debug, Clone, Copy, Default)]
struct Listed {
    services: bool,
    slices: bool,
    /// And the Services in them hold their ports of the node.
    has_ports: bool,
}

enum Change {
    Service(Box<Event<Service>>),
    Slice(Box<Event<EndpointSlice>>),
}

impl Services {
    #[cfg(test)]
    pub(crate) fn of(objects: Objects) -> Arc<Self> {
        Arc::new(Self {
            objects: RwLock::new(objects),
            ..Self::default()
        })
    }

    /// All Services. Waits for the first complete list.
    pub(crate) async fn all(&self) -> Vec<Arc<Service>> {
        self.wait_until(|listed| listed.services).await;
        self.objects.read().services().cloned().collect()
    }

    /// Waits for the first complete lists of Services and their endpoints.
    pub(crate) async fn complete(&self) {
        self.wait_until(|listed| listed.services && listed.slices)
            .await;
    }

    /// Waits until the Services have taken back the ports that they had before the agent started.
    pub(crate) async fn ports_are_held(&self) {
        self.wait_until(|listed| listed.has_ports).await;
    }

    async fn wait_until(&self, condition: impl FnMut(&Listed) -> bool) {
        // Cannot fail: `self` holds the sender.
        let _ = self.listed.subscribe().wait_for(condition).await;
    }

    pub(crate) fn read<T>(&self, inspect: impl FnOnce(&Objects) -> T) -> T {
        inspect(&self.objects.read())
    }

    /// Edits the data plane's copy of a Service.
    pub(crate) fn edit(&self, name: ServiceName, change: impl FnOnce(&mut Entry)) {
        self.objects.write().edit(name, change);
    }

    /// Applies changes and returns the Services that they concern.
    fn apply(&self, changes: Vec<Change>, desired: &Desired) -> BTreeSet<ServiceName> {
        let mut changed = BTreeSet::new();
        let mut listed = *self.listed.borrow();
        let mut objects = self.objects.write();
        for change in changes {
            match change {
                Change::Service(event) => {
                    listed.services |= matches!(*event, Event::InitDone);
                    objects.apply_service(*event, &mut changed);
                }
                Change::Slice(event) => {
                    listed.slices |= matches!(*event, Event::InitDone);
                    objects.apply_slice(*event, &mut changed);
                }
            }
        }

        // Before the lists count as complete, which starts the servers that need them.
        for name in &changed {
            pass_on(name, objects.get(name), desired);
        }

        drop(objects);
        self.listed.send_replace(listed);
        changed
    }

    /// Follows the API and updates `router`. Never returns.
    pub(crate) async fn follow(
        &self,
        client: Client,
        mut router: Router,
        mut host_ports: mpsc::Receiver<PodPorts>,
        mut damage: Damage,
        health: &Health,
    ) {
        let mut node = watch_node(&client, router.node_name());
        let services = watch_all::<Service>(&client, watcher::Config::default());
        let slices = watch_all::<EndpointSlice>(&client, watcher::Config::default());
        let services = services.map(|event| event.map(|event| Change::Service(Box::new(event))));
        let events = stream::select(
            services,
            slices.map(|event| event.map(|event| Change::Slice(Box::new(event)))),
        );
        let mut events = std::pin::pin!(events.ready_chunks(SERVICE_EVENTS_AT_ONCE));
        let mut gateways = self.gateways.subscribe();
        router.set_gateways(gateways.borrow().clone());

        let mut owners = router.owners().subscribe();
        let mut nodes = Nodes::default();
        let mut knows_pods = false;
        loop {
            tokio::select! {
                Some(events) = events.next() => {
                    let log = |error: &watcher::Error| tracing::debug!(%error, "restarting the watch on services");
                    let changes = events.into_iter().filter_map(|event| event.inspect_err(log).ok()).collect();
                    let changed = self.apply(changes, router.desired());
                    if self.read(|objects| changed.iter().any(|name| has_external_ips(objects, name))) {
                        nodes.watch(&client);
                    }
                    router.mark_stale(changed);
                }
                Some(ports) = host_ports.recv() => match ports {
                    PodPorts::Changed(ports) => router.set_host_ports(*ports),
                    PodPorts::Recovered => knows_pods = true,
                },
                Ok(()) = damage.rules.changed() => router.forget_rules(),
                Some(node) = node.next() => router.set_node(&node),
                _ = gateways.changed() => router.set_gateways(gateways.borrow().clone()),
                _ = owners.changed() => router.retry_freed_ports(),
                () = nodes.changed() => {}
                () = tokio::time::sleep(SERVICE_RULES_RETRY), if router.must_retry() => {}
            }

            let listed = *self.listed.borrow();
            // An incomplete table would cut connections that the rules of an earlier agent still
            // serve.
            if !listed.services || !listed.slices || !knows_pods || nodes.are_missing() {
                continue;
            }

            let changes = self.read(|objects| {
                router.set_machines(objects, &nodes);
                router.update(objects)
            });
            self.listed
                .send_if_modified(|listed| !std::mem::replace(&mut listed.has_ports, true));
            router.write(changes, health).await;
        }
    }
}

fn pass_on(name: &ServiceName, entry: Option<&Entry>, desired: &Desired) {
    let in_namespace = |object: &String| (name.namespace.clone(), object.clone());
    let service = entry.and_then(|entry| entry.service.clone());
    let slices = entry.into_iter().flat_map(|entry| &entry.slices);

    desired.set(
        Group::Service(name.clone()),
        service.map(|service| (in_namespace(&name.name), service)),
    );
    desired.set(
        Group::Slices(name.clone()),
        slices.map(|(name, slice)| (in_namespace(name), slice.clone())),
    );
}

fn has_external_ips(objects: &Objects, name: &ServiceName) -> bool {
    let spec = objects
        .get(name)
        .and_then(|entry| entry.service.as_ref()?.spec.as_ref());
    spec.is_some_and(|spec| spec.external_ips.iter().flatten().next().is_some())
}
