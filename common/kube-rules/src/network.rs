//! IP networks, such as the range of a node's pods.

pub mod limits;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Kubernetes' name; TCP if there is none.
    pub fn parse(text: Option<&str>) -> Self {
        match text {
            Some("UDP") => Self::Udp,
            Some("SCTP") => Self::Sctp,
            _ => Self::Tcp,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() {
            Self::V4
        } else {
            Self::V6
        }
    }

    /// Returns the family's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    pub fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }

    pub fn unspecified(self) -> IpAddr {
        self.address(0)
    }

    pub fn mask(self, prefix_length: u8) -> IpAddr {
        self.address(
            u128::MAX
                .checked_shl(self.bits().saturating_sub(prefix_length).into())
                .unwrap_or(0),
        )
    }

    /// Takes the low bits.
    fn address(self, number: u128) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::from_bits(number as u32).into(),
            Self::V6 => Ipv6Addr::from_bits(number).into(),
        }
    }
}

/// A range of addresses, such as `10.244.1.0/24`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network {
    first: IpAddr,
    prefix_length: u8,
}

impl Network {
    pub const LOOPBACK: Self = Self::ipv4([127, 0, 0, 0], 8);

    /// Makes a network for constants. `first` must be the first address.
    pub const fn ipv4(first: [u8; 4], prefix_length: u8) -> Self {
        Self {
            first: IpAddr::V4(Ipv4Addr::from_bits(u32::from_be_bytes(first))),
            prefix_length,
        }
    }

    /// The network of an address. `None` for an impossible length.
    pub fn new(address: IpAddr, prefix_length: u8) -> Option<Self> {
        let family = Family::of(address);
        let first = family.address(number(address) & number(family.mask(prefix_length)));
        (prefix_length <= family.bits()).then_some(Self {
            first,
            prefix_length,
        })
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.trim().split_once('/')?;
        Self::new(address.parse().ok()?, length.parse().ok()?)
    }

    pub fn family(self) -> Family {
        Family::of(self.first)
    }

    pub fn first(self) -> IpAddr {
        self.first
    }

    pub fn prefix_length(self) -> u8 {
        self.prefix_length
    }

    /// The number of addresses. Saturates for `::/0`.
    pub fn size(self) -> u128 {
        1_u128
            .checked_shl((self.family().bits() - self.prefix_length).into())
            .unwrap_or(u128::MAX)
    }

    /// The address at an offset. Wraps around at the end.
    pub fn nth(self, offset: u128) -> IpAddr {
        self.family()
            .address(number(self.first) + offset % self.size())
    }

    /// The inverse of [`nth`](Self::nth). `None` for an address outside of the network.
    pub fn offset(self, address: IpAddr) -> Option<u128> {
        self.contains(address)
            .then(|| number(address) - number(self.first))
    }

    /// The first address after the network's own. In a node's range, the node itself has it.
    pub fn gateway(self) -> IpAddr {
        self.nth(1)
    }

    pub fn contains(self, address: IpAddr) -> bool {
        Self::new(address, self.prefix_length) == Some(self)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.first, self.prefix_length)
    }
}

/// An IPv4 network, and with dual stack also an IPv6 one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Networks {
    pub ipv4: Network,
    pub ipv6: Option<Network>,
}

impl Networks {
    pub fn iter(self) -> impl Iterator<Item = Network> {
        [self.ipv4].into_iter().chain(self.ipv6)
    }
}

impl std::str::FromStr for Networks {
    type Err = &'static str;

    /// Separated by a comma. Each must have room for a gateway and another host.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |text, family| {
            let network = Network::parse(text).filter(|network| network.family() == family);
            network.ok_or("must be an IPv4 network, optionally followed by a comma and an IPv6 one")
        };
        let (ipv4, ipv6) = text
            .split_once(',')
            .map_or((text, None), |(ipv4, ipv6)| (ipv4, Some(ipv6)));
        let ipv4 = parse(ipv4, Family::V4)?;
        let ipv6 = ipv6.map(|text| parse(text, Family::V6)).transpose()?;

        if !(8..=30).contains(&ipv4.prefix_length) {
            return Err("the IPv4 prefix length must be between 8 and 30");
        }
        if ipv6.is_some_and(|ipv6| !(32..=126).contains(&ipv6.prefix_length)) {
            return Err("the IPv6 prefix length must be between 32 and 126");
        }
        Ok(Self { ipv4, ipv6 })
    }
}

/// An address in network byte order.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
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
    fn only_networks_with_room_for_pods_are_ranges() {
        for (text, reason) in [
            ("10.0.0.0", "must be an IPv4 network"),
            ("10.0.0.0/31", "between 8 and 30"),
            ("0.0.0.0/0", "between 8 and 30"),
            ("10.0.0.0/33", "must be an IPv4 network"),
            ("x/24", "must be an IPv4 network"),
            ("fd00::/64", "must be an IPv4 network"),
            ("10.0.0.0/24,fd00::/127", "between 32 and 126"),
        ] {
            let error = text.parse::<Networks>().unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert!("10.96.0.0/12,fd00:96::/112".parse::<Networks>().is_ok());
        let networks: Networks = "10.1.2.9/24,fd00::9/64".parse().unwrap();
        assert_eq!(
            Vec::from_iter(networks.iter().map(|network| network.to_string())),
            ["10.1.2.0/24", "fd00::/64"]
        );
    }

    #[test]
    fn networks_contain_their_addresses() {
        let parse = |text| Network::parse(text).unwrap();
        for (network, address, expected) in [
            ("10.1.2.0/24", [10, 1, 2, 255], true),
            ("10.1.2.0/24", [10, 1, 3, 0], false),
            ("10.1.2.3/32", [10, 1, 2, 3], true),
            ("::/0", [192, 0, 2, 1], false),
            ("0.0.0.0/0", [192, 0, 2, 1], true),
        ] {
            assert_eq!(
                parse(network).contains(address.into()),
                expected,
                "{network} {address:?}"
            );
        }

        assert!(
            parse("10.1.0.0/16").overlaps(parse("10.1.2.0/24"))
                && parse("10.1.2.0/24").overlaps(parse("10.1.0.0/16"))
        );
        assert!(!parse("10.1.0.0/24").overlaps(parse("10.1.1.0/24")));
    }
}
