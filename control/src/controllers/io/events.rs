//! Writes Kubernetes events in the background, and counts repeated ones instead of creating new objects.

use std::collections::{HashMap, VecDeque};

use http::Method;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::clock::Clock;
use super::execute::{JSON, MERGE_PATCH, request};
use crate::controllers::limits;
use crate::controllers::plan::{EventRecord, Failure};
use crate::informers::object;
use crate::informers::resource::{Resource, Target};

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
        Self { client, queue: queue.clone() }
    }

    /// Queues an event, or drops it when the queue is full.
    pub fn record(&self, record: EventRecord) {
        if self.queue.try_send((self.client.clone(), record, Instant::now() + limits::EVENT_DELAY)).is_err() {
            tracing::debug!("event dropped, because the queue is full");
        }
    }
}

/// Writes queued events until all recorders are dropped.
pub async fn write_queued(clock: Clock, mut records: mpsc::Receiver<QueuedEvent>) {
    let mut series = Series::default();
    while let Some((client, record, due)) = records.recv().await {
        tokio::time::sleep_until(due).await;
        let plan = series.next_write(record, clock.now());
        let result = match &plan {
            Write::Create { namespace, object } => {
                request(&client, Method::POST, &Resource::EVENT.path(namespace), Some(object), JSON).await
            }
            Write::Repeat { target, patch } => {
                request(&client, Method::PATCH, &target.path(), Some(patch), MERGE_PATCH).await
            }
        };
        match (result, plan) {
            (Ok(_), _) => {}
            // The event has expired, or its namespace is terminating, so the next one creates a new object.
            (Err(Failure::NotFound(_)), Write::Repeat { target, .. }) => series.forget(&target.key.name),
            (Err(error), _) => tracing::debug!(%error, "cannot write event"),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Write {
    Create { namespace: String, object: Value },
    Repeat { target: Target, patch: Value },
}

#[derive(Debug)]
struct Written {
    name: String,
    namespace: String,
    count: i64,
    last: Timestamp,
}

type Identity = (Option<String>, Option<String>, Option<String>, &'static str, &'static str, String);

/// Recently written events.
#[derive(Debug, Default)]
struct Series {
    known: HashMap<Identity, Written>,
    order: VecDeque<Identity>,
    sequence: u64,
}

impl Series {
    fn next_write(&mut self, record: EventRecord, now: Timestamp) -> Write {
        let ObjectReference { uid, namespace, name, .. } = record.about.clone();
        let identity = (uid, namespace, name, record.component, record.reason, record.message.clone());
        if let Some(written) = self.known.get_mut(&identity)
            && written.last + limits::EVENT_SERIES_AGE >= now
        {
            written.count += 1;
            written.last = now;
            let target = Target::new(Resource::EVENT, &written.namespace, &written.name);
            let patch = json!({"count": written.count, "lastTimestamp": object::time(now)});
            return Write::Repeat { target, patch };
        }
        self.sequence += 1;
        // Events about cluster-scoped objects belong to the namespace `default`.
        let namespace = record.about.namespace.clone().unwrap_or_else(|| "default".into());
        let unique = now.as_nanosecond() + i128::from(self.sequence % 1000);
        let name = format!("{}.{unique:x}", record.about.name.as_deref().unwrap_or_default());
        let object = event(&record, &name, &namespace, now);
        let written = Written { name, namespace: namespace.clone(), count: 1, last: now };
        if self.known.insert(identity.clone(), written).is_none() {
            self.order.push_back(identity);
        }
        if self.order.len() > limits::EVENT_SERIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
        Write::Create { namespace, object }
    }

    fn forget(&mut self, name: &str) {
        self.known.retain(|_, written| written.name != name);
        self.order.retain(|identity| self.known.contains_key(identity));
    }
}

fn event(record: &EventRecord, name: &str, namespace: &str, now: Timestamp) -> Value {
    let EventRecord { about, component, warning, reason, message } = record;
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": about,
        "reason": reason,
        "message": message,
        "type": if *warning { "Warning" } else { "Normal" },
        "source": {"component": component},
        "reportingComponent": component,
        "reportingInstance": "",
        "count": 1,
        "firstTimestamp": object::time(now),
        "lastTimestamp": object::time(now),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(message: &str) -> EventRecord {
        let about =
            ObjectReference { name: Some("web".into()), namespace: Some("a".into()), ..ObjectReference::default() };
        EventRecord { about, component: "test", warning: false, reason: "Tested", message: message.into() }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn repeated_events_are_counted_and_others_created() {
        let mut series = Series::default();
        let Write::Create { object, .. } = series.next_write(record("x"), at(100)) else {
            panic!("the first event is created")
        };
        assert_eq!(object["count"], 1);
        let Write::Repeat { target, patch } = series.next_write(record("x"), at(101)) else {
            panic!("the second event is a repetition")
        };
        assert_eq!((target.key.name.as_str().into(), &patch["count"]), (object["metadata"]["name"].clone(), &json!(2)));
        assert!(matches!(series.next_write(record("y"), at(102)), Write::Create { .. }));
    }

    #[test]
    fn an_expired_event_is_created_again() {
        let mut series = Series::default();
        let Write::Create { object, .. } = series.next_write(record("x"), at(100)) else {
            panic!("the event is created")
        };
        series.forget(object["metadata"]["name"].as_str().unwrap());
        assert!(matches!(series.next_write(record("x"), at(101)), Write::Create { .. }));
        let late = 102 + i64::try_from(limits::EVENT_SERIES_AGE.as_secs()).unwrap();
        assert!(matches!(series.next_write(record("x"), at(late)), Write::Create { .. }));
    }
}
