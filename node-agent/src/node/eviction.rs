//! Carries out what [`crate::eviction`] decides.
//!
//! [`driver`] measures with [`availability`] and [`disk_usage`], frees unused images and stops the
//! pods. [`volume_relief`] has the first word if the disk with the local volumes is short.

pub(crate) mod availability;
pub(crate) mod disk_usage;
pub(crate) mod driver;
pub(crate) mod image_collection;
mod volume_relief;
