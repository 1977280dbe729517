//! Allocates pod addresses from the node's podCIDR. Pure: the caller passes the time.
//!
//! The first address is the bridge's. Allocation is round-robin, and a released address is
//! quarantined, so that late packets for a removed pod do not reach a new one. Peers outlive the
//! agent, so its successor [resumes](Ipam::resume) both. The shims' journals say which addresses
//! are still in use.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use kontiki_rules::network::Network;
use serde::{Deserialize, Serialize};

use crate::runtime::limits::ADDRESS_REUSE_DELAY;

#[derive(Debug, Clone)]
pub(super) struct Ipam {
    pub(super) network: Network,
    /// Keyed by offset in the network. `None` is in use, `Some` the time of release.
    taken: BTreeMap<u128, Option<Duration>>,
    /// Where the next search starts.
    cursor: u128,
}

/// What the next agent needs of an [`Ipam`]. Times count from the machine's start.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Saved {
    taken: Vec<(IpAddr, Option<Duration>)>,
    cursor: IpAddr,
}

impl Ipam {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            taken: BTreeMap::new(),
            cursor: 2,
        }
    }

    /// An address that was in use counts as released now, until it is [reserved](Self::reserve).
    pub(super) fn resume(network: Network, saved: Saved, now: Duration) -> Self {
        let mut ipam = Self::new(network);
        for (address, released) in saved.taken {
            ipam.release(address, released.unwrap_or(now));
        }

        ipam.cursor = ipam.cursor.max(network.offset(saved.cursor).unwrap_or(0));
        ipam
    }

    pub(super) fn saved(&self) -> Saved {
        let taken = self.taken.iter();
        Saved {
            taken: taken
                .map(|(offset, released)| (self.network.nth(*offset), *released))
                .collect(),
            cursor: self.network.nth(self.cursor),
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

    /// Marks an address as used. If it is unknown, no cursor was saved, so that goes after it.
    pub(super) fn reserve(&mut self, address: IpAddr) {
        if let Some(offset) = self.network.offset(address)
            && self.taken.insert(offset, None).is_none()
        {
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
    fn a_restart_changes_nothing_about_the_order_of_addresses() {
        let address = |last| IpAddr::from([10, 1, 2, last]);
        let mut before = ipam("10.1.2.0/29");
        while before.allocate(Duration::ZERO).is_some() {}
        for last in [2, 3, 5] {
            before.release(address(last), Duration::ZERO);
        }
        let now = ADDRESS_REUSE_DELAY;
        assert_eq!(before.allocate(now), Some(address(2)));
        before.release(address(4), now);

        // The pod with .2 has ended without an agent.
        let later = now + Duration::from_secs(1);
        let mut after = Ipam::resume(before.network, before.saved(), later);
        after.reserve(address(6));

        let order: Vec<_> = std::iter::from_fn(|| after.allocate(later)).collect();
        assert_eq!(order, [3, 5, 4, 2].map(address));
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
