//! The elements of the kernel's tables, and their changes when a policy, a pod or a namespace changes.
//!
//! Chains and sets are named after their content. So they are added and removed, but never change, and the isolated pods
//! with the same rules share a chain.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;

use kontiki_rules::network::Family;
use sha2::{Digest as _, Sha256};

use super::objects::{Pod, Policy};
use super::rules::{Direction, Namespaces, Peers, PodGroup, Ports, Rule, allowed};
use super::selector::Labels;
use crate::network::services::Protocol;

/// Stands for a chain or a set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub [u8; 16]);

impl Id {
    fn of(content: &impl fmt::Debug) -> Self {
        // Unambiguous, since it quotes strings.
        let hash = Sha256::digest(format!("{content:?}"));
        Self(*hash.first_chunk().expect("invariant: the hash has 32 bytes"))
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chain {
    /// Accepts packets to these ports. Comes first, because the others refer to it.
    Ports(BTreeSet<Ports>),
    /// Accepts what matches a rule, and drops everything else.
    Pods(Direction, BTreeSet<Rule>),
}

impl Chain {
    #[must_use]
    pub fn id(&self) -> Id {
        Id::of(self)
    }
}

/// What a chain looks up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    Pods(PodGroup),
    /// A named port of all known pods.
    Port(Protocol, String),
}

impl Set {
    #[must_use]
    pub fn id(&self) -> Id {
        Id::of(self)
    }
}

/// One element of a table in the kernel. It is replaced, never changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// The chain of a pod on this node.
    Isolated(Direction, IpAddr, Id),
    /// An isolated pod, which may reach itself through a Service.
    Itself(IpAddr),
    Member(Id, IpAddr),
    Port(Id, IpAddr, Protocol, u16),
}

impl Element {
    #[must_use]
    pub fn family(&self) -> Family {
        let (Self::Isolated(_, pod, _) | Self::Itself(pod) | Self::Member(_, pod) | Self::Port(_, pod, ..)) = self;
        Family::of(*pod)
    }
}

/// At once, and in this order: creates chains, removes and adds elements, and deletes chains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    pub new_chains: Vec<Chain>,
    pub removed: Vec<Element>,
    pub added: Vec<Element>,
    pub old_chains: Vec<Chain>,
}

impl Changes {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { new_chains, removed, added, old_chains } = self;
        new_chains.is_empty() && old_chains.is_empty() && removed.is_empty() && added.is_empty()
    }
}

/// What the rules depend on besides the policies and the pods of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Needs {
    pub other_pods: bool,
    pub namespaces: bool,
}

#[derive(Debug)]
struct Entry {
    pod: Pod,
    is_own: bool,
    /// The chains of an isolated pod on this node.
    chains: Vec<(Direction, Id)>,
    elements: Vec<Element>,
}

/// Objects are set and removed one by one. [`update`](Self::update) then returns what that changes in the kernel.
#[derive(Debug, Default)]
pub struct Table {
    /// By `NAMESPACE/NAME`.
    policies: BTreeMap<String, Policy>,
    namespaces: HashMap<String, Labels>,
    /// By uid.
    pods: HashMap<String, Entry>,
    chains: BTreeMap<Id, Chain>,
    /// Whether `chains` have to be found again.
    are_chains_stale: bool,
    /// What the kernel has.
    known_chains: BTreeMap<Id, Chain>,
    sets: BTreeMap<Set, Id>,
    /// How many pods need an element.
    uses: HashMap<Element, u32>,
    /// Pods whose elements may have changed.
    stale: BTreeSet<String>,
    are_all_stale: bool,
    /// Elements that have changed, and whether the kernel has them.
    touched: BTreeMap<Element, bool>,
}

impl Table {
    /// `name` is `NAMESPACE/NAME`.
    pub fn set_policy(&mut self, name: &str, policy: Option<Policy>) {
        let old = match policy.clone() {
            Some(policy) => self.policies.insert(name.to_owned(), policy),
            None => self.policies.remove(name),
        };
        self.are_chains_stale |= old != policy;
    }

    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        let old = match labels.clone() {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        self.are_all_stale |= old != labels;
    }

