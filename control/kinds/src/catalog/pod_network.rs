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
        Self(Networks {
            ipv4: Network::ipv4([10, 244, 0, 0], 16),
            ipv6: None,
        })
    }
}

impl FromStr for PodNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let networks: Networks = text.parse()?;
        if networks
            .iter()
            .all(|network| network.prefix_length() <= node_prefix_length(network.family()))
        {
            Ok(Self(networks))
        } else {
            Err("each node needs a /24, and with IPv6 a /64")
        }
    }
}

impl PodNetwork {
    /// Returns for each family the first range that overlaps with none of the `taken` ones, or
    /// `None` if all are taken.
    pub fn free_around(&self, taken: Taken<'_>) -> Option<Vec<String>> {
        let free = |network| {
            let resumed = taken.stored.resume_at.lock().get(&network).copied();
            let from = free_range(network, resumed, taken.stored.pod_ranges(resumed))?;
            // What is pending may never be stored, so the next search does not start behind it.
            taken.stored.resume_at.lock().insert(network, from);
            Some(free_range(network, Some(from), taken.pod_ranges(from))?.to_string())
        };
        self.0.iter().map(free).collect()
    }

    /// Works like [`Self::free_around`], without an index.
    pub fn free_ranges(&self, taken: &[&str]) -> Option<Vec<String>> {
        let mut stored = Claims::default();
        stored.set(
            "all",
            taken
                .iter()
                .filter_map(|range| Network::parse(range))
                .map(Claim::PodRange)
                .collect(),
        );
        self.free_around(Taken {
            stored: &stored,
            pending: &Claims::default(),
            own: None,
        })
    }
}

/// A /24 has more addresses than a node has pods by default, so those of removed pods are not
/// reused at once.
fn node_prefix_length(family: Family) -> u8 {
    match family {
        Family::V4 => 24,
        Family::V6 => 64,
    }
}

/// The first one `from` a range on, or in the whole network. `taken` is sorted.
fn free_range(
    network: Network,
    from: Option<Network>,
    taken: impl Iterator<Item = Network>,
) -> Option<Network> {
    let at = |offset| Network::new(network.nth(offset), node_prefix_length(network.family()));
    let start = number(network.first());
    let host_bits = at(0)?.size() - 1;
    let mut free = from.map_or(start, |from| number(from.first()));
    let end = start + (network.size() - 1);

    for range in taken.filter(|range| range.family() == network.family()) {
        let first = number(range.first());
        // The input is sorted, so no later range can overlap the candidate either.
        if first > (free | host_bits) {
            break;
        }
        let last = first + (range.size() - 1);
        if last >= free {
            // Rounded up to the next boundary: a taken range may be smaller than a node's.
            free = (last | host_bits)
                .checked_add(1)
                .filter(|next| *next <= end)?;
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
            (
                "10.244.0.0/16",
                &["10.244.0.0/24", "10.244.2.0/24"],
                Some("10.244.1.0/24"),
            ),
            (
                "10.244.0.0/16",
                &[
                    "10.244.1.0/24",
                    "10.244.0.0/24",
                    "",
                    "fd00::/64",
                    "10.1.0.0/24",
                ],
                Some("10.244.2.0/24"),
            ),
            ("10.244.0.0/16", &["10.244.0.0/22"], Some("10.244.4.0/24")),
            ("10.244.0.0/16", &["10.244.0.64/26"], Some("10.244.1.0/24")),
            ("10.244.0.0/16", &["10.0.0.0/8"], None),
            ("10.244.0.0/23", &["10.244.0.0/24", "10.244.1.0/24"], None),
            ("255.255.255.0/24", &["255.255.255.0/24"], None),
            (
                "10.244.0.0/16,fd00::/56",
                &["fd00::/64"],
                Some("10.244.0.0/24,fd00:0:0:1::/64"),
            ),
            ("10.9.8.7/24", &[], Some("10.9.8.0/24")),
        ] {
            let found = network
                .parse::<PodNetwork>()
                .unwrap()
                .free_ranges(taken)
                .map(|ranges| ranges.join(","));
            assert_eq!(found.as_deref(), expected, "{network} {taken:?}");
        }
    }

    #[test]
    fn a_search_resumes_where_the_last_ended_and_still_finds_the_first_free_range() {
        let (network, mut stored) = (PodNetwork::default(), Claims::default());
        let claim = |range: &str| Vec::from_iter(Network::parse(range).map(Claim::PodRange));
        let mut pending = Claims::default();
        pending.set("pending", claim("10.244.8.0/24"));

        // What changes, how many stored ranges the search can then meet, and what it finds.
        for (node, range, met, free) in [
            ("a", "10.244.0.0/24", 1, "10.244.1.0/24"),
            ("b", "10.244.1.0/24", 1, "10.244.2.0/24"),
            ("c", "10.244.2.0/24", 1, "10.244.3.0/24"),
            ("b", "", 2, "10.244.1.0/24"),
            ("d", "10.244.0.0/22", 3, "10.244.4.0/24"),
            ("e", "10.244.4.0/22", 4, "10.244.9.0/24"),
        ] {
            stored.set(node, claim(range));
            let resumed = stored.resume_at.lock().values().next().copied();
            assert_eq!(stored.pod_ranges(resumed).count(), met, "{node} {range}");
            let found = network.free_around(Taken {
                stored: &stored,
                pending: &pending,
                own: None,
            });
            assert_eq!(found.unwrap(), [free], "{node} {range}");
        }
    }

    #[test]
    fn networks_without_room_are_refused() {
        for (text, why) in [
            ("10.244.0.0", "must be an IPv4 network"),
            ("10.244.0.0/25", "each node needs a /24"),
            ("0.0.0.0/0", "between 8 and 30"),
            ("10.244.0.0/33", "must be an IPv4 network"),
            ("fd00::/64", "must be an IPv4 network"),
        ] {
            let error = text.parse::<PodNetwork>().unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
