//! The addresses of the cluster's pods. Each node gets a range of them, its `podCIDR`.

use std::net::Ipv4Addr;
use std::str::FromStr;

/// Addresses of a node: more than the 110 pods that it runs by default, so that those of removed pods can rest.
const RANGE_SIZE: u64 = 256;
const RANGE_PREFIX: u8 = 24;

/// An IPv4 network with room for at least one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodNetwork {
    first: u64,
    size: u64,
}

impl Default for PodNetwork {
    fn default() -> Self {
        Self { first: u64::from(Ipv4Addr::new(10, 244, 0, 0).to_bits()), size: 1 << 16 }
    }
}

impl FromStr for PodNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, end) = parse(text).ok_or("not an IPv4 network such as 10.244.0.0/16")?;
        let size = end - first;
        // Larger ones would contain addresses that are not private.
        if !(RANGE_SIZE..=1 << 24).contains(&size) {
            return Err("the prefix length must be between 8 and 24");
        }
        Ok(Self { first, size })
    }
}

impl PodNetwork {
    /// The first range that overlaps with none of the `taken` ones. `None` if all are taken.
    #[must_use]
    pub fn free_range(&self, taken: &[&str]) -> Option<String> {
        let mut taken: Vec<(u64, u64)> = taken.iter().filter_map(|range| parse(range)).collect();
        taken.sort_unstable();
        let mut free = self.first;
        for (first, end) in taken {
            if first >= free + RANGE_SIZE {
                break;
            }
            free = free.max(end.next_multiple_of(RANGE_SIZE));
        }
        let address = Ipv4Addr::from_bits(u32::try_from(free).ok()?);
        (free < self.first + self.size).then(|| format!("{address}/{RANGE_PREFIX}"))
    }
}

/// The first address, and the one after the last.
fn parse(text: &str) -> Option<(u64, u64)> {
    let (address, length) = text.split_once('/')?;
    let (address, length) = (address.parse::<Ipv4Addr>().ok()?, length.parse::<u32>().ok()?);
    let size = 1_u64 << 32_u32.checked_sub(length)?;
    let first = u64::from(address.to_bits()) & !(size - 1);
    Some((first, first + size))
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
            ("10.9.8.7/24", &[], Some("10.9.8.0/24")),
        ] {
            let found = network.parse::<PodNetwork>().unwrap().free_range(taken);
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
