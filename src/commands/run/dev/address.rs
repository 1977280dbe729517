//! An address of this machine at which the pods of a development cluster reach its servers and
//! agents.
//!
//! Users reach those on loopback, but a pod has a loopback interface of its own. The address is on
//! a veth pair whose peer is in a network namespace that only this process holds, so the kernel
//! removes it even after `kill -9`.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;

use kontiki_node_agent::runtime::{Netlink, unshare_network_of_thread};

/// The machine has the address until this is dropped.
pub struct HeldAddress {
    netlink: Netlink,
    interface: u32,
    _namespace: File,
}

impl HeldAddress {
    pub fn add(name: &str, address: IpAddr) -> io::Result<Self> {
        // On a thread of its own, because `unshare` moves the calling thread.
        let create =
            || unshare_network_of_thread().and_then(|()| File::open("/proc/thread-self/ns/net"));
        let namespace = std::thread::spawn(create)
            .join()
            .expect("invariant: system calls do not panic")?;

        let mut netlink = Netlink::open()?;
        let no_bridge = 0;
        netlink.create_veth(name, no_bridge, "peer", namespace.as_fd())?;
        let interface = netlink.index(name)?.ok_or(io::ErrorKind::NotFound)?;
        netlink.add_address(interface, address, 32)?;
        netlink.set_up(interface)?;

        Ok(Self {
            netlink,
            interface,
            _namespace: namespace,
        })
    }
}

impl Drop for HeldAddress {
    /// Closing the namespace would remove it only some time later.
    fn drop(&mut self) {
        let _ = self.netlink.delete_link(self.interface);
    }
}
