//! Why a member refuses another member's call.
//!
//! A refusal travels as its text, which the caller logs. Only [`Refusal::Held`] is told apart, so
//! its text is part of the peer protocol.

use std::io;

use bytes::Bytes;

use crate::codec::CodecError;
use crate::consensus::raft::RaftError;
use crate::consensus::wire::WireError;
use crate::error::StoreError;
use crate::transport::{Answer, PeerError};

/// The typed form of an [`Answer`].
pub(super) type Handled = Result<Bytes, Refusal>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("stopped")]
    Stopped,
    #[error("not the leader")]
    NotLeader,
    #[error("not another member of this cluster")]
    NotPeer,
    /// The caller announces a move, but the process that had its identity before is alive.
    #[error("this member still answers at its old address")]
    Held,

    #[error("this member has a new log, and cannot ask the caller about its past")]
    UnconfirmedLog,
    #[error("this member is checking whether its disk was rolled back")]
    SuspectedRollback,
    /// Later messages of the stream may have overtaken this one during the check.
    #[error("this member has just checked its log: send it again")]
    Overtaken,

    #[error("this member's state is corrupt")]
    Quarantined,
    #[error("the member lags behind")]
    Lagging,
    #[error("the member has compacted further")]
    Compacted,

    #[error("{0}")]
    Malformed(&'static str),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Wire(#[from] WireError),

    #[error(transparent)]
    Raft(#[from] RaftError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Refusal {
    /// How the caller sees this refusal.
    pub(super) fn as_received(&self) -> PeerError {
        PeerError::Refused(self.to_string())
    }
}

pub(super) fn to_answer(handled: Handled) -> Answer {
    handled.map_err(|refusal| refusal.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_identity_is_refused_in_the_words_that_release_0_4_0_compares() {
        let released = "this member still answers at its old address".to_owned();

        assert_eq!(to_answer(Err(Refusal::Held)), Err(released.clone()));
        assert_eq!(Refusal::Held.as_received(), PeerError::Refused(released));
    }
}
