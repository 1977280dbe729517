//! The table of owners: who has a node's ports, and who has had an address or an Ingress host.
//!
//! Objects say only who has something now. That is not enough: during a rollout, a reinstallation or
//! a reboot, a port is free although its clients keep coming. So an entry outlasts its last use by
//! a grace period.
//!
//! Only a node sees all who want its ports, so each agent keeps a table, enforces it, and writes it
//! to its Node. Admission, the allocator of node ports and the load balancer controller read it
//! there, and so does the next agent.

mod annotation;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::networking::v1::{Ingress, IngressRule, IngressSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::network::Protocol;
use crate::network::limits::OWNER_GRACE_MINUTES;

pub use annotation::{OWNERS_ANNOTATION, RELEASE, keeps_no_table};

/// A port of a machine. An unspecified address stands for all of its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub protocol: Protocol,
    pub number: u16,
    pub address: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// A server or a node agent.
    Kontiki,
    /// The Ingress proxy. Its grace period never ends, because names in DNS still lead to it.
    Proxy,
    /// Another program of the machine, or a pod on its network.
    Machine,
    /// The Services or Ingresses of a namespace.
    Namespace(String),
    /// The `hostPort`s of a namespace.
    Pods(String),
}

impl Owner {
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Namespace(name) | Self::Pods(name) => Some(name),
            Self::Kontiki | Self::Proxy | Self::Machine => None,
        }
    }

    fn is_ally_of(&self, other: &Self) -> bool {
        self == other || (self.namespace().is_some() && self.namespace() == other.namespace())
    }
}

/// For the tenant whose claim has failed, so it does not name another.
impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Kontiki => "a server or a node agent",
            Self::Proxy => "the Ingress proxy",
            Self::Machine => "a program of the machine",
            Self::Namespace(_) | Self::Pods(_) => "another namespace",
        })
    }
}

/// Completes a refusal.
pub fn how_to_release() -> String {
    format!(
        "what is no longer in use stays reserved for {OWNER_GRACE_MINUTES} minutes (for the Ingress proxy: for good), \
         unless an administrator runs `kubectl annotate nodes --all --overwrite {OWNERS_ANNOTATION}={RELEASE}`"
    )
}

/// What clients use to find an owner, on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// One of `externalIPs`, or an address from the pool.
    Address(IpAddr),
    /// As [`claimed_hosts`](crate::ingress::claimed_hosts) returns it.
    Host(String),
}

/// The namespace that has each host.
pub type Hosts = BTreeMap<String, String>;

/// A namespace uses a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Use {
    pub name: Name,
    pub namespace: String,
    /// Readers find the same owner without the table, so the entry is the last to be written down.
    pub is_evident: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    owner: Owner,
    users: u32,
    /// Counted by [`Owners::age`], so neither a wrong clock nor a stopped agent shortens the grace.
    idle_minutes: u32,
    is_evident: bool,
}

impl Entry {
    fn new(owner: Owner, users: u32) -> Self {
        Self {
            owner,
            users,
            idle_minutes: 0,
            is_evident: false,
        }
    }

