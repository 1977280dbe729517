//! Where cluster IPs come from: the servers' own range, and those that ServiceCIDRs add.
//!
//! Only allocation knows ranges. Nodes serve each address by itself, so a Service keeps working
//! whatever becomes of its range.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_rules::network::{Family, Network, Networks};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{metadata, networking_v1};
use serde_json::Value;

use super::core::service;
use super::{Claim, Context, Ranges, Taken};

/// The ServiceCIDR that shows [`Ranges::services`].
pub const DEFAULT: &str = "kubernetes";

/// `::/64` has the loopback address, and the mapped ones of IPv4.
const SPECIAL: [&str; 7] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "::/64",
    "fe80::/10",
    "ff00::/8",
];

/// The cluster IPs that one write of a Service may have, unless another Service has them.
#[derive(Debug, Default)]
pub struct ClusterIps {
    /// See [`open`].
    pub open: Vec<Network>,
    /// The addresses that are reserved by IPAddresses which the API server has not created.
    pub reserved: Arc<BTreeSet<IpAddr>>,
    /// The claims of the Service before this write.
    pub held: Vec<Claim>,
}

impl ClusterIps {
    /// [`Strategy::allocate_around`](super::Strategy::allocate_around) with these addresses.
    pub fn allocate(
        &self,
        service: &mut Value,
        taken: Taken<'_>,
        ranges: &Ranges,
        ctx: &Context,
    ) -> Result<(), ApiError> {
        service::allocate(service, taken, ranges, self, ctx)
    }

    /// Why the Service cannot have an address that it names.
    pub(super) fn refusal(
        &self,
        wanted: IpAddr,
        family: Family,
        taken: Taken<'_>,
    ) -> Option<String> {
        if Family::of(wanted) == family && self.held.contains(&Claim::ClusterIp(wanted)) {
            return None;
        }
        if self.of(family).any(|network| offers(network, wanted)) {
            return self
                .is_used(wanted, taken)
                .then(|| "provided IP is already allocated".to_owned());
        }

        let valid: Vec<_> = self.of(family).map(|network| network.to_string()).collect();
        if valid.is_empty() {
            return Some(format!("no ServiceCIDR for {} is ready", family.name()));
        }
        Some(format!(
            "the provided IP ({wanted}) is not in the valid range. The range of valid IPs is {}",
            valid.join(", ")
        ))
    }

    pub(super) fn free(&self, family: Family, taken: Taken<'_>, uid: &str) -> Option<IpAddr> {
        let mut candidates = self.of(family).flat_map(|network| {
            let size = u64::try_from(network.size()).unwrap_or(u64::MAX);
            // The low end of a range is used last, like upstream, because people choose static
            // addresses from it.
            let low = (size / 16).clamp(16, 256).min(size - 1);
            let offsets = probe(seed(uid), low, size - 1).chain(1..low);
            offsets.map(move |offset| network.nth(offset.into()))
        });
        candidates.find(|address| !self.is_used(*address, taken))
    }

    fn of(&self, family: Family) -> impl Iterator<Item = Network> {
        self.open
            .iter()
            .copied()
            .filter(move |network| network.family() == family)
    }

    fn is_used(&self, address: IpAddr, taken: Taken<'_>) -> bool {
        // An external address may be older than the range around it.
        taken.contains(&Claim::ClusterIp(address))
            || taken.contains(&Claim::ExternalAddress(address))
            || self.reserved.contains(&address)
    }
}

/// The networks that give out new addresses, each once those before it are full. The servers' own
/// come first, because older releases refuse to update a Service outside of them.
///
/// `machine_in` finds the address of a node or a server in a network.
pub fn open(
    cidrs: &[Arc<Value>],
    ranges: &Ranges,
    machine_in: impl Fn(Network) -> Option<IpAddr>,
) -> Vec<Network> {
    let mut open = Vec::new();
    let default = cidrs.iter().find(|cidr| metadata(cidr).name() == DEFAULT);
    if default.is_none_or(|cidr| metadata(cidr).deletion_timestamp().is_none()) {
        open.extend(ranges.services.iter());
    }

    // The condition alone would not do: a new object has none yet.
    let usable = cidrs
        .iter()
        .filter(|cidr| is_ready(cidr) && conflict(cidr, ranges, &machine_in).is_none());
    for network in usable.flat_map(|cidr| networks(cidr)) {
        if !open.contains(&network) {
            open.push(network);
        }
    }
    open
}

