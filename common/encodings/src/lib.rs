//! Text encodings that the store, the control plane and the node agent share, as pure functions.
//!
//! Nothing here uses `k8s-openapi`, so the store and the schema do not wait for it to compile.

pub mod bytes;
pub mod duration;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod invalid;
pub mod jwt;
pub mod labels;
pub mod literal;
pub mod metrics;
pub mod names;
pub mod quantity;
pub mod text;
pub mod url;
pub mod yaml;
