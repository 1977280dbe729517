//! Delivers committed changes to watchers.
//!
//! Apply publishes each revision once, to a ring shared by all watchers. A watcher is a cursor into
//! the ring, not a queue, so a slow one delays neither writes nor other watchers. One that falls
//! behind the ring replays the missed revisions from disk, in bounded slices, on its own task. This
//! module alone ensures etcd's delivery guarantees: events are ordered, unique and without gaps,
//! and a revision is never split over responses.

pub(crate) mod hub;
mod intervals;
mod outgoing;
mod replay;
mod response;
pub mod ring;
pub(crate) mod source;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

pub use self::outgoing::{HeaderCache, Outgoing};
pub use self::stream::{WatchHub, WatchStream, WatchStreamOptions};
