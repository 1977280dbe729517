//! Raft's messages as members exchange them, and their conversions from and to openraft's.
//!
//! Members of different releases run together, so these layouts never change, whatever openraft
//! does to its own. [`crate::codec`] writes fields and variants in the order of their declaration.
//! An append needs no type here, because `wire` takes it apart field by field.

use std::borrow::Borrow;

use openraft::raft::{self, AppendError, AppendResult};
use serde::{Deserialize, Serialize};

use super::types::{LogId, Types, Vote};
use crate::ids::MemberId;

/// A follower's answer to an append or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendEntriesResponse {
    Success,
    /// The follower has taken the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower's log lacks the entry before the first one.
    Conflict,
    HigherVote(Vote),
}

impl AppendEntriesResponse {
    pub fn is_success(&self) -> bool {
        *self == Self::Success
    }

    pub(super) fn from_core(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            // Without the hint, the leader finds the last common entry by bisection.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// A candidate's request for a vote or a pre-vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// The leader has asked for this election or has died, so contact with it is no reason to refuse.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    pub fn new(vote: Vote, last_log_id: Option<LogId>) -> Self {
        Self {
            vote,
            last_log_id,
            leadership_transfer: false,
        }
    }

    pub(super) fn from_core(request: raft::VoteRequest<Types>) -> Self {
        let raft::VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        } = request;

        Self {
            vote,
            last_log_id,
            leadership_transfer: leadership_transfer_from.is_some(),
        }
    }

    /// A request that overrides openraft's leader lease, if the voter's vote is `current`.
    pub(super) fn overriding_lease(&self, current: Vote) -> raft::VoteRequest<Types> {
        raft::VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: Some(current),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponse {
    /// The voter's vote after the request.
    pub vote: Vote,
    pub vote_granted: bool,
    pub last_log_id: Option<LogId>,
}

impl VoteResponse {
    pub fn new(vote: impl Borrow<Vote>, last_log_id: Option<LogId>, vote_granted: bool) -> Self {
        Self {
            vote: *vote.borrow(),
            vote_granted,
            last_log_id,
        }
    }

    pub(super) fn from_core(response: raft::VoteResponse<Types>) -> Self {
        let raft::VoteResponse {
            vote,
            vote_granted,
            last_log_id,
        } = response;

        Self::new(vote, last_log_id, vote_granted)
    }

    pub(super) fn into_core(self) -> raft::VoteResponse<Types> {
        raft::VoteResponse::new(self.vote, self.last_log_id, self.vote_granted)
    }
}

/// Tells the voters that a leader makes way for a successor, which then campaigns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeaderRequest {
    from_leader: Vote,
    to_node_id: MemberId,
    last_log_id: Option<LogId>,
}

impl TransferLeaderRequest {
    pub fn new(from_leader: Vote, to_node_id: MemberId, last_log_id: Option<LogId>) -> Self {
        Self {
            from_leader,
            to_node_id,
            last_log_id,
        }
    }

    pub fn to_node_id(&self) -> &MemberId {
        &self.to_node_id
    }

    /// The entry that the successor must have on disk before it campaigns.
    pub fn last_log_id(&self) -> Option<&LogId> {
        self.last_log_id.as_ref()
    }

    pub(super) fn from_core(request: &raft::TransferLeaderRequest<Types>) -> Self {
        Self::new(
            *request.from_leader(),
            *request.to_node_id(),
            request.last_log_id().copied(),
        )
    }

    pub(super) fn into_core(self) -> raft::TransferLeaderRequest<Types> {
        raft::TransferLeaderRequest::new(self.from_leader, self.to_node_id, self.last_log_id)
    }
}

pub type TransferLeaderResponse = Result<(), TransferLeaderError>;

/// Why the successor does not campaign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransferLeaderError {
    #[error("the successor's vote is {actual}, not {expected}")]
    VoteChanged { expected: Vote, actual: Vote },
    #[error("the successor has synced its log up to {actual:?}, not {expected:?}")]
    LogNotFlushed {
        expected: Option<LogId>,
        actual: Option<LogId>,
    },
}

impl TransferLeaderError {
    pub(super) fn from_core(error: raft::TransferLeaderError<Types>) -> Self {
        match error {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected, actual }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }

    pub(super) fn into_core(self) -> raft::TransferLeaderError<Types> {
        match self {
            Self::VoteChanged { expected, actual } => {
                raft::TransferLeaderError::VoteChanged { expected, actual }
            }
            Self::LogNotFlushed { expected, actual } => {
                raft::TransferLeaderError::LogNotFlushed { expected, actual }
            }
        }
    }
}

/// The answer to the end of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotResponse {
    /// The sender's vote if the snapshot was installed or not needed, and a higher one otherwise.
    pub vote: Vote,
}

impl SnapshotResponse {
    pub fn new(vote: Vote) -> Self {
        Self { vote }
    }
}
