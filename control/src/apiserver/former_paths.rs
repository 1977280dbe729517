//! What earlier releases exported here, and has moved.

pub use crate::storage as etcd;
