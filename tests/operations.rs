//! What an operator does after the first day, on simulated machines: `docs/guide/operations.md`.
//!
//! xtask: slow, needs iproute2 nftables

mod api_address;
mod backup;
mod colleague;
mod drill;
mod foreign_data;
mod health;
mod identity;
mod import;
// xtask: guard
mod import_through_api;
mod inspect;
mod keys;
mod lifetime;
mod lock_out;
mod lost_store;
mod nodes;
mod reboots;
mod restart_notice;
mod restarts;
mod upgrade;
mod volume_stories;
