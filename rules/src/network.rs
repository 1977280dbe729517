//! An IPv4 network, such as the range of a node's pods.

use std::net::Ipv4Addr;

/// For example `10.244.1.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network {
    first: Ipv4Addr,
    prefix_length: u8,
}

impl Network {
    /// The network of an address. `None` for an impossible length.
    #[must_use]
    pub fn new(address: Ipv4Addr, prefix_length: u8) -> Option<Self> {
        // A shift by 32 bits is not defined.
        let mask = u32::MAX.checked_shl(32_u32.checked_sub(u32::from(prefix_length))?).unwrap_or(0);
        Some(Self { first: Ipv4Addr::from_bits(address.to_bits() & mask), prefix_length })
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        Self::new(address.parse().ok()?, length.parse().ok()?)
    }

    /// Like [`parse`](Self::parse), but only for networks that fit a node's pods.
    #[must_use]
    pub fn parse_range(text: &str) -> Option<Self> {
        // A /30 has room for the gateway and one pod beside the network and broadcast addresses.
        Self::parse(text).filter(|range| (8..=30).contains(&range.prefix_length))
    }

    #[must_use]
    pub fn first(self) -> Ipv4Addr {
        self.first
    }

    #[must_use]
    pub fn prefix_length(self) -> u8 {
        self.prefix_length
    }

    /// The first address after the network's own. In a node's range, the node itself has it.
    #[must_use]
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first.to_bits() | 1)
    }

    #[must_use]
    pub fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(u32::MAX.checked_shl(32 - u32::from(self.prefix_length)).unwrap_or(0))
    }

    #[must_use]
    pub fn size(self) -> u32 {
        1_u32.checked_shl(32 - u32::from(self.prefix_length)).unwrap_or(u32::MAX)
    }

    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & self.mask().to_bits() == self.first.to_bits()
    }

    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }
}

impl std::fmt::Display for Network {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}/{}", self.first, self.prefix_length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_networks_with_room_for_pods_are_ranges() {
        for text in ["10.0.0.0", "10.0.0.0/31", "0.0.0.0/0", "10.0.0.0/33", "x/24", "fd00::/64"] {
            assert_eq!(Network::parse_range(text), None, "{text}");
        }
        assert_eq!(Network::parse_range("10.1.2.9/24").unwrap().to_string(), "10.1.2.0/24");
    }

    #[test]
    fn networks_contain_their_addresses() {
        let parse = |text| Network::parse(text).unwrap();
        for (network, address, expected) in [
            ("10.1.2.0/24", [10, 1, 2, 255], true),
            ("10.1.2.0/24", [10, 1, 3, 0], false),
            ("10.1.2.3/32", [10, 1, 2, 3], true),
            ("0.0.0.0/0", [192, 0, 2, 1], true),
        ] {
            assert_eq!(parse(network).contains(address.into()), expected, "{network} {address:?}");
        }
        assert!(
            parse("10.1.0.0/16").overlaps(parse("10.1.2.0/24")) && parse("10.1.2.0/24").overlaps(parse("10.1.0.0/16"))
        );
        assert!(!parse("10.1.0.0/24").overlaps(parse("10.1.1.0/24")));
    }
}
