//! The two promises to users: programs keep working, and stored data opens.
//! `docs/guide/upgrades.md` has the rules.
//!
//! xtask: guard, needs busybox-static iproute2

mod fixture;
mod newer_data;
mod old_data;
mod operated_cluster;
mod rolling_upgrade;
mod routes;
