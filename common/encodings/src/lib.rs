//! Text encodings that the store, the control plane and the node agent share, as pure functions.
//!
//! Nothing here knows etcd or Kubernetes, so the store can use it without compiling Kubernetes'
//! types.

pub mod bytes;
pub mod duration;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod invalid;
pub mod jwt;
pub mod metrics;
pub mod text;
pub mod yaml;