    fn is_idle(&self) -> bool {
        self.users == 0
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners {
    /// The TCP ports of [`Owner::Kontiki`].
    reserved: BTreeSet<u16>,
    ports: BTreeMap<Port, Entry>,
    names: BTreeMap<Name, Entry>,
}

impl Owners {
    /// Keeps the TCP ports of servers and agents from everybody.
    pub fn reserve(&mut self, numbers: impl IntoIterator<Item = u16>) {
        self.reserved.extend(numbers);
    }

    /// The owner who keeps `claimant` from the port.
    pub fn rival(&self, port: Port, claimant: &Owner) -> Option<&Owner> {
        if self.is_reserved(port) {
            return Some(&Owner::Kontiki);
        }

        let yields = |entry: &Entry| match (claimant, &entry.owner) {
            // As in Kubernetes, a pod gets a port that no program listens on, and the scheduler
            // decides between pods. Who may set a `hostPort` may use the host network anyway.
            (Owner::Pods(_), Owner::Machine) => true,
            (Owner::Pods(_), Owner::Pods(_)) if entry.is_idle() => true,
            (claimant, owner) => claimant.is_ally_of(owner),
        };
        let rival = self.overlapping(port).find(|entry| !yields(entry))?;
        Some(&rival.owner)
    }

    /// Whether the port is entered for `owner`, on this very address.
    pub fn has(&self, port: Port, owner: &Owner) -> bool {
        let entry = self.ports.get(&port);
        entry.is_some_and(|entry| entry.owner.is_ally_of(owner))
    }

    pub fn is_free(&self, port: Port) -> bool {
        !self.is_reserved(port) && self.overlapping(port).next().is_none()
    }

    /// Records the use of a port for which `owner` has no [`rival`](Self::rival).
    pub fn take(&mut self, port: Port, owner: Owner) {
        let old = self.ports.get(&port);
        let entry = match old.filter(|old| !old.is_idle() && old.owner.is_ally_of(&owner)) {
            // A pod must not weaken the claim of a Service, which holds against pods too.
            Some(old) if matches!(owner, Owner::Pods(_)) => {
                Entry::new(old.owner.clone(), old.users + 1)
            }
            Some(old) => Entry::new(owner, old.users + 1),
            None => Entry::new(owner, 1),
        };
        self.ports.insert(port, entry);
    }

    /// Undoes one [`take`](Self::take).
    pub fn release(&mut self, port: Port) {
        if let Some(entry) = self.ports.get_mut(&port) {
            entry.users = entry.users.saturating_sub(1);
        }
    }

    /// Records the sockets that listen on the machine. A free port becomes the machine's if it
    /// `is_notable`. Any other may be the owner's own socket, or one that is still closing.
    pub fn observe(&mut self, listening: &BTreeSet<Port>, is_notable: impl Fn(&Port) -> bool) {
        for (port, entry) in &mut self.ports {
            if entry.owner == Owner::Machine {
                entry.users = listening.contains(port).into();
            }
        }

        for port in listening.iter().filter(|port| is_notable(port)) {
            let is_unclaimed = !self.is_reserved(*port)
                && self.overlapping(*port).all(|it| it.owner == Owner::Machine);
            if is_unclaimed {
                self.ports.insert(*port, Entry::new(Owner::Machine, 1));
            }
        }
    }

    /// Records all uses of hosts. Of those that want a free host, the first gets it.
    pub fn set_hosts(&mut self, uses: &[Use]) {
        self.set_names(uses, |name| matches!(name, Name::Host(_)));
    }

    /// Records all uses of addresses. They pass to another namespace as soon as it has them alone,
    /// because only admission knows which addresses are shared.
    pub fn set_addresses(&mut self, uses: &[Use]) {
        self.set_names(uses, |name| matches!(name, Name::Address(_)));
        for used in uses {
            if self.names.get(&used.name).is_some_and(Entry::is_idle) {
                let owner = Owner::Namespace(used.namespace.clone());
                self.names.insert(used.name.clone(), Entry::new(owner, 1));
            }
        }
    }

    fn set_names(&mut self, uses: &[Use], is_covered: fn(&Name) -> bool) {
        for (_, entry) in self.names.iter_mut().filter(|(name, _)| is_covered(name)) {
            entry.users = 0;
            entry.is_evident = false;
        }

        for used in uses {
            let entry = self.names.entry(used.name.clone());
            let entry =
                entry.or_insert_with(|| Entry::new(Owner::Namespace(used.namespace.clone()), 0));
            if entry.owner.namespace() == Some(&used.namespace) {
                entry.users += 1;
                entry.idle_minutes = 0;
                entry.is_evident |= used.is_evident;
            }
        }
    }

    /// Learns what has become of hosts while this node was away. Call it after
    /// [`set_hosts`](Self::set_hosts), so that other nodes take nothing from a stored Ingress.
    pub fn adopt_hosts(&mut self, hosts: &Hosts) {
        for (host, namespace) in hosts {
            let name = Name::Host(host.clone());
            if self.names.get(&name).is_none_or(Entry::is_idle) {
                let owner = Owner::Namespace(namespace.clone());
                self.names.insert(name, Entry::new(owner, 0));
            }
        }
    }

    /// All hosts, whether they are in use or not.
    pub fn hosts(&self) -> Hosts {
        let host = |(name, entry): (&Name, &Entry)| match name {
            Name::Host(host) => Some((host.clone(), entry.owner.namespace()?.to_owned())),
            Name::Address(_) => None,
        };
        self.names.iter().filter_map(host).collect()
    }

    /// A minute has passed.
    pub fn age(&mut self) {
        let survives = |entry: &mut Entry| {
            let is_ageing = entry.is_idle() && entry.owner != Owner::Proxy;
            entry.idle_minutes = if is_ageing { entry.idle_minutes + 1 } else { 0 };
            entry.idle_minutes <= OWNER_GRACE_MINUTES
        };
        self.ports.retain(|_, entry| survives(entry));
        self.names.retain(|_, entry| survives(entry));
    }

    /// Ends all grace periods.
    pub fn forget_idle(&mut self) {
        self.ports.retain(|_, entry| !entry.is_idle());
        self.names.retain(|_, entry| !entry.is_idle());
    }

    pub fn proxy_ports(&self) -> impl Iterator<Item = Port> {
        let all = self.ports.iter();
        all.filter_map(|(port, entry)| (entry.owner == Owner::Proxy).then_some(*port))
    }

    /// Frees a port without a grace period.
    pub fn forget(&mut self, port: Port) {
        self.ports.remove(&port);
    }

    /// The ports that namespaces have.
    pub fn tenants_ports(&self) -> impl Iterator<Item = (Port, &str)> {
        let all = self.ports.iter();
        all.filter_map(|(port, entry)| Some((*port, entry.owner.namespace()?)))
    }

    /// The names whose owner is not evident from the cluster's objects, with that namespace.
    pub fn names(&self) -> impl Iterator<Item = (&Name, &str)> {
        let all = self.names.iter().filter(|(_, entry)| !entry.is_evident);
        all.filter_map(|(name, entry)| Some((name, entry.owner.namespace()?)))
    }

    /// For each namespace, an Ingress that names its hosts and has no path. It is older than any
    /// real one, so beside those, it keeps the hosts from others.
    pub fn placeholders(&self) -> Vec<Ingress> {
        self.placeholders_beside(&Hosts::new())
    }

    /// The [`placeholders`](Self::placeholders), also for the hosts that only other nodes know.
    ///
    /// These do not enter the table: nodes that learnt them from each other would never forget them.
    pub fn placeholders_beside(&self, elsewhere: &Hosts) -> Vec<Ingress> {
        let own = self.names().filter_map(|(name, namespace)| match name {
            Name::Host(host) => Some((host, namespace)),
            Name::Address(_) => None,
        });
        let unknown = elsewhere
            .iter()
            .filter(|(host, _)| !self.names.contains_key(&Name::Host((*host).clone())))
            .map(|(host, namespace)| (host, namespace.as_str()));

        let mut rules = BTreeMap::<&str, Vec<IngressRule>>::new();
        for (host, namespace) in own.chain(unknown) {
            rules.entry(namespace).or_default().push(IngressRule {
                host: Some(host.clone()),
                http: None,
            });
        }

        let placeholder = |(namespace, rules): (&str, _)| Ingress {
            metadata: ObjectMeta {
                namespace: Some(namespace.to_owned()),
                name: Some("reserved hosts".to_owned()),
                ..ObjectMeta::default()
            },
            spec: Some(IngressSpec {
                rules: Some(rules),
                ..IngressSpec::default()
            }),
            status: None,
        };
        rules.into_iter().map(placeholder).collect()
    }

    fn is_reserved(&self, port: Port) -> bool {
        port.protocol == Protocol::Tcp && self.reserved.contains(&port.number)
    }

    fn overlapping(&self, port: Port) -> impl Iterator<Item = &Entry> {
        let first = Port {
            address: Ipv4Addr::UNSPECIFIED.into(),
            ..port
        };
        let same_number = self.ports.range(first..).take_while(move |(other, _)| {
            other.protocol == port.protocol && other.number == port.number
        });
        let overlaps = move |other: IpAddr| {
            other == port.address || other.is_unspecified() || port.address.is_unspecified()
        };
        same_number.filter_map(move |(other, entry)| overlaps(other.address).then_some(entry))
    }
}

#[cfg(test)]
mod tests;
