//! Joining a cluster: tokens that admit machines, and members for new servers.
//!
//! [`token`] and [`members`] are pure. [`client`] talks to the server in `apiserver::http::join`.

pub mod client;
pub(crate) mod members;
pub mod token;

pub use token::{JoinToken, Role};
