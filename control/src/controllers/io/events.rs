//! Writes Kubernetes events in the background, and counts repeated ones instead of creating new objects.

use http::Method;
use kontiki_rules::events::{Series, Write};
use kube::Client;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::clock::Clock;
use super::execute::{JSON, MERGE_PATCH, request};
use crate::controllers::limits;
use crate::controllers::plan::{EventRecord, Failure};
use crate::informers::resource::{Resource, Target};

/// An event, and the client to write it with.
pub(crate) type QueuedEvent = (Client, EventRecord, Instant);

/// The queue shared by all recorders.
#[must_use]
pub(crate) fn queue() -> (mpsc::Sender<QueuedEvent>, mpsc::Receiver<QueuedEvent>) {
    mpsc::channel(limits::EVENT_QUEUE_MAX)
}

/// Records the events of one component, under its identity.
#[derive(Clone)]
pub(crate) struct EventRecorder {
    client: Client,
    queue: mpsc::Sender<QueuedEvent>,
}

impl EventRecorder {
    #[must_use]
    pub(crate) fn new(client: Client, queue: &mpsc::Sender<QueuedEvent>) -> Self {
        Self { client, queue: queue.clone() }
    }

    /// Queues an event, or drops it when the queue is full.
    pub(crate) fn record(&self, record: EventRecord) {
        if self.queue.try_send((self.client.clone(), record, Instant::now() + limits::EVENT_DELAY)).is_err() {
            tracing::debug!("event dropped, because the queue is full");
        }
    }
}

/// Writes queued events until all recorders are dropped.
pub(crate) async fn write_queued(clock: Clock, mut records: mpsc::Receiver<QueuedEvent>) {
    let mut series = Series::new(None, limits::EVENT_SERIES_MAX, Some(limits::EVENT_SERIES_AGE));
    while let Some((client, record, due)) = records.recv().await {
        tokio::time::sleep_until(due).await;
        let write = series.next_write(&record, clock.now());
        let result = match &write {
            Write::Create { event, .. } => {
                let path = Resource::EVENT.path(record.namespace());
                request(&client, Method::POST, &path, Some(&json!(event)), JSON).await
            }
            Write::Repeat { name, patch } => {
                let path = Target::new(Resource::EVENT, record.namespace(), name).path();
                request(&client, Method::PATCH, &path, Some(patch), MERGE_PATCH).await
            }
        };
        match (result, write) {
            (Ok(_), _) => {}
            // The event has expired, or its namespace is terminating, so the next one creates a new object.
            (Err(Failure::NotFound(_)), Write::Repeat { name, .. }) => series.forget(&name),
            (Err(error), _) => tracing::debug!(%error, "cannot write event"),
        }
    }
}
