//! Turns changed Services and host ports into held ports, kernel rules and Events.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, ObjectReference};
use kontiki_rules::load_balancer::PEER_PORT;
use kontiki_rules::owners::{Name, Owner, Use};
use kontiki_rules::parts::Part;
use kube::{Resource as _, ResourceExt as _};
use parking_lot::Mutex;

use super::health_ports::HealthPorts;
use super::host_ports::HostPorts;
use super::kernel::ServiceRules;
use super::machines::{Nodes, servers};
use super::node_ports::{Claimant, NodePorts};
use super::objects::{Entry, Objects};
use super::routes::{GatewayPorts, NodeView, Route, plan};
use super::table::{Changes, Table};
use super::{Frontend, ServiceName, conntrack_settings, load_balancer};
use crate::client::recorder::Recorder;
use crate::health::{self, Health};
use crate::network::desired::{Desired, Job, Port};
use crate::network::owners::NodeOwners;
use crate::network::problems::{Problem, Problems};
use crate::supervision::contain;

/// This file is in the run directory. Each agent writes it before its first rules.
pub(crate) const PORTS_FILE: &str = "ports";

/// Keeps the kernel's rules.
pub(crate) struct Router {
    node: NodeView,
    /// What the next update has to look at.
    stale: BTreeSet<ServiceName>,
    are_all_stale: bool,
    host_ports: Vec<HostPorts>,
    /// The pods that have not got all their ports. They name no object, so a retry has no Event.
    refused_pods: Vec<HostPorts>,
    /// The ports of a server on this machine. They are kept while it restarts.
    server_ports: BTreeSet<u16>,
    /// The addresses that Services have outside of the cluster.
    addresses: BTreeMap<ServiceName, BTreeSet<IpAddr>>,
    have_addresses_changed: bool,
    table: Table,
    rules: Arc<Mutex<ServiceRules>>,
    ports: NodePorts,
    /// Tells the next agent who has which port. Age would not: an old object may have asked for its
    /// port late.
    record_file: PathBuf,
    has_read_record: bool,
    health_ports: HealthPorts,
    /// Addresses of load balancers for which this node answers ARP.
    announced: BTreeMap<ServiceName, IpAddr>,
    desired: Arc<Desired>,
    recorder: Recorder,
    problems: Problems,
    /// Whether the kernel has what `table` says.
    is_current: bool,
}

/// The new routes of a Service, or of a pod's host ports.
struct Update {
    claimant: Claimant,
    routes: BTreeMap<Frontend, Route>,
    /// `None` if the object is gone.
    about: Option<ObjectReference>,
    problems: Vec<Problem>,
}

impl Router {
    pub(crate) fn new(
        view: NodeView,
        node: &Node,
        rules: ServiceRules,
        recorder: Recorder,
        run_dir: &Path,
        ports: NodePorts,
        desired: Arc<Desired>,
    ) -> Self {
        let mut router = Self {
            node: view,
            stale: BTreeSet::new(),
            are_all_stale: false,
            host_ports: Vec::new(),
            refused_pods: Vec::new(),
            server_ports: BTreeSet::new(),
            addresses: BTreeMap::new(),
            have_addresses_changed: false,
            table: Table::default(),
            rules: Arc::new(Mutex::new(rules)),
            ports,
            record_file: run_dir.join(PORTS_FILE),
            has_read_record: false,
            health_ports: HealthPorts::default(),
            announced: BTreeMap::new(),
            desired,
            problems: Problems::new(recorder.clone()),
            recorder,
            is_current: false,
        };
        router.set_node(node);
        router
    }

    pub(super) fn node_name(&self) -> &str {
        &self.node.name
    }

    pub(super) fn desired(&self) -> &Desired {
        &self.desired
    }

    pub(super) fn owners(&self) -> &NodeOwners {
        self.ports.owners()
    }

    pub(super) fn must_retry(&self) -> bool {
        !self.is_current || self.health_ports.have_failed()
    }

    /// Another program has changed the kernel's rules.
    pub(super) fn forget_rules(&mut self) {
        self.is_current = false;
    }

    pub(super) fn set_node(&mut self, node: &Node) {
        let zone = node.labels().get("topology.kubernetes.io/zone").cloned();
        self.are_all_stale |= zone != self.node.zone;
        self.node.zone = zone;
        self.owners().set_node(node);
    }

    /// Lets those try again whose port has lost its owner.
    pub(super) fn retry_freed_ports(&mut self) {
        for name in self.ports.take_freed() {
            match self.refused_pods.iter().position(|pod| pod.owner == name) {
                Some(index) => self.host_ports.push(self.refused_pods.swap_remove(index)),
                None if name.namespace.is_empty() => {}
                None => drop(self.stale.insert(name)),
            }
        }
    }

