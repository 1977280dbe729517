//! Translates the rules of a policy into chains, whose size is the sum of its peers and ports.
//!
//! ```text
//! pod ──► policy ──► ports of a rule ──► peers of the rule ──► exceptions of a block
//! ```
//!
//! A rule allows each of its peers on each of its ports. The obvious translation jumps from every
//! peer to a chain of ports. But the kernel follows every path whenever it checks a table, and so
//! would walk the product of both lists. Here, the chain of ports returns for the gaps between
//! them, and jumps to the peers once for each protocol.
//!
//! Chains and sets are named after their content. So they are added and removed, but never change,
//! and equal ones are shared.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use kontiki_rules::network::Network;
use sha2::{Digest as _, Sha256};

use super::rules::{Direction, Namespaces, PodGroup, Ports, Rule};
use crate::network::services::Protocol;

/// Stands for a chain or a set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub [u8; 16]);

impl Id {
    fn of(content: &impl fmt::Debug) -> Self {
        // Unambiguous, since it quotes strings.
        let hash = Sha256::digest(format!("{content:?}"));
        Self(
            *hash
                .first_chunk()
                .expect("invariant: the hash has 32 bytes"),
        )
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

/// A chain jumps only to kinds that come before its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Exceptions,
    Peers,
    Ports,
    Policy,
    /// Drops what no policy accepts.
    Pod(Direction),
}

/// Sorted by name, chains can be created in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(pub Kind, pub Id);

/// The first step that matches a packet applies. After the last one, the packet returns to the
/// calling chain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    pub name: Name,
    pub steps: Vec<(Match, Action)>,
}

/// The peer is the source for [`Direction::Ingress`], and otherwise the destination. Ports are the
/// destination's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    Always,
    PeerWithin(Direction, Network),
    /// The peer is in a [`Set::Pods`].
    PeerIn(Direction, Id),
    /// The port is within this range, which includes both ends.
    PortWithin(Protocol, u16, u16),
    /// The port is in a [`Set::Ports`].
    PortIn(Id),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Accept,
    Drop,
    Return,
    Jump(Name),
}

/// What a chain looks up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    /// The pods that are in any of the groups.
    Pods(BTreeSet<PodGroup>),
    /// The ports of all known pods that have one of these names.
    Ports(BTreeSet<(Protocol, String)>),
}

/// What the rules depend on besides the policies and the pods of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Needs {
    pub other_pods: bool,
    pub namespaces: bool,
}

/// Chains, and all that they refer to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Chains {
    pub by_name: BTreeMap<Name, Arc<Chain>>,
    pub sets: BTreeMap<Id, Arc<Set>>,
    pub needs: Needs,
}

impl Chains {
    pub(super) fn include(&mut self, other: &Self) {
        self.by_name.extend(
            other
                .by_name
                .iter()
                .map(|(name, chain)| (*name, chain.clone())),
        );
        self.sets
            .extend(other.sets.iter().map(|(id, set)| (*id, set.clone())));
        self.needs.other_pods |= other.needs.other_pods;
        self.needs.namespaces |= other.needs.namespaces;
    }

    /// Adds the chain of a pod that these policies select. Several policies add up.
    pub(super) fn add_pod(&mut self, direction: Direction, policies: BTreeSet<Name>) -> Name {
        let actions = policies.into_iter().map(Action::Jump).chain([Action::Drop]);
        self.add(
            Kind::Pod(direction),
            actions.map(|action| (Match::Always, action)).collect(),
        )
    }

    /// Adds the chain that accepts what any of the rules allows.
    pub(super) fn add_policy(&mut self, direction: Direction, rules: BTreeSet<Rule>) -> Name {
        let steps = rules
            .into_iter()
            .map(|rule| (Match::Always, self.add_rule(direction, rule)))
            .collect();
        self.add(Kind::Policy, steps)
    }

    fn add_rule(&mut self, direction: Direction, Rule { peers, ports }: Rule) -> Action {
        let to_peers = peers.map_or(Action::Accept, |peers| {
            let mut steps = Vec::new();
            if !peers.groups.is_empty() {
                self.needs.other_pods = true;
                self.needs.namespaces |= peers
                    .groups
                    .iter()
                    .any(|group| matches!(group.namespaces, Namespaces::Labelled(_)));
                steps.push((
                    Match::PeerIn(direction, self.add_set(Set::Pods(peers.groups))),
                    Action::Accept,
                ));
            }

            for (block, except) in peers.blocks {
                steps.push((
                    Match::PeerWithin(direction, block),
                    self.add_exceptions(direction, &except),
                ));
            }
            Action::Jump(self.add(Kind::Peers, steps))
        });
        ports.map_or(to_peers, |ports| self.add_ports(direction, ports, to_peers))
    }

    /// One step each, because the kernel refuses a rule with more than 128 expressions.
    fn add_exceptions(&mut self, direction: Direction, except: &BTreeSet<Network>) -> Action {
        if except.is_empty() {
            return Action::Accept;
        }
        let steps = except
            .iter()
            .map(|block| (Match::PeerWithin(direction, *block), Action::Return));
        Action::Jump(self.add(
            Kind::Exceptions,
            steps.chain([(Match::Always, Action::Accept)]).collect(),
        ))
    }

    fn add_ports(
        &mut self,
        direction: Direction,
        Ports { ranges, names }: Ports,
        to_peers: Action,
    ) -> Action {
        let mut steps = Vec::new();
        if !names.is_empty() {
            // Incoming connections go to ports of this node's pods.
            self.needs.other_pods |= direction == Direction::Egress;
            steps.push((Match::PortIn(self.add_set(Set::Ports(names))), to_peers));
        }

        // For each protocol: return in the gaps between the sorted ranges, then jump for their
        // whole span.
        for ranges in Vec::from_iter(ranges).chunk_by(|a, b| a.0 == b.0) {
            let (protocol, lowest, mut highest) = ranges[0];
            for &(_, first, last) in ranges {
                if first.saturating_sub(highest) > 1 {
                    steps.push((
                        Match::PortWithin(protocol, highest + 1, first - 1),
                        Action::Return,
                    ));
                }
                highest = highest.max(last);
            }
            steps.push((Match::PortWithin(protocol, lowest, highest), to_peers));
        }

        Action::Jump(self.add(Kind::Ports, steps))
    }

    fn add(&mut self, kind: Kind, steps: Vec<(Match, Action)>) -> Name {
        let name = Name(kind, Id::of(&steps));
        self.by_name.insert(name, Arc::new(Chain { name, steps }));
        name
    }

    fn add_set(&mut self, set: Set) -> Id {
        let id = Id::of(&set);
        self.sets.insert(id, Arc::new(set));
        id
    }
}
