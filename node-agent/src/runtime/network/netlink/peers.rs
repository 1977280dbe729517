//! Finds the veth pair that leads into a process's network namespace.
//!
//! It starts from the machine's end, because a pod with `NET_ADMIN` may rename or imitate its own.

use std::io;

use netlink_packet_route::link::LinkAttribute;

use super::{Encoder, Netlink, find, link, request, split_link};

// From linux/net_namespace.h and linux/if_link.h.
const NAMESPACE_ID: u16 = 1;
const NAMESPACE_PID: u16 = 2;
const TARGET_NAMESPACE_ID: u16 = 46;

/// A veth pair, as the machine sees it.
#[derive(Debug)]
pub(crate) struct Pair {
    pub index: u32,
    pub peer_mac: [u8; 6],
}

impl Netlink {
    /// Returns the pair whose end here has a fitting name, and whose peer is in the namespace of
    /// `pid`.
    pub(crate) fn pair_to(
        &mut self,
        pid: u32,
        has_name: impl Fn(&str) -> bool,
    ) -> io::Result<Option<Pair>> {
        // First, because the kernel numbers a namespace when it first reports a link into it.
        let links = self.links()?;
        let Some(namespace) = self.namespace_id(pid)? else {
            return Ok(None);
        };

        let mut named = links.iter().filter(|link| has_name(&link.name));
        let found = named.find_map(|link| {
            let peer = link.peer.filter(|peer| peer.namespace == namespace)?;
            Some((link.index, peer.index))
        });
        let Some((index, peer)) = found else {
            return Ok(None);
        };

        let mut request = request::<LinkAttribute>(libc::RTM_GETLINK, 0, &link(peer), &[])?;
        request.attribute(TARGET_NAMESPACE_ID, &namespace.to_ne_bytes());
        let mut mac = None;
        self.list(request, |message| {
            let address = split_link(message).and_then(|(_, it)| find(it, &[libc::IFLA_ADDRESS]));
            mac = address.and_then(|address| address.try_into().ok());
        })?;
        Ok(mac.map(|peer_mac| Pair { index, peer_mac }))
    }

    fn namespace_id(&mut self, pid: u32) -> io::Result<Option<u32>> {
        // Request and answer start with a padded `struct rtgenmsg`.
        let mut request = Encoder::new(libc::RTM_GETNSID, 0);
        request.raw(&[0; 4]);
        request.attribute(NAMESPACE_PID, &pid.to_ne_bytes());

        let mut id = None;
        self.list(request, |message| {
            let value = message.get(4..).and_then(|it| find(it, &[NAMESPACE_ID]));
            id = value.and_then(super::routes::number);
        })?;
        Ok(id)
    }
}
