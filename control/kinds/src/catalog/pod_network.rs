//! The addresses of the cluster's pods. Each node gets a range of them, its `podCIDR`.

use std::net::IpAddr;
use std::str::FromStr;

use kontiki_rules::network::{Family, Network, Networks};

use super::{Claim, Claims, Taken};

/// Networks with room for at least one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodNetwork(pub Networks);

impl Default for PodNetwork {
    fn default() -> Self {
        Self(Networks { ipv4: Network::ipv4([10, 244, 0, 0], 16), ipv6: None })
    }
}

impl FromStr for PodNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let networks: Networks = text.parse()?;
        match networks.iter().all(|network| network.prefix_length() <= node_prefix_length(network.family())) {
            true => Ok(Self(networks)),
            false => Err("each node needs a /24, and with IPv6 a /64"),
        }
    }
}

impl PodNetwork {
    /// For each family, the first range that overlaps with none of the `taken` ones. `None` if all are taken.
    #[must_use]
    pub fn free_around(&self, taken: Taken<'_>) -> Option<Vec<String>> {
        self.0.iter().map(|network| Some(free_range(network, taken.pod_ranges())?.to_string())).collect()
    }

    /// Like [`Self::free_around`], without an index.
    #[must_use]
    pub fn free_ranges(&self, taken: &[&str]) -> Option<Vec<String>> {
        let mut stored = Claims::default();
        stored.set("all", taken.iter().filter_map(|range| Network::parse(range)).map(Claim::PodRange).collect());
        self.free_around(Taken { stored: &stored, pending: &Claims::default(), own: None })
    }
}

/// A /24 has more addresses than a node has pods by default, so those of removed pods are not reused at once.
fn node_prefix_length(family: Family) -> u8 {
    match family {
        Family::V4 => 24,
        Family::V6 => 64,
    }
}

/// `taken` is sorted. There is one per node, so the walk compares plain numbers.
fn free_range(network: Network, taken: impl Iterator<Item = Network>) -> Option<Network> {
    let at = |offset| Network::new(network.nth(offset), node_prefix_length(network.family()));
    let (start, host_bits) = (number(network.first()), at(0)?.size() - 1);
    let (mut free, end) = (start, start + (network.size() - 1));
    for range in taken.filter(|range| range.family() == network.family()) {
        let first = number(range.first());
        if first > (free | host_bits) {
            break;
        }
        let last = first + (range.size() - 1);
        if last >= free {
            free = (last | host_bits).checked_add(1).filter(|next| *next <= end)?;
        }
    }
    at(free - start)
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_gets_the_first_free_range() {
        for (network, taken, expected) in [
            ("10.244.0.0/16", &[][..], Some("10.244.0.0/24")),
            ("10.244.0.0/16", &["10.244.0.0/24", "10.244.2.0/24"], Some("10.244.1.0/24")),
            (
                "10.244.0.0/16",
                &["10.244.1.0/24", "10.244.0.0/24", "", "fd00::/64", "10.1.0.0/24"],
                Some("10.244.2.0/24"),
            ),
            ("10.244.0.0/16", &["10.244.0.0/22"], Some("10.244.4.0/24")),
            ("10.244.0.0/16", &["10.244.0.64/26"], Some("10.244.1.0/24")),
            ("10.244.0.0/16", &["10.0.0.0/8"], None),
            ("10.244.0.0/23", &["10.244.0.0/24", "10.244.1.0/24"], None),
            ("255.255.255.0/24", &["255.255.255.0/24"], None),
            ("10.244.0.0/16,fd00::/56", &["fd00::/64"], Some("10.244.0.0/24,fd00:0:0:1::/64")),
            ("10.9.8.7/24", &[], Some("10.9.8.0/24")),
        ] {
            let found = network.parse::<PodNetwork>().unwrap().free_ranges(taken).map(|ranges| ranges.join(","));
            assert_eq!(found.as_deref(), expected, "{network} {taken:?}");
        }
    }

    #[test]
    fn networks_without_room_are_refused() {
        for text in ["10.244.0.0", "10.244.0.0/25", "0.0.0.0/0", "10.244.0.0/33", "fd00::/64"] {
            assert!(text.parse::<PodNetwork>().is_err(), "{text}");
        }
    }
}
