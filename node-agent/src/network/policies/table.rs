//! The elements of the kernel's tables, and their changes when a policy, a pod or a namespace
//! changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_rules::network::Family;

pub use super::chains::{Chain, Id, Needs, Set};
use super::chains::{Chains, Name};
use super::objects::{Pod, Policy};
use super::rules::Direction;
use super::selector::Labels;
use crate::network::services::Protocol;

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
    pub fn family(&self) -> Family {
        let (Self::Isolated(_, pod, _)
        | Self::Itself(pod)
        | Self::Member(_, pod)
        | Self::Port(_, pod, ..)) = self;
        Family::of(*pod)
    }
}

/// One transaction creates chains, removes and adds elements, and deletes chains, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    pub new_chains: Vec<Arc<Chain>>,
    pub removed: Vec<Element>,
    pub added: Vec<Element>,
    pub old_chains: Vec<Arc<Chain>>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        let Self {
            new_chains,
            removed,
            added,
            old_chains,
        } = self;
        new_chains.is_empty() && old_chains.is_empty() && removed.is_empty() && added.is_empty()
    }
}

#[derive(Debug)]
struct Entry {
    pod: Pod,
    is_own: bool,
    /// The chains of an isolated pod on this node.
    chains: Vec<(Direction, Id)>,
    elements: Vec<Element>,
}

