//! The memory of a port for large messages: responses that are not read yet, and requests that have
//! not fully arrived.
//!
//! A message that needs room takes it from others at once, as the [`ledger`] decides. Eviction ends
//! one stream, not its connection, which may also carry streams that are read.
//!
//! Watches are different. One event goes to thousands of them in the same instant, before any has
//! shown whether it reads. But a watch that is not polled costs nothing, so watches get only a part
//! of the memory, and beyond it they wait until their predecessors have been read or have stalled.

mod ledger;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub(crate) use self::ledger::Purpose;
use self::ledger::{Claim, ConnectionId, HolderId, Ledger};
use super::Permit;
use crate::limits::{PIECE_SIZE, STALL_TIME_MAX, STALL_TIME_MIN, WATCH_PART, WATCH_RESERVE_PART};
use crate::table::Activity;
use crate::time::{Clock, sleep};

/// The port's buffers are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoMemory;

impl std::fmt::Display for NoMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no memory left to buffer large messages")
    }
}

impl std::error::Error for NoMemory {}

/// Ends an evicted holder's stream. It runs on the task that needs the room, because hyper does not
/// poll a stream whose client does not read.
pub(crate) type Reclaim = Box<dyn FnOnce() -> Remains + Send>;

/// What an evicted holder occupies until its stream has ended.
pub(crate) enum Remains {
    Everything,
    Bytes(usize),
}

/// The buffers of one port. It applies the decisions of its [`Ledger`] to the streams.
pub(crate) struct Buffers {
    books: Mutex<Books>,
    ids: AtomicU64,
    clock: Clock,
    /// A copy of [`Ledger::watched`], because every event of every watch reads it.
    watched: AtomicUsize,
    watched_max: usize,
    /// The higher limit for a connection that holds nothing, so that it does not wait behind one
    /// with many stalled watches.
    watched_with_reserve_max: usize,
    watches_may_continue: Notify,
    /// One waiting watch holds this lock, and evicts for all.
    evicting: tokio::sync::Mutex<()>,
}

struct Books {
    ledger: Ledger,
    /// Evicted holders stay here until they are released.
    streams: HashMap<HolderId, Stream>,
}

/// What it takes to end a holder's stream, or to close its connection.
struct Stream {
    connection: ConnectionId,
    activity: Arc<Activity>,
    size: usize,
    /// An eviction takes this out.
    reclaim: Option<Reclaim>,
}

impl Buffers {
    pub(crate) fn new(bytes_max: usize, clock: Clock) -> Self {
        let watched_max = bytes_max / WATCH_PART;
        Self {
            books: Mutex::new(Books {
                ledger: Ledger::new(bytes_max),
                streams: HashMap::new(),
            }),
            ids: AtomicU64::new(0),
            clock,
            watched: AtomicUsize::new(0),
            watched_max,
            watched_with_reserve_max: watched_max + bytes_max / WATCH_RESERVE_PART,
            watches_may_continue: Notify::new(),
            evicting: tokio::sync::Mutex::new(()),
        }
    }

    #[cfg(test)]
    pub(crate) fn total(&self) -> usize {
        self.books.lock().ledger.total()
    }

    /// Changes the books, and wakes the waiting watches if that has made room for some.
    fn update<T>(&self, change: impl FnOnce(&mut Books) -> T) -> T {
        let mut books = self.books.lock();
        let result = change(&mut books);
        let after = books.ledger.watched();
        let before = self.watched.swap(after, Ordering::SeqCst);
        drop(books);

        let limits = [self.watched_max, self.watched_with_reserve_max];
        if limits.iter().any(|limit| (after..before).contains(limit)) {
            self.watches_may_continue.notify_waiters();
        }
        result
    }

