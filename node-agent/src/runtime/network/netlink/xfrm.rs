//! Keeps the machine from forwarding an address's packets unless they have a mark, as
//! `ip xfrm policy add dir fwd src … action block mark 0 mask …` does. Nothing is encrypted.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use kontiki_rules::network::{Family, octets};

use super::routes::dump;
use super::{Encoder, Netlink, code, find, ip};

// From linux/xfrm.h.
const DELETE_POLICY: u16 = 0x14;
const GET_POLICY: u16 = 0x15;
const SET_POLICY: u16 = 0x19;
const MARK: u16 = 21;
const FORWARD: u8 = 2;
const BLOCK: u8 = 1;

// The layout of a `struct xfrm_userpolicy_info`, which starts with a `struct xfrm_selector`.
const DESTINATION: usize = 0;
const SOURCE: usize = 16;
const FAMILY: usize = 40;
const DESTINATION_LENGTH: usize = 42;
const SOURCE_LENGTH: usize = 43;
const SELECTOR_BYTES: usize = 56;
const PRIORITY: usize = 152;
const POLICY_BYTES: usize = 168;

/// The blocks with one priority and mark.
#[derive(Debug)]
pub(crate) struct Blocks {
    netlink: Netlink,
    priority: u32,
    /// A `struct xfrm_mark`: the value and the mask of packets that are blocked.
    unmarked: [[u8; 4]; 2],
}

impl Blocks {
    /// # Errors
    /// If the kernel lacks `xfrm_user`.
    pub(crate) fn open(priority: u32, mark: u32) -> io::Result<Self> {
        Ok(Self {
            netlink: Netlink::with_protocol(Some(rustix::net::netlink::XFRM))?,
            priority,
            unmarked: [0, mark].map(u32::to_ne_bytes),
        })
    }

    /// Blocks the packets from and to an address.
    pub(crate) fn add(&mut self, address: IpAddr) -> io::Result<()> {
        for selector in selectors(address) {
            let mut request = Encoder::new(SET_POLICY, 0);
            request.raw(&selector);
            // No limits of bytes and packets, no expiry, and empty counters.
            request.raw(&[0xff; 32]);
            request.raw(&[0; 64]);
            request.raw(&self.priority.to_ne_bytes());
            // The kernel chooses the index.
            request.raw(&[0, 0, 0, 0, FORWARD, BLOCK, 0, 0, 0, 0, 0, 0]);
            request.attribute(MARK, self.unmarked.as_flattened());
            self.netlink.exchange(request)?;
        }
        Ok(())
    }

    /// Succeeds if the address is not blocked.
    pub(crate) fn remove(&mut self, address: IpAddr) -> io::Result<()> {
        for selector in selectors(address) {
            // A `struct xfrm_userpolicy_id` without an index.
            let mut request = Encoder::new(DELETE_POLICY, 0);
            request.raw(&selector);
            request.raw(&[0, 0, 0, 0, FORWARD, 0, 0, 0]);
            request.attribute(MARK, self.unmarked.as_flattened());

            match self.netlink.exchange(request) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }

    pub(crate) fn addresses(&mut self) -> io::Result<BTreeSet<IpAddr>> {
        let priority = self.priority.to_ne_bytes();
        let unmarked = self.unmarked.as_flattened();
        let own_address = |message: &[u8]| {
            let (policy, attributes) = message.split_at_checked(POLICY_BYTES)?;
            let is_own = policy[PRIORITY..].starts_with(&priority)
                && find(attributes, &[MARK]) == Some(unmarked);

            let (start, bits) = match policy[SOURCE_LENGTH] {
                0 => (DESTINATION, policy[DESTINATION_LENGTH]),
                bits => (SOURCE, bits),
            };
            ip(&policy[start..][..usize::from(bits / 8)]).filter(|_| is_own)
        };

        let mut addresses = BTreeSet::new();
        let each = |message: &[u8]| addresses.extend(own_address(message));
        self.netlink.list(dump(GET_POLICY), each)?;
        Ok(addresses)
    }
}

fn selectors(address: IpAddr) -> [[u8; SELECTOR_BYTES]; 2] {
    let family = Family::of(address);
    let address = octets(address);

    [(SOURCE, SOURCE_LENGTH), (DESTINATION, DESTINATION_LENGTH)].map(|(start, length)| {
        let mut selector = [0; SELECTOR_BYTES];
        selector[start..][..address.len()].copy_from_slice(&address);
        selector[FAMILY..][..2].copy_from_slice(&u16::from(code(family)).to_ne_bytes());
        selector[length] = family.bits();
        selector
    })
}
