//! Connection and buffer limits of a port, derived from the process's descriptor limit.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Headers of one message over HTTP/1, as in nginx. More get 431. Go limits only their size, but hyper
/// reserves room for all of them.
pub const HEADERS_MAX: usize = 1000;
/// Size of a request's headers over HTTP/2, as in Go's `net/http`. More get 431.
pub const HEADER_BYTES_MAX: u32 = 1 << 20;
/// Concurrent streams of a connection, unless its port has another limit. The client queues more.
pub(crate) const CONCURRENT_STREAMS_MAX: u32 = 200;
/// When this many calls have followed a client's reset, its connection is not read until those that
/// it has cancelled are dropped.
pub(crate) const CALLS_AFTER_RESET_MAX: usize = 512;

/// Descriptors that are never given to clients: 256 for RocksDB's files, 128 for unauthenticated
/// peers, the rest for the log and connections to other members.
pub const RESERVED_DESCRIPTORS: u64 = 512;
/// The remaining descriptors are divided equally among: the Kubernetes API, the store's three ports
/// (clients, HTTP, metrics) and connections to node agents.
const SHARES: u64 = 5;
/// Maximum per port, because each connection takes memory too.
const OPEN_MAX: u64 = 16_384;
/// Minimum per port, however few descriptors there are.
const OPEN_MIN: u64 = 32;
/// One address may hold a quarter of a port's connections, enough for an office behind a NAT.
const SOURCE_PART: usize = 4;
/// Connections above the limit, served health checks only.
pub const SPARE: usize = 32;
/// A connection can be evicted after this long without a request, so that a new one has time to
/// send its first.
pub const IDLE_MS_MIN: u64 = 250;
/// A message above this size counts against its port's buffers, and is sent in smaller pieces.
pub const PIECE_SIZE: usize = 64 << 10;
/// A client makes progress each time that it reads or sends this much of a large message. It is the
/// size of an HTTP/2 frame, and of the pieces of a response.
pub(crate) const PROGRESS_SIZE: usize = 16 << 10;
/// Bytes buffered per port; a single larger message is allowed if nothing else is buffered.
const BUFFERED_MAX: usize = 512 << 20;
/// An eighth of them is for what evicted streams occupy until they end. Above it, the connections
/// with most of that are closed.
pub(crate) const RESIDUE_PART: usize = 8;
/// Watches wait while they hold more than half of the buffers.
pub(crate) const WATCH_PART: usize = 2;
/// The watches of connections that hold nothing may take another eighth.
pub(crate) const WATCH_RESERVE_PART: usize = 8;
/// A message has stalled after this time without progress, plus the time for which it made progress.
pub(crate) const STALL_TIME_MIN: Duration = Duration::from_secs(1);
/// The limit of that sum. After waiting this long, a watch also evicts watchers that make progress.
pub(crate) const STALL_TIME_MAX: Duration = Duration::from_secs(5);
/// A message yields to a client that will hold no less after this time without progress.
pub(crate) const QUIET_MS_MIN: u64 = 100;
/// It also yields to such a client at this age, whatever its progress.
pub const BUFFERED_MS_MIN: u64 = 5000;
/// What the clients of a port may occupy before they have authenticated. Above it, the most
/// expensive ones are disconnected.
pub const STRANGER_BYTES_MAX: usize = 256 << 20;
/// A stranger's first requests wait for no turn. They suffice to get a token and to show it.
pub(crate) const STRANGER_REQUESTS_FREE: u64 = 2;
/// Between these ages, a connection is the more likely to be disconnected the older it is.
pub(crate) const STRANGER_AGE_MS_MIN: u64 = 100;
pub(crate) const STRANGER_AGE_MS_MAX: u64 = 1000;
/// What a connection with an ordinary request occupies. It is not charged on a port that serves
/// everybody, where the number of connections limits it.
pub const VISITOR_BYTES_FREE: usize = 96 << 10;
/// The declared length of a stranger's gRPC message is charged up to this size. Servers refuse a
/// larger one at once, unless they are configured for it.
pub(crate) const DECLARED_SIZE_MAX: usize = 10 << 20;
/// Grace period for a connection to shut down before it is dropped.
pub const LINGER: Duration = Duration::from_secs(1);

/// Limits of one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub open_max: usize,
    /// Connections from one remote address.
    pub per_source_max: usize,
    /// Connections above [`Limits::open_max`], for health checks only.
    pub spare: usize,
    /// Bytes of unread large responses and unfinished large requests.
    pub buffered_max: usize,
}

impl Limits {
    /// Limits of one port in a process that may open this many descriptors.
    pub fn for_descriptors(descriptors: u64) -> Self {
        let left = descriptors.saturating_sub(RESERVED_DESCRIPTORS) / SHARES;
        let open_max = usize::try_from(left.clamp(OPEN_MIN, OPEN_MAX)).expect("small");
        Self {
            open_max,
            per_source_max: open_max / SOURCE_PART,
            spare: SPARE,
            buffered_max: BUFFERED_MAX,
        }
    }

    /// Limits of one port of this process.
    pub fn of_process() -> Self {
        Self::for_descriptors(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }
}

/// Raises the soft descriptor limit to the hard limit. Shells and systemd set a low soft limit for
/// the sake of programs that use `select`.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        // On failure the old limit stays in force.
        let _ = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: limit.maximum,
                ..limit
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_the_store() {
        for (descriptors, open_max) in [
            (0, 32),
            (512, 32),
            (1024, 102),
            (4096, 716),
            (1 << 20, 16_384),
        ] {
            assert_eq!(
                Limits::for_descriptors(descriptors).open_max,
                open_max,
                "{descriptors}"
            );
        }
    }
}
