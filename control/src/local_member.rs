//! What the control plane needs of a store member in its own process, beyond etcd's API.

use std::fmt;

use futures::future::BoxFuture;
use tokio::sync::watch;

/// The store member in this process.
pub trait LocalMember: fmt::Debug + Send + Sync {
    fn id(&self) -> u64;
    /// The Raft term, which changes with every election.
    fn term(&self) -> u64 {
        0
    }
    /// The revision since which this member has run and had a leader, but for quick elections.
    fn steady_revision(&self) -> Option<u64> {
        None
    }
    /// The store's quota in bytes, if it has one.
    fn quota(&self) -> Option<u64> {
        None
    }
    /// Follows the number of members. It is `None` while any of them fails to reach another.
    fn connected_members(&self) -> Option<watch::Receiver<Option<usize>>> {
        None
    }
    /// Asks for a data format, and tells whether it is in use.
    fn request_format(&self, format: u16) -> bool;
    /// Removes compacted values from the disk.
    fn defragment(&self) -> BoxFuture<'_, ()>;
}
