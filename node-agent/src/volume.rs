//! The volumes of pods.
//!
//! [`plan`] and [`claim`] decide what a volume holds, [`expansion`] when it grows; they are pure. A pod's driver prepares and
//! refreshes volumes, through [`disk`] for directories of this machine, [`nfs`] for shares, and
//! [`csi`] for the volumes of storage drivers and of [`in_tree`] plugins. [`local`] keeps and moves
//! the volumes of the built-in provisioner.

pub(crate) mod certificates;
pub(crate) mod claim;
pub mod csi;
pub mod disk;
pub(crate) mod expansion;
pub(crate) mod in_tree;
pub(crate) mod kubelet_dir;
pub(crate) mod local;
pub(crate) mod mount_points;
pub(crate) mod nfs;
pub mod plan;
mod program;
pub mod quota;
pub(crate) mod read_only;
