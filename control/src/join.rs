//! Joining a cluster: tokens that admit machines, and members for new servers.
//!
//! [`kontiki_auth::join_token`] and [`members`] are pure. [`client`] talks to the server in
//! `apiserver::http::join`.

pub mod client;
pub(crate) mod members;

pub use kontiki_auth::join_token as token;
pub use kontiki_auth::join_token::{JoinToken, Role};

use crate::storage::{Storage, StoreFailure};

/// Followed by a node's name: the CA that has issued its certificate. Only written during a
/// rotation.
pub(crate) const NODE_AUTHORITIES: &str = "/kontiki/node-authorities/";

/// Notes that a node has a certificate of this CA, and trusts it.
pub(crate) async fn record_node(
    storage: &Storage,
    node: &str,
    authority: String,
) -> Result<(), StoreFailure> {
    let entry = (format!("{NODE_AUTHORITIES}{node}"), authority.into());
    storage.put_all(&[], vec![entry]).await
}
