//! What objects hold that others may want too: addresses, ports, ranges of pods, host names.
//!
//! The objects themselves say what is in use, through
//! [`Strategy::claims`](super::Strategy::claims). [`Claims`] only indexes that, so that allocation
//! and ownership look at the few objects that matter, and parse no others.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use kontiki_rules::ingress::wildcard;
use kontiki_rules::network::Network;
use parking_lot::Mutex;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    ClusterIp(IpAddr),
    NodePort(i64),
    /// One of a Service's `externalIPs`, or an address of its load balancer. A Node claims those
    /// in its table of owners, and likewise the ports and hosts.
    ExternalAddress(IpAddr),
    /// A port of a Service that has external addresses, or is to get them.
    ExternalPort(i64),
    PodRange(Network),
    NodeAddress(IpAddr),
    /// A host as an Ingress writes it, which may be a wildcard.
    Host(Box<str>),
    /// The wildcard that covers one of an Ingress's hosts.
    Below(Box<str>),
    /// `namespace/name` of a Secret that nodes read because of this object.
    Secret(Box<str>),
}

impl Claim {
    pub fn of_host(host: &str) -> [Self; 2] {
        [Self::Host(host.into()), Self::Below(wildcard(host).into())]
    }
}

/// The claims of all objects of a kind. A holder is an object's `namespace/name`, or its name.
#[derive(Debug, Default)]
pub struct Claims {
    sorted: BTreeSet<(Claim, Arc<str>)>,
    by_holder: HashMap<Arc<str>, Box<[Claim]>>,
    /// Where the search for a free range resumes in each pod network. All ranges before that point
    /// are taken, and no claim that sorts before it reaches into it. Each search moves it on, and a
    /// change that breaks this removes it.
    pub(super) resume_at: Mutex<HashMap<Network, Network>>,
}

impl Claims {
    /// Replaces the claims of an object. A deleted one has none.
    pub fn set(&mut self, holder: &str, claims: Vec<Claim>) {
        if self
            .by_holder
            .get(holder)
            .is_some_and(|held| **held == *claims)
        {
            return;
        }

        let resume_at = self.resume_at.get_mut();
        for claim in &claims {
            if let Claim::PodRange(range) = claim {
                resume_at.retain(|_, at| *range >= *at || !range.overlaps(*at));
            }
        }

        // A range that becomes free may lie before any point of resumption.
        if let Some((holder, held)) = self.by_holder.remove_entry(holder) {
            for claim in held {
                if matches!(claim, Claim::PodRange(_)) && !claims.contains(&claim) {
                    resume_at.clear();
                }
                self.sorted.remove(&(claim, holder.clone()));
            }
        }

        if !claims.is_empty() {
            let holder = Arc::<str>::from(holder);
            self.sorted
                .extend(claims.iter().map(|claim| (claim.clone(), holder.clone())));
            self.by_holder.insert(holder, claims.into());
        }
    }

    pub fn holders<'a>(&'a self, claim: &'a Claim) -> impl Iterator<Item = &'a Arc<str>> {
        self.starting_at(claim.clone())
            .take_while(move |(held, _)| held == claim)
            .map(|(_, holder)| holder)
    }

    /// Each with its holder.
    pub fn cluster_ips(&self) -> impl Iterator<Item = (IpAddr, &Arc<str>)> {
        self.starting_at(Claim::ClusterIp([0; 4].into()))
            .map_while(|(claim, holder)| match claim {
                Claim::ClusterIp(address) => Some((*address, holder)),
                _ => None,
            })
    }

    /// The [`Claim::ExternalPort`]s in a range, each once.
    pub fn external_ports(&self, range: &RangeInclusive<u16>) -> Vec<Claim> {
        let last = Claim::ExternalPort((*range.end()).into());
        let all = self.starting_at(Claim::ExternalPort((*range.start()).into()));
        let mut ports: Vec<Claim> = all
            .map_while(|(claim, _)| (*claim <= last).then(|| claim.clone()))
            .collect();
        ports.dedup();
        ports
    }

    /// The lowest address of a node in this network.
    pub fn node_address_in(&self, network: Network) -> Option<IpAddr> {
        match self
            .starting_at(Claim::NodeAddress(network.first()))
            .next()?
        {
            (Claim::NodeAddress(address), _) if network.contains(*address) => Some(*address),
            _ => None,
        }
    }

    /// Returns the ranges in ascending order, and all of them if `from` is `None`.
    pub(super) fn pod_ranges(&self, from: Option<Network>) -> impl Iterator<Item = Network> {
        self.starting_at(Claim::PodRange(from.unwrap_or(Network::ipv4([0; 4], 0))))
            .map_while(|(claim, _)| match claim {
                Claim::PodRange(range) => Some(*range),
                _ => None,
            })
    }

    fn starting_at(&self, claim: Claim) -> impl Iterator<Item = &(Claim, Arc<str>)> {
        self.sorted.range((claim, Arc::default())..)
    }
}

/// What an allocation has to avoid.
#[derive(Clone, Copy, Debug)]
pub struct Taken<'a> {
    pub stored: &'a Claims,
    /// The claims of writes that are decided, but may not be stored yet.
    pub pending: &'a Claims,
    /// The holder that is being updated. It does not compete with itself.
    pub own: Option<&'a str>,
}

impl Taken<'_> {
    pub fn contains(&self, claim: &Claim) -> bool {
        let mut holders = self
            .stored
            .holders(claim)
            .chain(self.pending.holders(claim));
        holders.any(|holder| Some(&**holder) != self.own)
    }

    /// The pending ones and the stored ones `from` a range on, in ascending order.
    pub(super) fn pod_ranges(&self, from: Network) -> impl Iterator<Item = Network> {
        let mut stored = self.stored.pod_ranges(Some(from)).peekable();
        let mut pending = self.pending.pod_ranges(None).peekable();
        std::iter::from_fn(move || {
            let earlier =
                pending.next_if(|pending| stored.peek().is_none_or(|stored| pending < stored));
            earlier.or_else(|| stored.next())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_taken_while_another_object_holds_it() {
        let (mut stored, pending, port) = (Claims::default(), &Claims::default(), Claim::NodePort);
        stored.set("a", vec![port(1), port(2)]);
        stored.set("b", vec![port(2), port(3)]);
        stored.set("b", vec![port(2), port(4)]);
        stored.set("c", vec![port(5)]);
        stored.set("c", Vec::new());
        let taken = Taken {
            stored: &stored,
            pending,
            own: Some("a"),
        };

        assert_eq!(
            [1, 2, 3, 4, 5].map(|number| taken.contains(&port(number))),
            [false, true, false, true, false]
        );
    }

    #[test]
    fn stored_and_pending_ranges_are_merged() {
        let range = |third| Network::ipv4([10, 0, third, 0], 24);
        let claims = |thirds: &[u8]| {
            let mut claims = Claims::default();
            claims.set(
                "a",
                thirds
                    .iter()
                    .map(|third| Claim::PodRange(range(*third)))
                    .collect(),
            );
            claims.set("b", vec![Claim::NodePort(1), Claim::Host("a.org".into())]);
            claims
        };
        let taken = Taken {
            stored: &claims(&[3, 0]),
            pending: &claims(&[4, 1, 2]),
            own: None,
        };

        assert_eq!(
            Vec::from_iter(taken.pod_ranges(range(0))),
            [0, 1, 2, 3, 4].map(range)
        );
    }
}
