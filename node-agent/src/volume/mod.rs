//! The volumes of pods.
//!
//! [`plan`] and [`claim`] decide what a volume holds, and are pure. `driver` prepares and refreshes volumes, through
//! [`disk`] for directories of this machine and [`csi`] for those of storage drivers.

mod claim;
pub mod csi;
pub mod disk;
pub(crate) mod driver;
pub(crate) mod mount_points;
pub mod plan;
