//! Linearizable reads (ReadIndex), batched: one confirmation serves all reads that were waiting
//! when it started.
//!
//! The leader confirms with a quorum that it still leads. A follower gets the read index from the
//! leader and waits until it has applied up to there. A read that arrives during a confirmation
//! needs another one, because the running one may have started before a write that the read must
//! see.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::refusal::{Handled, Refusal};
use super::replica::{Leader, Replica, until};
use super::single_flight::SingleFlight;
use crate::codec::{self, CodecError};
use crate::consensus::read_quorum::Testimony;
use crate::consensus::state_machine::Progress;
use crate::consensus::types::{LeaderId, LogId, Vote};
use crate::consensus::wire;
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::{Instant, timeout_at};
use crate::limits::READ_INDEX_TIMEOUT;
use crate::transport::{Kind, Lane};

type Outcome = Result<(), StoreError>;

/// The last entry that a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadIndex {
    index: u64,
    /// Who has appended it. A leader of release 0.3.0 does not say.
    leader: Option<LeaderId>,
}

impl From<LogId> for ReadIndex {
    fn from(id: LogId) -> Self {
        Self {
            index: id.index,
            leader: Some(id.leader_id),
        }
    }
}

impl ReadIndex {
    fn decode(mut answer: Bytes) -> Option<Self> {
        if answer.len() == size_of::<u64>() {
            return Some(Self {
                index: answer.get_u64_le(),
                leader: None,
            });
        }
        wire::decode_log_id(answer).ok().map(Self::from)
    }

    /// The entry may never commit, and the log may end before it. But all that its leader has
    /// committed precedes the entries of a successor.
    fn is_covered_by(self, progress: &Progress) -> bool {
        let is_superseded = self.leader.is_some() && progress.leader > self.leader;
        is_superseded || progress.next + u64::from(planted!(ReadBeforeApply)) > self.index
    }
}

pub(super) struct Reads {
    replica: Arc<Replica>,
    confirmation: Arc<SingleFlight<Outcome>>,
    leadership_proof: Arc<SingleFlight<Option<LogId>>>,
}

impl Reads {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            confirmation: Arc::default(),
            leadership_proof: Arc::default(),
        }
    }

    /// Returns once everything that was committed before the call is applied here.
    pub(super) async fn barrier(self: &Arc<Self>) -> Outcome {
        let reads = self.clone();
        let confirm = move || {
            let reads = reads.clone();
            async move {
                let outcome = reads.confirm().await;
                if outcome.is_err() {
                    reads.replica.metrics.server.failed_read_indexes.inc();
                }
                outcome
            }
        };
        self.confirmation
            .run(&self.replica.tasks, confirm)
            .await
            .unwrap_or(Err(StoreError::Stopped))
    }

    /// Confirms with a quorum that this member leads; returns the newest log id that a client may
    /// have seen, or `None` if this member does not lead.
    pub(super) async fn prove_leadership(&self) -> Option<LogId> {
        let replica = self.replica.clone();
        let confirm = move || {
            let replica = replica.clone();
            async move {
                let deadline = Instant::now() + replica.links.stretch(READ_INDEX_TIMEOUT);
                timeout_at(deadline, replica.raft.read_index())
                    .await
                    .ok()
                    .flatten()
            }
        };
        self.leadership_proof
            .run(&self.replica.tasks, confirm)
            .await
            .flatten()
    }

    /// Lets a leader catch up with what its followers have committed. Unlike a barrier, this returns
    /// soon without a quorum.
    pub(super) async fn await_announced(&self) {
        let Some(index) = self.replica.raft.announced().map(ReadIndex::from) else {
            return;
        };

        let mut progress = self.replica.progress.clone();
        let applied = progress.wait_for(|progress| index.is_covered_by(progress));
        let deadline = Instant::now() + self.replica.links.stretch(READ_INDEX_TIMEOUT);
        if timeout_at(deadline, applied).await.is_err() {
            tracing::warn!(
                index.index,
                "no quorum has confirmed the last writes; going on without them"
            );
        }
    }

    /// Runs one confirmation, with retries until there is a leader.
    async fn confirm(&self) -> Outcome {
        let deadline = self.replica.deadline();
        let mut progress = self.replica.progress.clone();
        loop {
            // An attempt ends before the deadline, so that a silent leader leaves time for its
            // successor.
            let attempt =
                deadline.min(Instant::now() + self.replica.links.stretch(READ_INDEX_TIMEOUT));
            let leader = self.replica.leader();
            let read_index = match leader {
                Some(leader) => self.fetch_read_index(leader, attempt).await,
                None => None,
            };
            if read_index.is_none() && Instant::now() >= attempt {
                self.replica.metrics.server.slow_read_indexes.inc();
            }

            if let Some(index) = read_index {
                let applied = progress.wait_for(|progress| index.is_covered_by(progress));
                return match timeout_at(deadline, applied).await {
                    Ok(Ok(_)) => Ok(()),
                    Ok(Err(_)) => Err(StoreError::Stopped),
                    Err(_) => Err(StoreError::Timeout),
                };
            }

            self.replica.wait_for_leader(leader, deadline).await?;
        }
    }

    async fn fetch_read_index(&self, leader: Leader, attempt: Instant) -> Option<ReadIndex> {
        if leader.is_self {
            if planted!(ReadWithoutQuorum) {
                let index = self.replica.raft.committed()?;
                return Some(ReadIndex {
                    index,
                    leader: None,
                });
            }

            let confirmed = self
                .replica
                .while_leading(leader, self.replica.raft.read_index());
            return timeout_at(attempt, confirmed)
                .await
                .ok()?
                .map(ReadIndex::from);
        }

        let client = self.replica.client(leader.member, Lane::Control)?;
        let testimony = codec::encode(&self.replica.raft.vouch());
        let answer = client.call(Kind::ReadIndex, testimony.into(), until(attempt));
        let answer = self
            .replica
            .while_leading(leader, async { answer.await.ok() });
        ReadIndex::decode(answer.await?)
    }

    /// Answers a follower. Release 0.3.0 sends no body, ignores ours, and knows only plain indexes.
    pub(super) async fn handle_read_index(&self, member: MemberId, body: &[u8]) -> Handled {
        let testimony = decode_testimony(body)?;
        let witness = testimony.map(|testimony| testimony.of(member));

        let confirmed = self.replica.raft.read_index_for(witness).await;
        let id = confirmed.ok_or(Refusal::NotLeader)?;
        Ok(match body {
            [] => Bytes::copy_from_slice(&id.index.to_le_bytes()),
            _ => wire::encode_log_id(&id),
        })
    }
}

