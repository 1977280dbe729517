//! The container runtime: linux namespaces, cgroups, overlayfs and seccomp behind one asynchronous
//! interface.
//!
//! The agent holds a [`Runtime`] (`client`), which talks to one single-threaded process per pod
//! (`shim`, [`shim_main`]). The shim holds the pod's linux namespaces, starts its containers
//! (`container`) and journals their exits, so pods keep running while the agent restarts. A
//! [`plan`] describes what to run, in terms of Linux and not of Kubernetes. `sys` is the only
//! module with `unsafe`.

mod capability;
mod device_nodes;
mod error;
pub mod limits;
pub mod plan;
pub(crate) mod raw_bytes;
pub mod session;
mod sysctl;

mod client;
mod detach;
mod journal;
pub(crate) mod lease;
mod protocol;
mod shim;

pub(crate) mod apparmor;
mod background;
mod cgroup;
pub(crate) mod container;
mod disk_stall;
pub(crate) mod network;
mod sys;

pub(crate) use cgroup::Details;
pub use cgroup::Usage;
pub(crate) use client::kill_peer;
pub use client::{
    CommandResult, ContainerState, RecoveredContainer, RecoveredPod, Runtime, RuntimeConfig,
    RuntimeEvent,
};
pub use container::{User, UserError, lookup_user};
pub(crate) use detach::detach;
pub use disk_stall::DiskStall;
pub use error::{RuntimeError, Stage, StartError};
pub use network::{Cni, ImpairedNetwork, Impairment, Netlink, Partition, announce, hold_address};
pub use shim::shim_main;
pub use sys::{
    freeze_filesystem, thaw_filesystem, unshare_mounts_of_thread, unshare_network_of_thread,
    unshare_process,
};
pub(crate) use sys::{is_clock_synchronised, project};
