//! Records Kubernetes Events, for controllers, the scheduler and node agents.
//!
//! An [`EventRecorder`] only queues, so a slow API blocks nobody. One task, [`write_queued`], sends
//! what is queued. A repeated Event increments the count of the existing object;
//! [`kontiki_rules::events`] decides which those are.

#![allow(clippy::disallowed_methods)]

pub mod limits;
mod spam_filter;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt;

use kontiki_rules::events::EventRecord;
use kube::Client;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub use self::writer::{Source, write_queued};

/// An Event, the client to write it with, and when.
pub type QueuedEvent = (Client, EventRecord, Instant);

/// The queue shared by all recorders.
pub fn queue() -> (mpsc::Sender<QueuedEvent>, mpsc::Receiver<QueuedEvent>) {
    mpsc::channel(limits::WARNING_ROOM_FACTOR * limits::EVENT_QUEUE_MAX)
}

/// Records the events of one component, under its identity.
#[derive(Clone)]
pub struct EventRecorder {
    client: Client,
    queue: mpsc::Sender<QueuedEvent>,
}

impl fmt::Debug for EventRecorder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("EventRecorder")
    }
}

impl EventRecorder {
    pub fn new(client: Client, queue: &mpsc::Sender<QueuedEvent>) -> Self {
        Self {
            client,
            queue: queue.clone(),
        }
    }

    /// Queues an event, or drops it when the queue is full.
    pub fn record(&self, record: EventRecord) {
        let due = Instant::now() + limits::EVENT_DELAY;
        let waiting = self.queue.max_capacity() - self.queue.capacity();

        let is_queued = waiting < room_for(&record, limits::EVENT_QUEUE_MAX)
            && self
                .queue
                .try_send((self.client.clone(), record, due))
                .is_ok();
        if !is_queued {
            tracing::debug!("event dropped, because the queue is full");
        }
    }
}

/// What a limit for Normal Events is for this one.
fn room_for(record: &EventRecord, limit: usize) -> usize {
    if record.warning {
        limits::WARNING_ROOM_FACTOR * limit
    } else {
        limit
    }
}
