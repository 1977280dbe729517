//! This machine as a Node: its status, its Lease, its resource usage, and eviction when it runs
//! short.

pub(crate) mod disk_probe;
pub mod eviction;
pub(crate) mod holder;
pub(crate) mod lease;
pub(crate) mod reporter;
pub(crate) mod usage;
pub(crate) mod volume_keeper;
pub(crate) mod volume_sizes;