    /// Frees the memory of the holders that `choose` evicts from the ledger.
    fn evict(
        &self,
        choose: impl FnOnce(&mut Books) -> Result<Vec<HolderId>, NoMemory>,
    ) -> Result<(), NoMemory> {
        let evicted = self.update(|books| choose(books).map(|ids| books.take_reclaims(&ids)))?;
        if evicted.is_empty() {
            return Ok(());
        }
        tracing::debug!(
            count = evicted.len(),
            "ending streams to free their buffers"
        );

        // The lock is not held here, because a response may own a request that holds memory too.
        let remains: Vec<_> = evicted
            .into_iter()
            .map(|(id, reclaim)| (id, reclaim()))
            .collect();
        self.books.lock().record_remains(remains);
        Ok(())
    }

    fn has_room_for_watch(&self, activity: &Activity) -> bool {
        let watched = self.watched.load(Ordering::SeqCst);
        watched <= self.watched_max
            || (watched <= self.watched_with_reserve_max && activity.unread_since_ms().is_none())
    }

    /// Completes when a watch of this connection may produce its next frame.
    async fn room_for_watch(&self, activity: &Activity) {
        let freed_by_others = async {
            loop {
                // Before the check, so that no release in between is missed.
                let freed = self.watches_may_continue.notified();
                if self.has_room_for_watch(activity) {
                    return;
                }
                freed.await;
            }
        };

        tokio::select! {
            biased;
            () = freed_by_others => {}
            () = self.evict_watchers_for(activity) => {}
        }
    }

    /// Evicts stalled watchers until the connection has room. After [`STALL_TIME_MAX`], it also
    /// evicts watchers that read.
    async fn evict_watchers_for(&self, activity: &Activity) {
        let _evicting = self.evicting.lock().await;
        let mut waited = Duration::ZERO;

        while !self.has_room_for_watch(activity) {
            // The wait comes first: while the buffers were being filled, the connections may not
            // have had a turn to send, and every holder would look stalled.
            sleep(STALL_TIME_MIN).await;
            waited += STALL_TIME_MIN;

            let now_ms = self.clock.now_ms();
            let evicted = self.evict(|Books { ledger, .. }| {
                let mut evicted = ledger.evict_stalled_watchers(now_ms);
                if evicted.is_empty() && waited >= STALL_TIME_MAX {
                    evicted = ledger.evict_watchers_beyond(self.watched_max / 2);
                }
                Ok(evicted)
            });
            evicted.expect("nothing was claimed");

            // A connection that has come to hold nothing gets the reserve, with no limit crossed.
            self.watches_may_continue.notify_waiters();
        }
    }
}

impl Books {
    fn take_reclaims(&mut self, evicted: &[HolderId]) -> Vec<(HolderId, Reclaim)> {
        let take = |id: &HolderId| {
            let stream = self.streams.get_mut(id).expect("a holder has a stream");
            (
                *id,
                stream.reclaim.take().expect("a holder is evicted once"),
            )
        };
        evicted.iter().map(take).collect()
    }

    /// Records what evicted streams leave, and closes connections if that is too much. Nothing else
    /// frees those bytes, unless the client reads on.
    fn record_remains(&mut self, remains: Vec<(HolderId, Remains)>) {
        for (id, remains) in remains {
            // The stream may have ended meanwhile.
            if let Some(stream) = self.streams.get(&id) {
                let size = match remains {
                    Remains::Everything => stream.size,
                    Remains::Bytes(size) => size,
                };
                self.ledger.add_residue(id, stream.connection, size);
            }
        }

        for id in self.ledger.close_for_residue() {
            self.streams[&id].activity.evicted.notify_one();
        }
    }
}

/// Bytes buffered for a client: an unread large response or an unfinished large request.
pub struct Memory {
    permit: Arc<Permit>,
    /// The message's entry in the ledger, from its first bytes until its release.
    holder: Option<HolderId>,
    size: usize,
}

impl Memory {
    pub(crate) fn new(permit: Arc<Permit>) -> Self {
        Self {
            permit,
            holder: None,
            size: 0,
        }
    }

