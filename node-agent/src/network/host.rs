//! Shares the machine's network with firewalls, udev and administrators.
//!
//! [`driver`] learns from the kernel what other programs change ([`changes`]), repairs the bridge,
//! and tells the drivers of routes, Services and policies to write their part again.
//! [`crate::runtime::network::iptables`] lets pods pass the chains of Docker and ufw.
//! [`crate::runtime::network::firewall`] finds the chains that only an administrator may open.

mod changes;
pub(crate) mod driver;

use tokio::sync::watch;

/// Each changes when another program may have damaged what the agent has written.
#[derive(Debug, Clone)]
pub(crate) struct Damage {
    /// The agent's tables of nf_tables.
    pub(crate) rules: watch::Receiver<()>,
    /// Interfaces, addresses and routes.
    pub(crate) links: watch::Receiver<()>,
}