/// Why Services in this ServiceCIDR would capture traffic that is meant for others.
pub fn conflict(
    cidr: &Value,
    ranges: &Ranges,
    machine_in: impl Fn(Network) -> Option<IpAddr>,
) -> Option<String> {
    let mut further =
        networks(cidr).filter(|network| ranges.services.iter().all(|own| own != *network));

    further.find_map(|network| {
        let pods = ranges.pods.iter().flat_map(|pods| pods.0.iter());
        let pool = ranges.load_balancers.iter();
        let special = SPECIAL.into_iter().filter_map(Network::parse);
        let overlap = pods
            .map(|other| ("the pod network", other))
            .chain(pool.map(|other| ("the pool for load balancers", *other)))
            .chain(special.map(|other| ("the special-purpose range", other)))
            .find(|(_, other)| other.overlaps(network));

        let fact = match overlap {
            Some((what, other)) => format!("overlaps {what} {other}"),
            None => format!(
                "contains {}, the address of a node or server",
                machine_in(network)?
            ),
        };
        Some(format!(
            "{network} {fact}, so no Service gets an address from this ServiceCIDR"
        ))
    })
}

/// Gives the default ServiceCIDR the IPv6 range of a cluster that has become dual-stack.
pub fn add_second_family(cidr: &mut Value, own: Networks) {
    if metadata(cidr).name() == DEFAULT && networks(cidr).eq([own.ipv4]) {
        let blocks = own.iter().map(|network| network.to_string());
        networking_v1::ServiceCIDR::edit(cidr)
            .spec()
            .cidrs()
            .set_items(blocks);
    }
}

/// As upstream, a ServiceCIDR without the condition is ready.
pub fn is_ready(cidr: &Value) -> bool {
    let conditions = networking_v1::ServiceCIDR::of(cidr).status().conditions();
    let ready = conditions
        .iter()
        .find(|condition| condition.type_() == "Ready");
    metadata(cidr).deletion_timestamp().is_none()
        && ready.is_none_or(|ready| ConditionStatus::True.is(ready.status()))
}

pub fn networks(cidr: &Value) -> impl Iterator<Item = Network> {
    let blocks = networking_v1::ServiceCIDR::of(cidr).spec().cidrs();
    blocks.iter().filter_map(Network::parse)
}

/// A network offers all its addresses but the first and the last.
pub fn offers(network: Network, address: IpAddr) -> bool {
    network
        .offset(address)
        .is_some_and(|offset| (1..network.size() - 1).contains(&offset))
}

/// Iterates over `first..end` once, starting at a position that depends on the seed.
pub(super) fn probe(seed: u64, first: u64, end: u64) -> impl Iterator<Item = u64> {
    let size = end.saturating_sub(first);
    let start = if size == 0 { 0 } else { seed % size };
    (0..size).map(move |step| first + (start + step) % size)
}

/// FNV-1a.
pub(super) fn seed(uid: &str) -> u64 {
    uid.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::Claims;

    fn cidr(name: &str, block: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {"cidrs": [block]}})
    }

    /// In a cluster with a node at 192.0.2.7.
    fn open_with(cidr: Value) -> Vec<String> {
        let mut nodes = Claims::default();
        nodes.set("n", vec![Claim::NodeAddress([192, 0, 2, 7].into())]);

        let open = open(&[cidr.into()], &Ranges::default(), |network| {
            nodes.node_address_in(network)
        });
        open.iter().map(Network::to_string).collect()
    }

    #[test]
    fn a_range_is_open_unless_others_have_addresses_in_it() {
        for block in ["10.96.0.0/12", "192.0.2.0/30", "192.0.2.8/29", "fd00::/48"] {
            assert_eq!(open_with(cidr("a", block)), ["10.96.0.0/16", block]);
        }
        for block in [
            "10.0.0.0/8",
            "10.244.3.0/24",
            "192.0.2.0/24",
            "127.0.0.0/24",
            "::/0",
        ] {
            assert_eq!(open_with(cidr("a", block)), ["10.96.0.0/16"], "{block}");
        }
    }

    #[test]
    fn even_the_default_range_closes_while_it_terminates() {
        let mut default = cidr(DEFAULT, "10.96.0.0/16");
        assert_eq!(open_with(default.clone()), ["10.96.0.0/16"]);

        default["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert!(open_with(default).is_empty());
    }

    #[test]
    fn overlapping_ranges_give_each_free_address_once() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let available = ClusterIps {
            open: [32, 31, 30, 29]
                .map(|length| Network::ipv4([10, 0, 0, 0], length))
                .into(),
            reserved: Arc::new([address(4)].into()),
            held: Vec::new(),
        };
        let mut stored = Claims::default();
        stored.set("external", vec![Claim::ExternalAddress(address(5))]);

        let given = std::iter::from_fn(|| {
            let taken = Taken {
                stored: &stored,
                pending: &Claims::default(),
                own: None,
            };
            let free = available.free(Family::V4, taken, "uid")?;
            stored.set(&free.to_string(), vec![Claim::ClusterIp(free)]);
            Some(free)
        });
        assert_eq!(given.collect::<Vec<_>>(), [1, 2, 3, 6].map(address));
    }
}
