//! Newtypes for ids and counters, so that a revision cannot be passed as a log index.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $format:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    };
}

number! {
    /// An MVCC revision. A fresh store is at 1; the first write makes it 2.
    Revision, i64, "{}"
}
number! {
    /// A position in the Raft log.
    LogIndex, u64, "{}"
}
number! {
    /// A Raft term.
    Term, u64, "{}"
}
number! {
    /// A member's id, in lower-case hexadecimal like etcd's. 0 is "none".
    MemberId, u64, "{:x}"
}
number! {
    /// The cluster's id, in lower-case hexadecimal.
    ClusterId, u64, "{:x}"
}
number! {
    /// An etcd lease. 0 is "none".
    LeaseId, i64, "{:x}"
}

impl From<u64> for MemberId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

/// Derives an ID as etcd does. It is the first eight bytes of SHA-1 over the sorted peer URLs and
/// the cluster token.
pub fn member_id(sorted_peer_urls: &[String], token: &str) -> MemberId {
    let mut hash = Sha1::new();
    sorted_peer_urls.iter().for_each(|url| hash.update(url));
    hash.update(token);
    MemberId(first_u64(&hash.finalize()))
}

/// The same over the member ids in ascending order; the token is part of each id.
pub fn cluster_id(members: impl Iterator<Item = MemberId>) -> ClusterId {
    let mut hash = Sha1::new();
    members.for_each(|id| hash.update(id.0.to_be_bytes()));
    ClusterId(first_u64(&hash.finalize()))
}

fn first_u64(digest: &[u8]) -> u64 {
    u64::from_be_bytes(digest[..8].try_into().expect("a SHA-1 digest has 20 bytes"))
}