    pub(super) fn set_gateways(&mut self, gateways: GatewayPorts) {
        if gateways != self.node.gateways {
            let old = std::mem::replace(&mut self.node.gateways, gateways);
            self.stale.extend(
                old.keys()
                    .chain(self.node.gateways.keys())
                    .map(|(name, _)| name.clone()),
            );
        }
    }

    pub(super) fn set_machines(&mut self, objects: &Objects, nodes: &Nodes) {
        let servers = servers(objects);
        let own = servers
            .iter()
            .filter(|server| Some(server.ip()) == self.node.address);
        for number in own.flat_map(|server| [server.port(), PEER_PORT]) {
            if self.server_ports.insert(number) {
                self.owners().edit(|owners| owners.reserve([number]));
            }
        }

        let machines = servers
            .iter()
            .map(|server| server.ip())
            .chain(nodes.addresses())
            .collect();
        self.are_all_stale |= machines != self.node.machines;
        self.node.machines = machines;
    }

    pub(super) fn set_host_ports(&mut self, ports: HostPorts) {
        for pods in [&mut self.host_ports, &mut self.refused_pods] {
            pods.retain(|pod| pod.owner != ports.owner);
        }

        // A pod that has left the API holds its ports until it stops, which may be after its
        // successor has started.
        let is_successor = |pod: &mut HostPorts| self.ports.holds_any(&ports.owner, &pod.routes);
        let successors = self.refused_pods.extract_if(.., is_successor);
        self.host_ports.extend(successors);
        self.host_ports.push(ports);
    }

    pub(super) fn mark_stale(&mut self, services: BTreeSet<ServiceName>) {
        self.stale.extend(services);
    }

    /// Decides about everything that is stale, and returns what that changes in the kernel.
    pub(super) fn update(&mut self, objects: &Objects) -> Changes {
        let mut stale = std::mem::take(&mut self.stale);
        if std::mem::take(&mut self.are_all_stale) {
            stale.extend(objects.iter().map(|(name, _)| name.clone()));
        }
        let mut updates: Vec<_> = stale
            .into_iter()
            .map(|name| self.plan(objects.get(&name), name))
            .collect();

        self.health_ports.retry(&self.desired);
        self.record_addresses();

        // The oldest gets a free port that several want.
        updates.sort_by_key(|update| update.routes.values().next().map(|route| route.created));

        let of_pod = |ports: HostPorts| Update {
            claimant: Claimant {
                name: ports.owner,
                owner: Owner::Pods(ports.namespace),
            },
            routes: ports.routes,
            about: ports.pod,
            problems: Vec::new(),
        };
        let services = updates.len();
        let pods = std::mem::take(&mut self.host_ports);
        updates.extend(pods.iter().cloned().map(of_pod));
        self.hold_ports(&mut updates);

        for (ports, update) in pods.into_iter().zip(&updates[services..]) {
            if !update.problems.is_empty() {
                self.refused_pods.push(HostPorts { pod: None, ..ports });
            }
        }

        let routes = updates.iter_mut().map(|update| {
            (
                update.claimant.name.clone(),
                std::mem::take(&mut update.routes),
            )
        });
        let changes = self.table.update(routes);

        // Only a deleted Service justifies a pass over all of them.
        if updates[..services]
            .iter()
            .any(|update| update.about.is_none())
        {
            let uids: HashSet<&str> = objects
                .services()
                .filter_map(|each| each.metadata.uid.as_deref())
                .collect();
            self.problems.retain(|uid| uids.contains(uid));
        }

        for (index, mut update) in updates.into_iter().enumerate() {
            let Some(about) = update.about else { continue };
            if let Some((frontend, holder)) = self.table.lost_by(&update.claimant.name) {
                // The API server allocates node ports, so this is a bug there or in the watch. The
                // Event must not name the Service of another tenant.
                if index < services && frontend.address.is_unspecified() {
                    let service = &update.claimant.name;
                    tracing::error!(%frontend, %service, %holder, "two Services have one node port");
                }
                let message = format!("{frontend} belongs to another Service");
                update.problems.push(Problem::conflict(message));
            }

            if index < services {
                self.problems.set(&about, update.problems);
            } else {
                // A pod's ports come only once.
                for problem in update.problems {
                    problem.record(&self.recorder, about.clone());
                }
            }
        }
        changes
    }

