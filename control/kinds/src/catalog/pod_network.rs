//! The addresses of the cluster's pods. Each node gets a range of them, its `podCIDR`.

use std::str::FromStr;

use kontiki_rules::network::{Family, Network, Networks};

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
    pub fn free_ranges(&self, taken: &[&str]) -> Option<Vec<String>> {
        let mut taken: Vec<Network> = taken.iter().filter_map(|range| Network::parse(range)).collect();
        taken.sort_unstable();
        self.0.iter().map(|network| Some(free_range(network, &taken)?.to_string())).collect()
    }
}

/// A /24 has more addresses than a node has pods by default, so those of removed pods are not reused at once.
fn node_prefix_length(family: Family) -> u8 {
    match family {
        Family::V4 => 24,
        Family::V6 => 64,
    }
}

/// `taken` is sorted.
fn free_range(network: Network, taken: &[Network]) -> Option<Network> {
    let at = |offset| Network::new(network.nth(offset), node_prefix_length(network.family()));
    let mut free = at(0)?;
    for range in taken {
        if range.overlaps(free) {
            let end = (network.offset(range.first())? + range.size()).next_multiple_of(free.size());
            free = at(end).filter(|_| end < network.size())?;
        }
    }
    Some(free)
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
