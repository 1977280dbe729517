//! Allocates pod addresses from the node's podCIDR. Pure: the caller passes the time.
//!
//! The first address is the bridge's. Allocation is round-robin, and a released address is
//! quarantined, so that late packets for a removed pod do not reach a new one. Nothing is stored:
//! after a restart the runtime reserves the addresses found in the shims' journals.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use kontiki_rules::network::Network;

use crate::runtime::limits::ADDRESS_REUSE_DELAY;

#[derive(Debug, Clone)]
pub(super) struct Ipam {
    pub(super) network: Network,
    /// Keyed by offset in the network. `None` is in use, `Some` the time of release.
    taken: BTreeMap<u128, Option<Duration>>,
    /// Where the next search starts.
    cursor: u128,
}

impl Ipam {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            taken: BTreeMap::new(),
            cursor: 2,
        }
    }

    /// Returns the next free address, or the longest released one if only quarantined ones are
    /// left.
    pub(super) fn allocate(&mut self, now: Duration) -> Option<IpAddr> {
        let is_reusable = |since: Duration| now.saturating_sub(since) >= ADDRESS_REUSE_DELAY;
        self.taken
            .retain(|_, released| !released.is_some_and(is_reusable));

        // Without the network's own address, the gateway and the broadcast address.
        let usable = 2..self.network.size() - 1;
        let offset = (self.cursor..usable.end)
            .chain(usable.start..self.cursor.min(usable.end))
            .find(|offset| !self.taken.contains_key(offset))
            .or_else(|| self.longest_released())?;

        self.taken.insert(offset, None);
        self.cursor = offset + 1;
        Some(self.network.nth(offset))
    }

    fn longest_released(&self) -> Option<u128> {
        let released = self
            .taken
            .iter()
            .filter_map(|(offset, since)| Some((*since.as_ref()?, *offset)));
        released.min().map(|(_, offset)| offset)
    }

    pub(super) fn offsets_in_use(&self) -> impl Iterator<Item = u128> {
        self.taken
            .iter()
            .filter(|(_, released)| released.is_none())
            .map(|(offset, _)| *offset)
    }

    /// Marks an address as used.
    pub(super) fn reserve(&mut self, address: IpAddr) {
        if let Some(offset) = self.network.offset(address) {
            self.taken.insert(offset, None);
            self.cursor = self.cursor.max(offset + 1);
        }
    }

    pub(super) fn release(&mut self, address: IpAddr, now: Duration) {
        if let Some(offset) = self.network.offset(address) {
            self.taken.insert(offset, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ipam(network: &str) -> Ipam {
        Ipam::new(Network::parse(network).unwrap())
    }

    #[test]
    fn the_gateway_is_never_allocated() {
        let mut ipam = ipam("10.1.2.0/29");
        assert_eq!(ipam.network.gateway(), IpAddr::from([10, 1, 2, 1]));
        let allocated: Vec<u8> = std::iter::from_fn(|| ipam.allocate(Duration::ZERO))
            .map(|address| kontiki_rules::network::octets(address)[3])
            .collect();
        assert_eq!(allocated, [2, 3, 4, 5, 6]);
    }

    #[test]
    fn a_released_address_is_quarantined() {
        let mut ipam = ipam("10.1.2.0/24");
        let first = ipam.allocate(Duration::ZERO).unwrap();
        ipam.release(first, Duration::ZERO);
        ipam.cursor = 2;
        assert_ne!(ipam.allocate(Duration::from_secs(1)), Some(first));
        ipam.cursor = 2;
        assert_eq!(ipam.allocate(ADDRESS_REUSE_DELAY), Some(first));
    }

    #[test]
    fn a_full_network_reuses_the_longest_released_address() {
        let mut ipam = ipam("10.1.2.0/30");
        let only = ipam.allocate(Duration::ZERO).unwrap();
        assert_eq!(ipam.allocate(Duration::ZERO), None);
        ipam.release(only, Duration::ZERO);
        assert_eq!(ipam.allocate(Duration::from_secs(1)), Some(only));
    }

    #[test]
    fn reserved_addresses_are_not_allocated() {
        let mut ipam = ipam("10.1.2.0/24");
        ipam.reserve(IpAddr::from([10, 1, 2, 2]));
        assert_eq!(
            ipam.allocate(Duration::ZERO),
            Some(IpAddr::from([10, 1, 2, 3]))
        );
    }
}
