//! Configures a WireGuard interface by generic netlink. The private key exists only in the kernel.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use kontiki_rules::network::{Network, octets};
use netlink_packet_route::link::InfoKind;
use rustix::net::netlink::GENERIC;

use super::routes::dump;
use super::{Encoder, NESTED, Netlink, PublicKey, attributes, code, family, find, info};

// From linux/genetlink.h and linux/wireguard.h. A command is followed by the protocol's version.
const CONTROLLER: u16 = 16;
const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const SET_DEVICE: [u8; 4] = [1, 1, 0, 0];
const DEVICE_INDEX: u16 = 1;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_RANGES: u16 = 9;
const REMOVE_PEER: u32 = 1;

pub(crate) struct WireGuard {
    generic: Netlink,
    id: u16,
    pub interface: u32,
    pub key: PublicKey,
    pub peers: BTreeSet<PublicKey>,
}

impl WireGuard {
    /// Creates the interface with a new key, or keeps that of an earlier agent.
    pub(crate) fn open(name: &str, port: u16) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        if netlink.index(name)?.is_none() {
            netlink.create_link(name, &[info(InfoKind::Wireguard, None)])?;
        }
        let interface = netlink
            .index(name)?
            .ok_or_else(|| io::Error::other("the interface disappeared"))?;

        let mut generic = Netlink::with_protocol(Some(GENERIC))?;
        let id = family_id(&mut generic)?;

        let mut device = Self {
            generic,
            id,
            interface,
            key: PublicKey::default(),
            peers: BTreeSet::new(),
        };
        device.read()?;
        if device.key == PublicKey::default() {
            device.change(|request| {
                request.attribute(DEVICE_PRIVATE_KEY, &rand::random::<[u8; 32]>());
                request.attribute(DEVICE_PORT, &port.to_ne_bytes());
            })?;
            // The kernel has derived the public key.
            device.read()?;
        }

        // Fails if another program has the port.
        netlink.set_up(interface)?;
        Ok(device)
    }

    /// Sends packets for `range` to the peer, and accepts packets from `range` only from it.
    /// `endpoint` is IPv4.
    pub(crate) fn add_range(
        &mut self,
        key: &PublicKey,
        endpoint: SocketAddr,
        range: Network,
    ) -> io::Result<()> {
        let kind = u16::from(family(endpoint.ip())).to_ne_bytes();
        // A `struct sockaddr_in`.
        let socket_address = [
            &kind[..],
            &endpoint.port().to_be_bytes(),
            &octets(endpoint.ip()),
            &[0; 8],
        ]
        .concat();

        self.change_peer(key, |peer| {
            peer.attribute(PEER_ENDPOINT, &socket_address);
            peer.nested(PEER_RANGES | NESTED, |ranges| {
                ranges.nested(NESTED, |allowed| {
                    // `WGALLOWEDIP_A_FAMILY`, `_IPADDR` and `_CIDR_MASK`.
                    allowed.attribute(1, &u16::from(code(range.family())).to_ne_bytes());
                    allowed.attribute(2, &octets(range.first()));
                    allowed.attribute(3, &[range.prefix_length()]);
                });
            });
        })
    }

    pub(crate) fn remove_peer(&mut self, key: &PublicKey) -> io::Result<()> {
        self.change_peer(key, |peer| {
            peer.attribute(PEER_FLAGS, &REMOVE_PEER.to_ne_bytes())
        })
    }

    fn change_peer(&mut self, key: &PublicKey, fill: impl FnOnce(&mut Encoder)) -> io::Result<()> {
        self.change(|request| {
            request.nested(DEVICE_PEERS | NESTED, |peers| {
                peers.nested(NESTED, |peer| {
                    peer.attribute(PEER_KEY, key);
                    fill(peer);
                });
            });
        })
    }

    fn change(&mut self, fill: impl FnOnce(&mut Encoder)) -> io::Result<()> {
        let mut request = Encoder::new(self.id, 0);
        request.raw(&SET_DEVICE);
        request.attribute(DEVICE_INDEX, &self.interface.to_ne_bytes());
        fill(&mut request);
        self.generic.exchange(request)
    }

    fn read(&mut self) -> io::Result<()> {
        let mut request = dump(self.id);
        request.raw(&GET_DEVICE);
        request.attribute(DEVICE_INDEX, &self.interface.to_ne_bytes());

        let key = |bytes: &[u8], kind| PublicKey::try_from(find(bytes, &[kind])?).ok();
        self.generic.list(request, |message| {
            let device = message.get(GET_DEVICE.len()..).unwrap_or_default();
            // A device with many peers takes several messages, of which only one has the key.
            self.key = key(device, DEVICE_PUBLIC_KEY).unwrap_or(self.key);
            let peers = attributes(find(device, &[DEVICE_PEERS]).unwrap_or_default());
            self.peers
                .extend(peers.filter_map(|(_, peer)| key(peer, PEER_KEY)));
        })
    }
}

fn family_id(generic: &mut Netlink) -> io::Result<u16> {
    let mut request = dump(CONTROLLER);
    request.raw(&GET_FAMILY);

    let mut id = None;
    generic.list(request, |message| {
        let family = message.get(GET_FAMILY.len()..).unwrap_or_default();
        if find(family, &[FAMILY_NAME]) == Some(b"wireguard\0") {
            id = find(family, &[FAMILY_ID])
                .and_then(|id| id.try_into().ok())
                .map(u16::from_ne_bytes);
        }
    })?;
    id.ok_or_else(|| io::Error::other("the kernel has no WireGuard"))
}
