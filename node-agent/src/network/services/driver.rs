//! Follows the cluster's Services, and keeps the kernel's rules in step with them.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::WatchStreamExt as _;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, ResourceExt as _};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::health_ports::HealthPorts;
use super::kernel::ServiceRules;
use super::node_ports::NodePorts;
use super::objects::{Entry, Objects};
use super::routes::{GatewayPorts, NodeView, Route, routes};
use super::table::Table;
use super::{Frontend, ServiceName, load_balancer};
use crate::client::api_backoff::ApiBackoff;
use crate::limits::{SERVICE_EVENTS_AT_ONCE, SERVICE_RULES_RETRY, WATCH_TIMEOUT_S};
use crate::runtime::announce;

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
}

enum Change {
    Service(Box<Event<Service>>),
    Slice(Box<Event<EndpointSlice>>),
}

impl Services {
    #[cfg(test)]
    pub(crate) fn of(objects: Objects) -> Arc<Self> {
        Arc::new(Self { objects: RwLock::new(objects), ..Self::default() })
    }

    /// All Services. Waits for the first complete list.
    pub(crate) async fn all(&self) -> Vec<Arc<Service>> {
        self.wait_until(|listed| listed.services).await;
        self.objects.read().services().cloned().collect()
    }

    /// Waits for the first complete lists of Services and their endpoints.
    pub(crate) async fn complete(&self) {
        self.wait_until(|listed| listed.services && listed.slices).await;
    }

    async fn wait_until(&self, condition: impl FnMut(&Listed) -> bool) {
        // Cannot fail: `self` holds the sender.
        let _ = self.listed.subscribe().wait_for(condition).await;
    }

    pub(crate) fn read<T>(&self, look: impl FnOnce(&Objects) -> T) -> T {
        look(&self.objects.read())
    }

    /// Applies changes and returns the Services that they concern.
    fn apply(&self, changes: Vec<Change>) -> BTreeSet<ServiceName> {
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
        drop(objects);
        self.listed.send_replace(listed);
        changed
    }

    /// Follows the API and updates `router`. Never returns.
    pub(crate) async fn follow(&self, client: Client, mut router: Router, mut host_ports: mpsc::Receiver<Routes>) {
        let config = || watcher::Config::default().timeout(WATCH_TIMEOUT_S);
        let node = watcher::watch_object(Api::<Node>::all(client.clone()), &router.node.name).default_backoff();
        let mut node = std::pin::pin!(node.filter_map(async |node| node.ok().flatten()));
        let services = watcher(Api::<Service>::all(client.clone()), config()).backoff(ApiBackoff::default());
        let slices = watcher(Api::<EndpointSlice>::all(client), config()).backoff(ApiBackoff::default());
        let services = services.map(|event| event.map(|event| Change::Service(Box::new(event))));
        let events = stream::select(services, slices.map(|event| event.map(|event| Change::Slice(Box::new(event)))));
        let mut events = std::pin::pin!(events.ready_chunks(SERVICE_EVENTS_AT_ONCE));
        let mut gateways = self.gateways.subscribe();
        loop {
            let retry = async {
                match router.is_current {
                    true => std::future::pending().await,
                    false => tokio::time::sleep(SERVICE_RULES_RETRY).await,
                }
            };
            let zone = router.node.zone.clone();
            let (changes, host_ports) = tokio::select! {
                Some(events) = events.next() => (events, Vec::new()),
                Some(routes) = host_ports.recv() => (Vec::new(), routes),
                Some(node) = node.next() => {
                    router.node.zone = node.labels().get("topology.kubernetes.io/zone").cloned();
                    (Vec::new(), Vec::new())
                }
                _ = gateways.changed() => (Vec::new(), Vec::new()),
                () = retry => (Vec::new(), Vec::new()),
            };
            let log = |error: &watcher::Error| tracing::debug!(%error, "restarting the watch on services");
            let changes = changes.into_iter().filter_map(|event| event.inspect_err(log).ok()).collect();
            let mut changed = self.apply(changes);
            if zone != router.node.zone {
                self.read(|objects| changed.extend(objects.iter().map(|(name, _)| name.clone())));
            }
            if *gateways.borrow() != router.node.gateways {
                let old = std::mem::replace(&mut router.node.gateways, gateways.borrow().clone());
                changed.extend(old.keys().chain(router.node.gateways.keys()).map(|(name, _)| name.clone()));
            }
            let listed = *self.listed.borrow();
            self.read(|objects| changed.iter().for_each(|name| router.update_load_balancer(name, objects.get(name))));
            let mut routes = self.read(|objects| router.routes(objects, changed));
            routes.extend(host_ports);
            // An incomplete table would cut connections that the rules of an earlier agent still serve.
            router.update(routes, listed.services && listed.slices).await;
        }
    }
}