    fn hold_ports(&mut self, updates: &mut [Update]) {
        // First, because a port may move from one to another.
        updates
            .iter()
            .for_each(|update| self.ports.release(&update.claimant.name, &update.routes));

        if !std::mem::replace(&mut self.has_read_record, true) {
            let record = std::fs::read_to_string(&self.record_file).unwrap_or_default();
            let lines = record.lines().map(str::to_owned).collect();
            updates
                .iter()
                .for_each(|update| self.ports.reclaim(&update.claimant, &update.routes, &lines));
        }
        for update in updates {
            update
                .problems
                .extend(self.ports.claim(&update.claimant, &mut update.routes));
        }

        if self.ports.take_change() {
            let record = self.ports.record();
            let partial = self.record_file.with_extension("new");
            // No sync: the directory and the pods do not outlive the machine.
            let written = std::fs::write(&partial, record)
                .and_then(|()| std::fs::rename(partial, &self.record_file));
            if let Err(error) = written {
                tracing::warn!(%error, "cannot record the owners of the node's ports");
            }
        }
    }

    fn record_addresses(&mut self) {
        if !std::mem::take(&mut self.have_addresses_changed) {
            return;
        }

        let uses = self.addresses.iter().flat_map(|(service, addresses)| {
            addresses.iter().map(|address| Use {
                name: Name::Address(*address),
                namespace: service.namespace.clone(),
                // The controller hands an address out again before an agent could report it idle.
                is_evident: false,
            })
        });
        let uses: Vec<_> = uses.collect();
        self.owners().edit(|owners| owners.set_addresses(&uses));
    }

    /// A Service that causes a panic has no routes.
    fn plan(&mut self, entry: Option<&Entry>, name: ServiceName) -> Update {
        let service = entry.and_then(|entry| entry.service.as_deref());
        let planned = contain(|| {
            self.update_load_balancer(&name, entry);
            let planned = entry
                .zip(service)
                .map(|(entry, of)| plan(&name, of, entry.slices(), &self.node));
            planned.unwrap_or_default()
        });
        let (routes, problems) =
            planned.unwrap_or_else(|panic| (BTreeMap::new(), vec![panic.into()]));
        let addresses = service.map(load_balancer::own_addresses);
        let addresses = addresses.filter(|addresses| !addresses.is_empty());
        self.have_addresses_changed |= addresses.as_ref() != self.addresses.get(&name);
        match addresses {
            Some(addresses) => self.addresses.insert(name.clone(), addresses),
            None => self.addresses.remove(&name),
        };

        let owner = Owner::Namespace(name.namespace.clone());
        Update {
            claimant: Claimant { name, owner },
            routes,
            about: service.map(|service| service.object_ref(&())),
            problems,
        }
    }

    fn update_load_balancer(&mut self, name: &ServiceName, entry: Option<&Entry>) {
        let disabled = &self.node.disabled;
        let health = if disabled.contains(Part::ServiceProxy) {
            None
        } else {
            entry.and_then(|entry| load_balancer::health(entry, &self.node.name))
        };
        self.health_ports.set(name, health, &self.desired);
        if disabled.contains(Part::LoadBalancer) {
            return;
        }

        let service = entry.and_then(|entry| entry.service.as_deref());
        let new = service.and_then(|service| load_balancer::announced(service, &self.node.name));
        let old = match new {
            Some(address) => self.announced.insert(name.clone(), address),
            None => self.announced.remove(name),
        };
        if old == new {
            return;
        }

        // The address may have passed to another Service.
        if let Some(old) = old.filter(|old| !self.announced.values().any(|it| it == old)) {
            self.desired.close(&Port::Arp(old));
        }
        if let Some(address) = new {
            self.desired
                .serve(Port::Arp(address), Job::Arp(address), None);
        }
    }

    pub(super) async fn write(&mut self, changes: Changes, health: &Health) {
        if self.is_current && changes.is_empty() {
            return;
        }

        let is_replaced = !self.is_current || self.rules.lock().is_cluttered();
        let elements = is_replaced.then(|| self.table.elements());
        let rules = self.rules.clone();
        let is_the_proxy = !self.node.disabled.contains(Part::ServiceProxy);
        let write = move || match elements {
            Some(elements) => rules.lock().replace(&elements).inspect(|()| {
                if is_the_proxy {
                    conntrack_settings::apply();
                }
            }),
            None => rules.lock().change(&changes),
        };

        #[allow(clippy::disallowed_methods)]
        let started = std::time::Instant::now();
        let writing = async {
            let written = crate::io::spawn_blocking(write).await;
            written.unwrap_or_else(|error| Err(io::Error::other(error)))
        };
        let written = health.track(health::Part::ServiceRules, writing).await;
        crate::metrics::SERVICE_RULES.observe([], started.elapsed().as_secs_f64());

        if let Err(error) = &written {
            tracing::warn!(%error, "cannot change the rules of Services, retrying");
        }
        // After a failure these changes are lost, so the next write replaces the whole table.
        self.is_current = written.is_ok();
    }
}
