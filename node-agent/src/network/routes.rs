//! How the pods of other nodes are reached: directly from machine to machine where both share a
//! link, else through a tunnel, because the routers between them do not know the pods' addresses.
//!
//! [`table`] decides, and [`link`] finds out whether a link can be used. Both are pure. `driver`
//! follows the cluster's nodes, and [`kernel`] writes the routes.

pub(crate) mod driver;
pub mod echo;
pub mod kernel;
mod link;
pub(crate) mod objects;
pub mod table;

pub use kontiki_rules::annotations::{LINK, WIREGUARD_KEY};
pub use kontiki_rules::network::{Family, Network, Networks};