/// The routes of some Services. Without any, a Service is gone.
pub(crate) type Routes = Vec<(ServiceName, BTreeMap<Frontend, Route>)>;

/// Keeps the kernel's rules.
pub(crate) struct Router {
    node: NodeView,
    table: Table,
    rules: Arc<Mutex<ServiceRules>>,
    ports: NodePorts,
    health_ports: HealthPorts,
    /// Addresses of load balancers for which this node answers ARP.
    announced: BTreeMap<ServiceName, (IpAddr, AbortOnDropHandle<()>)>,
    /// Whether the kernel has what `table` says.
    is_current: bool,
}

impl Router {
    pub(crate) fn new(node: NodeView, rules: ServiceRules) -> Self {
        let rules = Arc::new(Mutex::new(rules));
        Self {
            node,
            table: Table::default(),
            rules,
            ports: NodePorts::default(),
            health_ports: HealthPorts::default(),
            announced: BTreeMap::new(),
            is_current: false,
        }
    }

    fn update_load_balancer(&mut self, name: &ServiceName, entry: Option<&Entry>) {
        self.health_ports.set(name, entry.and_then(|entry| load_balancer::health(entry, &self.node.name)));
        let old = self.announced.remove(name);
        if let Some(address) =
            entry.and_then(|entry| load_balancer::announced(entry.service.as_ref()?, &self.node.name))
        {
            let start = || (address, AbortOnDropHandle::new(tokio::spawn(keep_announcing(address))));
            self.announced.insert(name.clone(), old.filter(|(old, _)| *old == address).unwrap_or_else(start));
        }
    }

    fn routes(&self, objects: &Objects, changed: BTreeSet<ServiceName>) -> Routes {
        let of = |name: &ServiceName| {
            let entry = objects.get(name)?;
            Some(routes(name, entry.service.as_ref()?, entry.slices.values(), &self.node))
        };
        changed.into_iter().map(|name| (name.clone(), of(&name).unwrap_or_default())).collect()
    }

    async fn update(&mut self, mut routes: Routes, is_complete: bool) {
        routes.iter_mut().for_each(|(name, routes)| self.ports.claim(name, routes));
        let changes = self.table.update(routes);
        if !is_complete || (self.is_current && changes.is_empty()) {
            return;
        }
        let elements = (!self.is_current).then(|| self.table.elements());
        let rules = self.rules.clone();
        let write = move || match elements {
            Some(elements) => rules.lock().replace(&elements),
            None => rules.lock().change(&changes),
        };
        let written = tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        if let Err(error) = &written {
            tracing::warn!(%error, "cannot change the rules of Services, retrying");
        }
        self.is_current = written.is_ok();
    }
}

async fn keep_announcing(address: IpAddr) {
    loop {
        let Err(error) = announce(address).await;
        tracing::warn!(%error, %address, "cannot answer ARP for a load balancer, retrying");
        tokio::time::sleep(SERVICE_RULES_RETRY).await;
    }
}
