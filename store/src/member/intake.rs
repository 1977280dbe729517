//! Makes writes wait for their turn, as the [`Backlog`] decides.
//!
//! A leader's intake stands before its log, for the writes of all members. A follower's stands
//! before its connection to the leader.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::backlog::{Backlog, End, Flight, Place, Verdict};
use super::replica::Replica;
use crate::error::StoreError;
use crate::io::time::{Instant, sleep, timeout};
use crate::limits::{LEADER_RETRY_PAUSE, WRITE_DISTANCE_MAX, WRITE_LATENCY_TARGET};

/// What an entry costs in an append and in the log, beyond its command.
const ENTRY_OVERHEAD_BYTES: usize = 64;

type Shared = Arc<Mutex<Backlog<oneshot::Sender<Permit>>>>;

pub(super) struct Intake {
    replica: Arc<Replica>,
    backlog: Shared,
}

/// Counts as a write in flight until it is dropped.
pub(super) struct Permit {
    backlog: Shared,
    flight: Flight,
    end: End,
}

/// Gives up a place in the queue when it is dropped.
struct Queued<'a>(&'a Shared, Place);

impl Intake {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            backlog: Arc::new(Mutex::new(Backlog::new(Instant::now()))),
        }
    }

    /// Waits until a command of `bytes` may go on.
    ///
    /// # Errors
    /// `TooManyRequests` if it could not commit in time.
    pub(super) async fn enter(&self, bytes: usize) -> Result<Permit, StoreError> {
        if planted!(EveryWriteAdmitted) {
            return Self::new(&self.replica).offer(0).await;
        }

        if self.replica.log.is_backed_up() {
            Box::pin(self.await_disk()).await?;
        }
        self.offer(bytes).await
    }

    async fn offer(&self, bytes: usize) -> Result<Permit, StoreError> {
        // Not the present round trip, which grows with the very queues that this bounds.
        let distance = self.replica.links.farthest_without_queues();

        let mut turn = None;
        let waiter = || {
            let (sender, receiver) = oneshot::channel();
            turn = Some(receiver);
            sender
        };

        let now = Instant::now();
        let (earlier, verdict, patience) = {
            let mut backlog = self.backlog.lock();
            backlog.set_distance(distance.min(WRITE_DISTANCE_MAX));
            let earlier = backlog.admit_waiting(now);
            let verdict = backlog.offer(bytes + ENTRY_OVERHEAD_BYTES, now, waiter);
            (earlier, verdict, backlog.patience())
        };
        wake(&self.backlog, earlier);

        let permit = match verdict {
            Verdict::Admitted(flight) => Some(Permit::new(&self.backlog, flight)),
            Verdict::Refused => None,
            Verdict::Waiting(place) => {
                let _queued = Queued(&self.backlog, place);
                let turn = turn.expect("a write that waits has a waiter");
                // Boxed, so that the future of every write stays small.
                let admitted = Box::pin(timeout(patience, turn)).await;
                admitted.ok().and_then(Result::ok)
            }
        };
        permit.ok_or(StoreError::TooManyRequests)
    }

    /// Followers commit without the leader's disk, so no write in flight shows that it is slow.
    async fn await_disk(&self) -> Result<(), StoreError> {
        let patience = self.backlog.lock().patience();
        let room = async {
            while self.replica.log.is_backed_up() {
                sleep(LEADER_RETRY_PAUSE).await;
            }
        };

        let waited = timeout(patience, room).await;
        waited.map_err(|_| StoreError::TooManyRequests)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.lock().withdraw(self.1);
    }
}

impl Permit {
    fn new(backlog: &Shared, flight: Flight) -> Self {
        Self {
            backlog: backlog.clone(),
            flight,
            end: End::Dropped,
        }
    }

    /// Ends the flight, whose latency then counts as a measurement.
    pub(super) fn committed(mut self) {
        self.end = End::Committed;
    }

    /// Keeps the room of a write that the path had no room for, as long as a commit should take.
    pub(super) fn linger(self, replica: &Replica) {
        replica.tasks.spawner().spawn(async move {
            sleep(WRITE_LATENCY_TARGET).await;
            drop(self);
        });
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let now = Instant::now();
        let admitted = self.backlog.lock().end(&self.flight, self.end, now);
        wake(&self.backlog, admitted);
    }
}

/// Call it without the lock, because the permit of a write that has just given up is dropped here.
fn wake(backlog: &Shared, admitted: Vec<(oneshot::Sender<Permit>, Flight)>) {
    for (turn, flight) in admitted {
        drop(turn.send(Permit::new(backlog, flight)));
    }
}
