//! Services on this node: which packets go where.
//!
//! [`objects`] holds the Services and EndpointSlices of the cluster. [`routes`] decides where the
//! traffic of one Service goes, [`host_ports`] does the same for a pod, and [`table`] says which
//! elements of the kernel's tables change for that. These are pure. [`driver`] watches the API,
//! [`router`] puts the parts together, and [`kernel`] writes the elements.

pub(crate) mod conntrack;
mod conntrack_settings;
pub(crate) mod driver;
mod endpoints;
pub(crate) mod health_ports;
pub mod host_ports;
pub mod kernel;
pub(crate) mod load_balancer;
pub(crate) mod machines;
pub(crate) mod node_ports;
pub(crate) mod objects;
pub(crate) mod router;
pub mod routes;
pub mod table;

use std::fmt;
use std::net::IpAddr;

use kontiki_rules::owners::Port;
use serde::{Deserialize, Serialize};

pub(crate) use endpoints::is_private;
pub use kontiki_rules::network::Protocol;

/// Namespace and name of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceName {
    pub namespace: String,
    pub name: String,
}

impl fmt::Display for ServiceName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// Where connections come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Origin {
    /// The pods of this node, and the node itself.
    Inside,
    /// Other machines.
    Outside,
}

/// What a client connects to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    pub origin: Origin,
    /// Unspecified for node ports, which all addresses of the node have.
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl From<&Frontend> for Port {
    fn from(frontend: &Frontend) -> Self {
        Self {
            protocol: frontend.protocol,
            number: frontend.port,
            address: frontend.address,
        }
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        Port::from(self).fmt(formatter)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Backend {
    pub address: IpAddr,
    pub port: u16,
}

/// How a connection is passed to one of several backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Balance {
    pub origin: Origin,
    pub is_node_port: bool,
    pub backends: u32,
    /// How long a client keeps its backend after its last connection.
    pub affinity_s: Option<u32>,
    /// The backend sees the node as the client, so that its answers come back through the node.
    pub hides_client: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// There is no endpoint.
    Refuse,
    /// There are endpoints, but the Service's traffic policy excludes them.
    Drop,
    Balance(Balance),
    /// The target is only for clients in certain networks.
    Restricted(Balance, PrefixLengths),
}

/// A set of prefix lengths from 1 to 128, with one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PrefixLengths(pub u128);

impl PrefixLengths {
    /// `None` if one is 0, which allows everyone.
    pub fn of(mut lengths: impl Iterator<Item = u8>) -> Option<Self> {
        lengths
            .try_fold(0, |bits, length| Some(bits | 1 << length.checked_sub(1)?))
            .map(Self)
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (1..=128).filter(move |length| self.0 >> (length - 1) & 1 == 1)
    }
}
