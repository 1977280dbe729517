//! The data plane: a process that answers DNS queries, requests to Ingresses and Gateways, and the
//! health checks and ARP requests of load balancers. It outlives the agent.
//!
//! It has no credentials. The agent's drivers state what is [`desired`](super::desired), the
//! [`supervisor`] sends that through a [`channel`], and the [`process`] keeps a [`mirror`] of the
//! objects and runs the [`jobs`].
//!
//! Each agent starts a data plane of its own release. In the [`succession`] it inherits the sockets
//! of its predecessor, which accepts until the successor has everything, and then drains. It judges
//! the [`staleness`] of the node by [`probes`] of the others, and puts a stale node in
//! [`quarantine`].

mod channel;
mod jobs;
mod mirror;
mod probes;
mod process;
mod quarantine;
mod staleness;
mod succession;
mod supervisor;
#[cfg(test)]
mod tests;

pub use self::process::DataPlane;
pub(crate) use self::succession::{Predecessor, stop};
pub(crate) use self::supervisor::Supervisor;
