//! Carries out what the rest of [`crate::pod`] decides.
//!
//! `pods` watches the pods of this node and runs a [`worker`] for each. A worker reaches the API,
//! the images and the runtime through the traits of [`context`].

pub(crate) mod api;
pub mod context;
mod expulsion_record;
mod grpc_probe;
pub(crate) mod handlers;
mod handover;
pub(crate) mod hooks;
pub(crate) mod http_probe;
pub(crate) mod image_pull;
pub(crate) mod label_check;
mod leftovers;
pub mod pod_table;
pub(crate) mod pods;
pub(crate) mod probes;
mod quarantine;
pub(crate) mod sandbox;
pub(crate) mod start;
pub(crate) mod static_pods;
pub(crate) mod status_sync;
#[cfg(test)]
mod tests;
pub(crate) mod volumes;
pub mod worker;
