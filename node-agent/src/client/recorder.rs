//! Records Kubernetes Events.
//!
//! Notes pass through a bounded queue to a single task, so a slow API never blocks a pod; when the
//! queue is full, new notes are dropped. A repeated note increments the count of the existing
//! Event.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use k8s_openapi::api::core::v1::{Event, ObjectReference, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::events::{EventRecord, Series, Write};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::limits::{EVENT_DELAY, EVENT_QUEUE_LEN, EVENT_SERIES_AGE, EVENT_SERIES_MAX};

const COMPONENT: &str = "kubelet";

#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    queue: mpsc::Sender<Entry>,
}

#[derive(Debug)]
struct Entry {
    record: EventRecord,
    at: Timestamp,
    due: Instant,
}

/// Creates a recorder and the task that writes Events. The task ends when the last clone of the
/// recorder is dropped.
pub(crate) fn recorder(client: Client, node_name: String) -> (Recorder, impl Future<Output = ()>) {
    let (queue, mut notes) = mpsc::channel::<Entry>(EVENT_QUEUE_LEN);
    let task = async move {
        let mut series = Series::new(Some(node_name), EVENT_SERIES_MAX, Some(EVENT_SERIES_AGE));
        while let Some(entry) = notes.recv().await {
            tokio::time::sleep_until(entry.due).await;
            if let Err(error) = write(&client, &mut series, &entry.record, entry.at).await {
                tracing::debug!(%error, "cannot write an Event");
            }
        }
    };
    (Recorder { queue }, task)
}

impl Recorder {
    pub(crate) fn record(&self, pod: &Pod, note: Note) {
        let meta = &pod.metadata;
        self.record_object(
            ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Pod".to_owned()),
                name: meta.name.clone(),
                namespace: meta.namespace.clone(),
                uid: meta.uid.clone(),
                resource_version: meta.resource_version.clone(),
                field_path: note.field_path.clone(),
            },
            note,
        );
    }

    /// Records an Event about the Node, in the namespace `default`.
    pub(crate) fn record_node(&self, node_name: &str, note: Note) {
        let (name, uid) = (Some(node_name.to_owned()), Some(node_name.to_owned()));
        self.record_object(
            ObjectReference {
                kind: Some("Node".to_owned()),
                name,
                uid,
                ..ObjectReference::default()
            },
            note,
        );
    }

    pub(crate) fn record_object(&self, about: ObjectReference, note: Note) {
        let Note {
            is_warning,
            reason,
            message,
            field_path: _,
        } = note;
        let record = EventRecord {
            about,
            component: COMPONENT,
            warning: is_warning,
            reason,
            message,
        };
        if self
            .queue
            .try_send(Entry {
                record,
                at: Timestamp::now(),
                due: Instant::now() + EVENT_DELAY,
            })
            .is_err()
        {
            tracing::debug!("dropping an Event: the queue is full");
        }
    }
}

async fn write(
    client: &Client,
    series: &mut Series,
    record: &EventRecord,
    at: Timestamp,
) -> Result<(), kube::Error> {
    let events = Api::<Event>::namespaced(client.clone(), record.namespace());
    loop {
        match series.next_write(record, at) {
            Write::Create { name, event } => {
                let created = events.create(&PostParams::default(), &event).await;
                return created.map(drop).inspect_err(|_| series.forget(&name));
            }
            Write::Repeat { name, patch } => {
                match events
                    .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
                    .await
                {
                    // The Event has expired, so the next round creates a new one.
                    Err(kube::Error::Api(status)) if status.code == 404 => series.forget(&name),
                    other => return other.map(drop),
                }
            }
        }
    }
}

/// A Kubernetes Event about the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
    /// `spec.containers{name}`
    pub field_path: Option<String>,
}
