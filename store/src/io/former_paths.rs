//! What earlier releases exported here, and has moved.

pub use crate::edge::{authority, serve};
pub use crate::member::{credentials, member_file as member_list};
pub use crate::{engine, tls, wal};

pub mod peer {
    pub use crate::consensus::{fetch, transfer as snapshot};
    pub use crate::transport::*;
}
