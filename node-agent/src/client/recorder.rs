//! The agent's Events, which [`kontiki_events`] writes under the kubelet's name.

#![allow(clippy::disallowed_methods)]

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_events::{EventRecorder, Source, write_queued};
use kontiki_rules::events::EventRecord;
use kube::Client;

const COMPONENT: &str = "kubelet";

#[derive(Debug, Clone)]
pub(crate) struct Recorder(EventRecorder);

/// Creates a recorder and the task that writes Events. The task ends when the last clone of the
/// recorder is dropped.
pub(crate) fn recorder(client: Client, node_name: String) -> (Recorder, impl Future<Output = ()>) {
    let (queue, records) = kontiki_events::queue();
    let task = write_queued(Source::Node(node_name), Timestamp::now, records);
    (Recorder(EventRecorder::new(client, &queue)), task)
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
        let about = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(node_name.to_owned()),
            uid: Some(node_name.to_owned()),
            ..ObjectReference::default()
        };
        self.record_object(about, note);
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
        self.0.record(record);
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
