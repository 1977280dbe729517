//! Stores openraft's log in our WAL.
//!
//! `append`, `truncate` and `purge` update memory and queue the write; the WAL thread reports
//! durability through openraft's callback. `save_vote` waits for the sync, because openraft sends
//! messages that depend on the vote once it returns.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};

use super::types::{CommandBytes, Entry, LogId, Types, Vote, entry_id, log_id};
use crate::ids::MemberId;
use crate::io::offload::blocking;
use crate::io::task::spawn;
use crate::limits::LOG_READ_BYTES_MAX;
use crate::wal::{Wal, WalReader};
use crate::{codec, wal_format as wal};

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Writes the log. The Raft core owns it.
pub struct LogStore {
    wal: Arc<Wal>,
    reader: LogReader,
    me: MemberId,
    /// Whether the last vote makes this member the leader.
    leads: bool,
}

/// How often the leader yields before it writes new entries to its own disk.
///
/// One round lets the replication tasks run, and one the connections' writers. The entries are then
/// on their way. Commits wait for the followers, and the WAL thread would compete for the CPU.
const YIELDS_BEFORE_WRITE: u32 = 2;

/// Yields `left` times to all other ready tasks.
async fn yield_times(mut left: u32) {
    std::future::poll_fn(|context| {
        let Some(less) = left.checked_sub(1) else {
            return Poll::Ready(());
        };
        left = less;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Reads the log. Each replication stream and the state machine have a reader of their own.
#[derive(Clone)]
pub struct LogReader {
    wal: WalReader,
}

impl LogStore {
    pub fn new(wal: Arc<Wal>, me: MemberId) -> Self {
        let reader = LogReader { wal: wal.reader() };
        Self {
            wal,
            reader,
            me,
            leads: false,
        }
    }
}

/// Makes the log continue after `applied`, the state's last entry, if it does not hold that entry.
///
/// The state can be ahead of the log on disk: entries are applied before this member has synced
/// them, and a snapshot comes from elsewhere. The log may then still have the entries of a deposed
/// leader at the same indexes, which Raft takes for corruption. None of them was committed, or they
/// would agree with the state.
pub(crate) fn drop_superseded(wal: &Wal, applied: LogId) {
    let reader = wal.reader();
    let applied = entry_id(&applied);
    let (purged, last) = reader.bounds();

    let is_purged = purged.is_some_and(|purged| purged.index >= applied.index);
    if last.is_some() && !is_purged && reader.id_at(applied.index) != Some(applied) {
        // Together these empty the log, which then continues after `applied`.
        wal.truncate(applied.index);
        wal.purge(applied);
    }
}

/// Converts an entry to the WAL's format.
pub fn to_wal(entry: Entry) -> wal::Entry {
    let id = entry_id(&entry.log_id);
    let (kind, payload) = match entry.payload {
        EntryPayload::Blank => (BLANK, Bytes::new()),
        EntryPayload::Normal(CommandBytes(bytes)) => (NORMAL, bytes),
        EntryPayload::Membership(membership) => (MEMBERSHIP, codec::encode(&membership).into()),
    };
    wal::Entry { id, kind, payload }
}

/// The inverse of [`to_wal`].
///
/// # Errors
/// When the entry's kind is unknown.
pub fn from_wal(entry: wal::Entry) -> io::Result<Entry> {
    let payload = match entry.kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(CommandBytes(entry.payload)),
        MEMBERSHIP => {
            EntryPayload::Membership(codec::decode(&entry.payload).map_err(io::Error::other)?)
        }
        kind => {
            let index = entry.id.index;
            let what = format!("log entry {index} is of kind {kind}: written by a newer version?");
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
    };
    Ok(Entry {
        log_id: log_id(entry.id),
        payload,
    })
}

impl LogReader {
    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let entries = match self.wal.cached(start, end, bytes_max) {
            Some(entries) => entries,
            None => {
                let wal = self.wal.clone();
                blocking(move || wal.read(start, end, bytes_max)).await?
            }
        };
        entries.into_iter().map(from_wal).collect()
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<Types> for LogReader {
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl futures::Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // In slices, so that the replay at a start does not load the whole log into memory.
        let (start, end) = bounds(&range);
        let reader = self.clone();
        let slices = futures::stream::try_unfold(start, move |start| {
            let reader = reader.clone();
            async move {
                if start >= end {
                    return Ok::<_, io::Error>(None);
                }
                let entries = reader.read(start, end, LOG_READ_BYTES_MAX).await?;
                let next = entries.last().map(|entry| entry.log_id.index + 1);
                Ok(next.map(|next| (futures::stream::iter(entries.into_iter().map(Ok)), next)))
            }
        });
        Box::pin(futures::TryStreamExt::try_flatten(slices))
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, LOG_READ_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.wal.vote();
        if vote.is_empty() || planted!(VoteForgotten) {
            return Ok(None);
        }
        codec::decode(&vote).map(Some).map_err(io::Error::other)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let (purged, last) = self.reader.wal.bounds();
        Ok(LogState {
            last_purged_log_id: purged.map(log_id),
            last_log_id: last.map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.leads = vote.committed && vote.leader_id.node_id == self.me;

        let (done, durable) = tokio::sync::oneshot::channel();
        // The receiver is dropped only when the core has stopped.
        let done = Box::new(move || done.send(()).unwrap_or_default());
        self.wal.save_vote(codec::encode(vote).into(), done);
        durable.await.map_err(io::Error::other)
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "the task only wakes the WAL thread"
    )]
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(to_wal).collect();
        self.wal
            .append_quietly(entries, Box::new(move || callback.io_completed(Ok(()))));

        if self.leads {
            let wal = self.wal.clone();
            spawn(async move {
                yield_times(YIELDS_BEFORE_WRITE).await;
                wal.wake();
            });
        } else {
            self.wal.wake();
        }
        Ok(())
    }

    /// Adds the commit index to the WAL thread's next write, so that it costs no write of its own.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.wal.commit(entry_id(&committed));
        }
        Ok(())
    }

    /// Raft applies everything up to this entry before it starts.
    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.reader.wal.committed().map(log_id))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.wal.truncate(last_log_id.map_or(0, |id| id.index + 1));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.wal.purge(entry_id(&log_id));
        Ok(())
    }
}