    /// Adds `size` bytes to the message, at the expense of others if necessary. `reclaim` is called
    /// for a message's first bytes.
    ///
    /// # Errors
    /// When this message is the one to drop, or has been evicted.
    pub(crate) fn grow(
        &mut self,
        size: usize,
        purpose: Purpose,
        reclaim: impl FnOnce() -> Reclaim,
    ) -> Result<(), NoMemory> {
        let buffers = self.permit.buffers();
        let activity = self.permit.activity();
        let now_ms = buffers.clock.now_ms();
        let next_id = || buffers.ids.fetch_add(1, Ordering::Relaxed);
        let claim = Claim {
            holder: self.holder.unwrap_or_else(next_id),
            connection: self.permit.id(),
            is_stranger: activity.is_stranger(),
            purpose,
            size,
        };

        // The `Reclaim` is made outside of the lock, and is also dropped outside after a refusal.
        let mut reclaim = self.holder.is_none().then(reclaim);
        buffers.evict(|Books { ledger, streams }| {
            let known = streams.get(&claim.holder);
            if known.is_some_and(|stream| stream.reclaim.is_none()) {
                return Err(NoMemory);
            }

            let evicted = ledger.grant(claim, now_ms)?;
            let stream = streams.entry(claim.holder).or_insert_with(|| Stream {
                connection: claim.connection,
                activity: activity.clone(),
                size: 0,
                reclaim: reclaim.take(),
            });
            stream.size += size;
            Ok(evicted)
        })?;

        activity.keep(size, now_ms);
        self.holder = Some(claim.holder);
        self.size += size;
        Ok(())
    }

    /// Counts `size` bytes while `send` passes them on, for a connection that is no longer HTTP.
    ///
    /// # Errors
    /// When they are large, and the port has no room or takes it back. `send` is then dropped, and
    /// the caller must close the connection.
    pub async fn while_sending<T>(
        mut self,
        size: usize,
        send: impl Future<Output = T>,
    ) -> Result<T, NoMemory> {
        if size <= PIECE_SIZE {
            return Ok(send.await);
        }

        let eviction = CancellationToken::new();
        self.grow(size, Purpose::Other, || {
            let eviction = eviction.clone();
            Box::new(move || {
                eviction.cancel();
                Remains::Bytes(0)
            })
        })?;
        eviction.run_until_cancelled(send).await.ok_or(NoMemory)
    }

    /// Notes that the client has read or sent a piece of the message.
    pub(crate) fn progress(&self) {
        if let Some(id) = self.holder {
            let buffers = self.permit.buffers();
            let now_ms = buffers.clock.now_ms();
            buffers.books.lock().ledger.progress(id, now_ms);
            self.permit.activity().release(0, now_ms);
        }
    }

    pub(crate) fn release(&mut self) {
        let Some(id) = self.holder.take() else {
            return;
        };

        let buffers = self.permit.buffers();
        let size = std::mem::take(&mut self.size);
        self.permit.activity().release(size, buffers.clock.now_ms());

        // The stream is returned, so that what it owns is dropped without the lock.
        buffers.update(|Books { ledger, streams }| {
            ledger.release(id);
            streams.remove(&id)
        });
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the wait for room, or `None` if a watch of this connection may produce its next
    /// frame now.
    pub(crate) fn wait_for_watch(&self) -> Option<impl Future<Output = ()> + use<>> {
        let has_room = self
            .permit
            .buffers()
            .has_room_for_watch(self.permit.activity());
        let permit = (!has_room).then(|| self.permit.clone())?;
        Some(async move { permit.buffers().room_for_watch(permit.activity()).await })
    }

    /// Returns a [`Reclaim`] that closes the whole connection, for a holder whose memory nobody
    /// else can free.
    pub(crate) fn disconnect(&self) -> Reclaim {
        let activity = self.permit.activity().clone();
        Box::new(move || {
            activity.evicted.notify_one();
            Remains::Everything
        })
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.release();
    }
}