/// Release 0.4.0 sends only the vote, and reads no further in ours.
fn decode_testimony(body: &[u8]) -> Result<Option<Testimony>, CodecError> {
    if body.is_empty() {
        return Ok(None);
    }

    codec::decode(body).or_else(|_| {
        let vote: Option<Vote> = codec::decode(body)?;
        Ok(vote.map(|vote| Testimony {
            vote,
            commit_bound: None,
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64) -> LeaderId {
        LeaderId {
            term,
            node_id: MemberId(1),
        }
    }

    /// Whether it is covered after entries 8 and 9 of term 2, and after entry 8 of term 3.
    fn coverage(answer: Bytes) -> [bool; 3] {
        let index = ReadIndex::decode(answer).unwrap();
        [(2, 8), (2, 9), (3, 8)].map(|(term, applied)| {
            index.is_covered_by(&Progress {
                next: applied + 1,
                leader: Some(leader(term)),
            })
        })
    }

    #[test]
    fn a_read_waits_for_its_entry_or_for_one_of_a_successor() {
        let answer = wire::encode_log_id(&LogId::new(leader(2), 9));
        assert_eq!(coverage(answer), [false, true, true]);
    }

    #[test]
    fn a_testimony_and_the_plain_vote_of_an_older_release_stand_for_each_other() {
        let vote = Vote::new_committed(2, MemberId(1));
        let testimony = Testimony {
            vote,
            commit_bound: Some(LogId::new(leader(2), 9)),
        };
        let encoded = codec::encode(&Some(testimony));
        assert_eq!(decode_testimony(&encoded).unwrap(), Some(testimony));
        assert_eq!(codec::decode::<Option<Vote>>(&encoded).unwrap(), Some(vote));

        let older = decode_testimony(&codec::encode(&Some(vote))).unwrap();
        let older = older.unwrap();
        assert_eq!((older.vote, older.commit_bound), (vote, None));
    }

    #[test]
    fn the_plain_index_of_an_older_release_is_always_waited_for() {
        let answer = Bytes::copy_from_slice(&9_u64.to_le_bytes());
        assert_eq!(coverage(answer), [false, true, false]);
    }
}