    /// `is_own`: the pod is on this node.
    pub fn set_pod(&mut self, uid: &str, pod: Pod, is_own: bool) {
        match self.pods.get_mut(uid) {
            Some(entry) if entry.pod == pod && entry.is_own == is_own => return,
            Some(entry) => (entry.pod, entry.is_own) = (pod, is_own),
            None => {
                let entry = Entry { pod, is_own, chains: Vec::new(), elements: Vec::new() };
                self.pods.insert(uid.to_owned(), entry);
            }
        }
        self.are_chains_stale |= is_own;
        self.stale.insert(uid.to_owned());
    }

    pub fn remove_pod(&mut self, uid: &str) {
        if let Some(entry) = self.pods.remove(uid) {
            self.are_chains_stale |= entry.is_own;
            self.count(&entry.elements, &[]);
        }
    }

    pub fn policies(&self) -> impl Iterator<Item = &String> {
        self.policies.keys()
    }

    pub fn namespaces(&self) -> impl Iterator<Item = &String> {
        self.namespaces.keys()
    }

    /// Uids of the pods of other nodes.
    pub fn other_pods(&self) -> impl Iterator<Item = &String> {
        self.pods.iter().filter(|(_, entry)| !entry.is_own).map(|(uid, _)| uid)
    }

    /// The addresses of a pod on this node.
    #[must_use]
    pub fn own_addresses(&self, uid: &str) -> Option<Vec<IpAddr>> {
        self.pods.get(uid).filter(|entry| entry.is_own).map(|entry| entry.pod.addresses.clone())
    }

    #[must_use]
    pub fn is_isolated(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some_and(|entry| !entry.chains.is_empty())
    }

