//! Writes Kubernetes events in the background, and counts repeated ones instead of creating new
//! objects.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

mod spam_filter;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::Method;
use kontiki_rules::events::{EventRecord, Series, Write};
use kube::Client;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::spam_filter::SpamFilter;
use super::clock::Clock;
use crate::action::Failure;
use crate::limits;
use crate::request::{JSON, MERGE_PATCH};
use crate::resource::{Resource, Target};
use crate::shares::{Share, Shares};

/// An event, and the client to write it with.
pub type QueuedEvent = (Client, EventRecord, Instant);

/// The queue shared by all recorders.
#[must_use]
pub fn queue() -> (mpsc::Sender<QueuedEvent>, mpsc::Receiver<QueuedEvent>) {
    mpsc::channel(limits::EVENT_QUEUE_MAX)
}

/// Records the events of one component, under its identity.
#[derive(Clone)]
pub struct EventRecorder {
    client: Client,
    queue: mpsc::Sender<QueuedEvent>,
}

impl EventRecorder {
    #[must_use]
    pub fn new(client: Client, queue: &mpsc::Sender<QueuedEvent>) -> Self {
        Self {
            client,
            queue: queue.clone(),
        }
    }

    /// Queues an event, or drops it when the queue is full.
    pub fn record(&self, record: EventRecord) {
        if self
            .queue
            .try_send((
                self.client.clone(),
                record,
                Instant::now() + limits::EVENT_DELAY,
            ))
            .is_err()
        {
            tracing::debug!("event dropped, because the queue is full");
        }
    }
}

/// Writes queued events until all recorders are dropped. Those of a namespace are written in order,
/// and wait for no others.
pub async fn write_queued(clock: Clock, mut records: mpsc::Receiver<QueuedEvent>) {
    let mut series = Series::new(
        None,
        limits::EVENT_SERIES_MAX,
        Some(limits::EVENT_SERIES_AGE),
    );
    let (mut shares, mut writes) = (Shares::<QueuedEvent>::default(), FuturesUnordered::new());
    let mut admitted: Option<(Vec<Share>, QueuedEvent)> = None;
    let (mut unwritten, mut spam) = (0, SpamFilter::default());
    loop {
        while let Some((own, (client, record, due))) = admitted.take().or_else(|| shares.pop()) {
            shares.start(&own);
            let write = series.next_write(&record, clock.now());
            writes.push(async move {
                tokio::time::sleep_until(due).await;
                (own, send(&client, &record, write).await)
            });
        }
        tokio::select! {
            Some((own, vanished)) = writes.next() => {
                unwritten -= 1;
                shares.finish(own);
                if let Some(name) = vanished {
                    series.forget(&name);
                }
            }
            queued = records.recv() => {
                let Some(queued) = queued else { return };
                if !spam.admits(&queued.1, clock.now()) {
                    continue;
                }
                let namespace = Share { name: queued.1.namespace().to_owned(), size: 1 };
                if unwritten >= limits::EVENTS_WAITING_MAX || shares.waiting(&namespace) >= limits::EVENT_QUEUE_MAX {
                    tracing::debug!(namespace = namespace.name, "event dropped, because too many are waiting");
                    continue;
                }
                unwritten += 1;
                let all = Share { name: String::new(), size: limits::EVENTS_AT_ONCE_MAX };
                admitted = shares.admit(vec![namespace, all], queued);
            }
        }
    }
}

/// Returns the name of a repeated Event that no longer exists: it has expired, or its namespace is
/// terminating.
async fn send(client: &Client, record: &EventRecord, write: Write) -> Option<String> {
    let result = match &write {
        Write::Create { event, .. } => {
            let path = Resource::EVENT.path(record.namespace());
            crate::request::send(client, Method::POST, &path, Some(&json!(event)), JSON).await
        }
        Write::Repeat { name, patch } => {
            let path = Target::new(Resource::EVENT, record.namespace(), name).path();
            crate::request::send(client, Method::PATCH, &path, Some(patch), MERGE_PATCH).await
        }
    };
    match (result, write) {
        (Ok(_), _) => {}
        (Err(Failure::NotFound(_)), Write::Repeat { name, .. }) => return Some(name),
        (Err(error), _) => tracing::debug!(%error, "cannot write event"),
    }
    None
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use k8s_openapi::api::core::v1::ObjectReference;
    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn events_that_hang_in_one_namespace_hold_up_no_other() {
        let (sent, mut paths) = mpsc::unbounded_channel();
        let api = tower::service_fn(move |request: http::Request<Body>| {
            sent.send(request.uri().path().to_owned()).unwrap();
            std::future::pending::<Result<http::Response<Body>, Infallible>>()
        });
        let (queue, records) = queue();
        let recorder = EventRecorder::new(Client::new(api, "default"), &queue);
        for namespace in ["slow", "slow", "slow", "other"] {
            let about = ObjectReference {
                namespace: Some(namespace.into()),
                ..ObjectReference::default()
            };
            recorder.record(EventRecord {
                about,
                component: "c",
                warning: false,
                reason: "R",
                message: String::new(),
            });
        }
        tokio::spawn(write_queued(Clock::start(), records));
        let mut next = async || {
            tokio::time::timeout(Duration::from_secs(60), paths.recv())
                .await
                .unwrap()
                .unwrap()
        };
        let mut both = [next().await, next().await];
        both.sort();
        assert_eq!(
            both,
            [
                "/api/v1/namespaces/other/events",
                "/api/v1/namespaces/slow/events"
            ]
        );
    }
}