/// Objects are set and removed one by one. [`update`](Self::update) then returns what that changes
/// in the kernel.
#[derive(Debug, Default)]
pub struct Table {
    /// The policies, by `NAMESPACE/NAME`.
    policies: BTreeMap<String, Policy>,
    namespaces: HashMap<String, Labels>,
    /// The pods, by uid.
    pods: HashMap<String, Entry>,
    chains: Chains,
    /// Whether `chains` have to be found again.
    are_chains_stale: bool,
    /// What the kernel has.
    known: Chains,
    /// Whether `chains` may differ from that.
    are_chains_new: bool,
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
        self.are_chains_stale |= self.policies.get(name) != policy.as_ref();
        match policy {
            Some(policy) => self.policies.insert(name.to_owned(), policy),
            None => self.policies.remove(name),
        };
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
                let entry = Entry {
                    pod,
                    is_own,
                    chains: Vec::new(),
                    elements: Vec::new(),
                };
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
        self.pods
            .iter()
            .filter(|(_, entry)| !entry.is_own)
            .map(|(uid, _)| uid)
    }

    /// The addresses of a pod on this node.
    pub fn own_addresses(&self, uid: &str) -> Option<Vec<IpAddr>> {
        self.pods
            .get(uid)
            .filter(|entry| entry.is_own)
            .map(|entry| entry.pod.addresses.clone())
    }

    pub fn is_isolated(&self, uid: &str) -> bool {
        self.pods
            .get(uid)
            .is_some_and(|entry| !entry.chains.is_empty())
    }

    /// Whether the kernel needs no rules, as of the last update.
    pub fn is_empty(&self) -> bool {
        self.known.by_name.is_empty()
    }

    /// What has to be complete before the next [`update`](Self::update).
    pub fn needs(&mut self) -> Needs {
        self.find_chains();
        self.chains.needs
    }

    /// Returns what has changed since the last call.
    pub fn update(&mut self) -> Changes {
        self.find_chains();
        let mut changes = Changes::default();
        if std::mem::take(&mut self.are_chains_new) {
            let old = std::mem::replace(&mut self.known, self.chains.clone());
            self.are_all_stale |= !old.sets.keys().eq(self.known.sets.keys());
            changes.new_chains = missing(&self.known, &old);
            changes.old_chains = missing(&old, &self.known);
            // A chain can be deleted only after those that jump to it.
            changes.old_chains.reverse();
        }

        let some = std::mem::take(&mut self.stale);
        let stale = if std::mem::take(&mut self.are_all_stale) {
            self.pods.keys().cloned().collect()
        } else {
            some
        };
        stale.iter().for_each(|uid| self.renew(uid));

        for (element, was_there) in std::mem::take(&mut self.touched) {
            match (was_there, self.uses.contains_key(&element)) {
                (true, false) => changes.removed.push(element),
                (false, true) => changes.added.push(element),
                _ => {}
            }
        }
        changes
    }

    /// Everything that the kernel should have, as of the last update.
    pub fn contents(&self) -> Changes {
        let mut added: Vec<Element> = self.uses.keys().copied().collect();
        added.sort_unstable();
        Changes {
            new_chains: missing(&self.known, &Chains::default()),
            added,
            ..Changes::default()
        }
    }

    fn find_chains(&mut self) {
        if !std::mem::take(&mut self.are_chains_stale) {
            return;
        }
        self.chains = Chains::default();
        self.are_chains_new = true;
        let mut included = BTreeSet::new();
        for (uid, entry) in self.pods.iter_mut().filter(|(_, entry)| entry.is_own) {
            let folder = format!("{}/", entry.pod.namespace);
            let policies = self
                .policies
                .range(folder.clone()..)
                .take_while(|(name, _)| name.starts_with(&folder));
            let mut selecting = BTreeMap::<Direction, BTreeSet<Name>>::new();
            for (name, policy) in
                policies.filter(|(_, policy)| policy.selector.matches(&entry.pod.labels))
            {
                if included.insert(name) {
                    self.chains.include(&policy.chains);
                }
                for (direction, chain) in &policy.entries {
                    selecting.entry(*direction).or_default().insert(*chain);
                }
            }

            let add =
                |(direction, policies)| (direction, self.chains.add_pod(direction, policies).1);
            let chains: Vec<(Direction, Id)> = selecting.into_iter().map(add).collect();
            if entry.chains != chains {
                entry.chains = chains;
                self.stale.insert(uid.clone());
            }
        }
    }

    /// Finds the elements of a pod again.
    fn renew(&mut self, uid: &str) {
        let Some(entry) = self.pods.get(uid) else {
            return;
        };
        let elements: Vec<Element> = entry
            .pod
            .addresses
            .iter()
            .flat_map(|address| self.elements(entry, *address))
            .collect();

        let entry = self.pods.get_mut(uid).expect("invariant: found above");
        let old = std::mem::replace(&mut entry.elements, elements.clone());
        self.count(&old, &elements);
    }

    fn elements(&self, Entry { pod, chains, .. }: &Entry, address: IpAddr) -> Vec<Element> {
        let chains = chains
            .iter()
            .map(|(direction, id)| Element::Isolated(*direction, address, *id));
        let mut elements: Vec<Element> = chains.collect();
        elements.extend((!elements.is_empty()).then_some(Element::Itself(address)));

        let namespace = self.namespaces.get(&pod.namespace);
        for (id, set) in &self.known.sets {
            match &**set {
                Set::Pods(groups) => {
                    let is_member = groups.iter().any(|group| group.contains(pod, namespace));
                    elements.extend(is_member.then_some(Element::Member(*id, address)));
                }
                Set::Ports(names) => {
                    for ((protocol, _), numbers) in names
                        .iter()
                        .filter_map(|name| pod.ports.get_key_value(name))
                    {
                        elements.extend(
                            numbers
                                .iter()
                                .map(|number| Element::Port(*id, address, *protocol, *number)),
                        );
                    }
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
            let uses = self
                .uses
                .get_mut(element)
                .expect("invariant: elements in use are counted");
            *uses -= 1;
            if *uses == 0 {
                self.uses.remove(element);
            }
        }
    }
}

/// The chains of `all` that are not in `others`. Those that others refer to come first.
fn missing(all: &Chains, others: &Chains) -> Vec<Arc<Chain>> {
    all.by_name
        .values()
        .filter(|chain| !others.by_name.contains_key(&chain.name))
        .cloned()
        .collect()
}
