//! Retries of writes that lose the race for an object.
//!
//! A write without a precondition never fails for a conflict: it starts again until its time is up.
//! If n writers did so at once, one would win each round, at the cost of n² attempts. So the losers
//! queue per object. A write that meets no conflict never touches a queue.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use kontiki_schema::status::ApiError;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::ObjectKey;
use crate::limits;

type Queue = tokio::sync::Mutex<()>;

/// The queues of contended objects, by storage key. They are not shared between objects, so that a
/// slow webhook delays only the writes that it concerns.
#[derive(Debug, Default)]
pub(super) struct Contention(Mutex<HashMap<String, Weak<Queue>>>);

/// Held by the write at the head of a queue, until it ends.
pub(super) struct Turn {
    deadline: Instant,
    _head: OwnedMutexGuard<()>,
}

impl Contention {
    /// Waits until a write that has lost a race may try again. `turn` is from its previous loss.
    ///
    /// # Errors
    /// 504 after the longest time of a request. The server's own writes have no other timeout.
    pub(super) async fn retry(
        &self,
        key: ObjectKey<'_>,
        turn: Option<Turn>,
    ) -> Result<Turn, ApiError> {
        let turn = match turn {
            Some(turn) => turn,
            None => Turn {
                deadline: Instant::now() + limits::REQUEST_TIMEOUT_MAX,
                _head: self.queue(key).lock_owned().await,
            },
        };

        if Instant::now() > turn.deadline {
            return Err(ApiError::timeout());
        }
        Ok(turn)
    }

    fn queue(&self, key: ObjectKey<'_>) -> Arc<Queue> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);

        let known = queues.entry(key.storage_key()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let queue = Arc::new(Queue::new(()));
            *known = Arc::downgrade(&queue);
            queue
        })
    }
}
