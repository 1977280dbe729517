//! The node agent: runs the pods of one Linux machine.
//!
//! Reading order: [`pod`] (pure functions that decide the next steps), [`agent`] (the loop that runs them), [`image`]
//! (from an image reference to layer directories), [`runtime`] (linux namespaces, cgroups, processes, the shim), [`streaming`] (the protocols of exec and port-forward), [`services`]
//! and [`dns`] (how pods find each other), [`ingress`] (how others find them), [`policies`] (who may talk to whom),
//! [`pod_network`] (how pods of other nodes are reached), [`eviction`] (who must go when the node runs short), [`csi`]
//! (volumes of storage drivers). Only [`io`], [`csi`], [`image`] and [`runtime`] have side effects.

#![deny(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up files and processes"))]

pub mod agent;
pub mod csi;
pub mod dns;
pub mod eviction;
pub mod image;
pub mod ingress;
pub mod io;
mod keyed_lock;
pub mod limits;
pub mod pod;
pub mod pod_network;
pub mod policies;
pub mod runtime;
pub mod services;
pub mod streaming;
mod usage;