    /// Whether the kernel needs no rules, as of the last update.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.known_chains.is_empty()
    }

    /// What has to be complete before the next [`update`](Self::update).
    pub fn needs(&mut self) -> Needs {
        self.find_chains();
        let mut needs = Needs::default();
        for (direction, rule) in self.chains.values().flat_map(rules) {
            if let Peers::Pods(group) = &rule.peers {
                needs.other_pods = true;
                needs.namespaces |= matches!(group.namespaces, Namespaces::Labelled(_));
            }
            // Incoming connections go to ports of this node's pods.
            let mut ports = rule.ports.iter().flatten();
            needs.other_pods |= direction == Direction::Egress && ports.any(|port| matches!(port, Ports::Named(..)));
        }
        needs
    }

    /// Returns what has changed since the last call.
    pub fn update(&mut self) -> Changes {
        self.find_chains();
        let sets: BTreeSet<Set> = self.chains.values().flat_map(sets).collect();
        if !sets.iter().eq(self.sets.keys()) {
            self.sets = sets.into_iter().map(|set| (set.clone(), set.id())).collect();
            self.are_all_stale = true;
        }
        let some = std::mem::take(&mut self.stale);
        let stale = if std::mem::take(&mut self.are_all_stale) { self.pods.keys().cloned().collect() } else { some };
        stale.iter().for_each(|uid| self.renew(uid));
        let mut changes = Changes::default();
        for (element, was_there) in std::mem::take(&mut self.touched) {
            match (was_there, self.uses.contains_key(&element)) {
                (true, false) => changes.removed.push(element),
                (false, true) => changes.added.push(element),
                _ => {}
            }
        }
        let old = std::mem::replace(&mut self.known_chains, self.chains.clone());
        changes.new_chains = missing(&self.chains, &old);
        changes.old_chains = missing(&old, &self.chains);
        changes.old_chains.reverse();
        changes
    }

    /// Everything that the kernel should have, as of the last update.
    #[must_use]
    pub fn contents(&self) -> Changes {
        let mut added: Vec<Element> = self.uses.keys().copied().collect();
        added.sort_unstable();
        Changes { new_chains: missing(&self.known_chains, &BTreeMap::new()), added, ..Changes::default() }
    }

    fn find_chains(&mut self) {
        if !std::mem::take(&mut self.are_chains_stale) {
            return;
        }
        self.chains.clear();
        for (uid, entry) in self.pods.iter_mut().filter(|(_, entry)| entry.is_own) {
            let folder = format!("{}/", entry.pod.namespace);
            let policies = self.policies.range(folder.clone()..).take_while(|(name, _)| name.starts_with(&folder));
            let mut chains = Vec::new();
            for direction in [Direction::Ingress, Direction::Egress] {
                let Some(rules) = allowed(policies.clone().map(|(_, policy)| policy), &entry.pod, direction) else {
                    continue;
                };
                let ports = rules.iter().filter_map(|rule| rule.ports.clone()).map(Chain::Ports);
                self.chains.extend(ports.map(|chain| (chain.id(), chain)));
                let chain = Chain::Pods(direction, rules);
                chains.push((direction, chain.id()));
                self.chains.insert(chain.id(), chain);
            }
            if entry.chains != chains {
                entry.chains = chains;
                self.stale.insert(uid.clone());
            }
        }
    }

    /// Finds the elements of a pod again.
    fn renew(&mut self, uid: &str) {
        let Some(entry) = self.pods.get(uid) else { return };
        let elements: Vec<Element> =
            entry.pod.addresses.iter().flat_map(|address| self.elements(entry, *address)).collect();
        let entry = self.pods.get_mut(uid).expect("invariant: found above");
        let old = std::mem::replace(&mut entry.elements, elements.clone());
        self.count(&old, &elements);
    }

    fn elements(&self, Entry { pod, chains, .. }: &Entry, address: IpAddr) -> Vec<Element> {
        let chains = chains.iter().map(|(direction, id)| Element::Isolated(*direction, address, *id));
        let mut elements: Vec<Element> = chains.collect();
        elements.extend((!elements.is_empty()).then_some(Element::Itself(address)));
        for (set, id) in &self.sets {
            match set {
                Set::Pods(group) => {
                    let is_member = group.contains(pod, self.namespaces.get(&pod.namespace));
                    elements.extend(is_member.then_some(Element::Member(*id, address)));
                }
                Set::Port(protocol, name) => {
                    let ports = pod.ports.iter().filter(|port| port.name == *name && port.protocol == *protocol);
                    elements.extend(ports.map(|port| Element::Port(*id, address, *protocol, port.number)));
                }
            }
        }
        elements
    }

    fn count(&mut self, old: &[Element], new: &[Element]) {
        for element in new {
            let uses = self.uses.entry(*element).or_default();
            self.touched.entry(*element).or_insert(*uses > 0);
            *uses += 1;
        }
        for element in old {
            self.touched.entry(*element).or_insert(true);
            let uses = self.uses.get_mut(element).expect("invariant: elements in use are counted");
            *uses -= 1;
            if *uses == 0 {
                self.uses.remove(element);
            }
        }
    }
}

/// The chains of `all` that are not in `others`. Those that others refer to come first.
fn missing(all: &BTreeMap<Id, Chain>, others: &BTreeMap<Id, Chain>) -> Vec<Chain> {
    let missing = all.iter().filter(|(id, _)| !others.contains_key(id)).map(|(_, chain)| chain);
    missing.cloned().collect::<BTreeSet<Chain>>().into_iter().collect()
}

fn rules(chain: &Chain) -> impl Iterator<Item = (Direction, &Rule)> {
    let rules = match chain {
        Chain::Pods(direction, rules) => Some((direction, rules)),
        Chain::Ports(_) => None,
    };
    rules.into_iter().flat_map(|(direction, rules)| rules.iter().map(|rule| (*direction, rule)))
}

fn sets(chain: &Chain) -> BTreeSet<Set> {
    match chain {
        Chain::Pods(_, rules) => {
            let group = |rule: &Rule| match &rule.peers {
                Peers::Pods(group) => Some(Set::Pods(group.clone())),
                Peers::Anyone | Peers::Block(..) => None,
            };
            rules.iter().filter_map(group).collect()
        }
        Chain::Ports(ports) => {
            let named = |port: &Ports| match port {
                Ports::Named(protocol, name) => Some(Set::Port(*protocol, name.clone())),
                Ports::Range(..) => None,
            };
            ports.iter().filter_map(named).collect()
        }
    }
}
