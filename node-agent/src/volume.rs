//! The volumes of pods.
//!
//! [`plan`] and [`claim`] decide what a volume holds, and are pure. `driver` prepares and refreshes volumes, through
//! [`disk`] for directories of this machine, [`nfs`] for shares, and [`csi`] for the volumes of storage drivers.

mod certificates;
mod claim;
pub mod csi;
pub mod disk;
pub(crate) mod driver;
pub(crate) mod mount_points;
pub(crate) mod nfs;
pub mod plan;
