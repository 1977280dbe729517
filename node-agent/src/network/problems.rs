//! Tells the owner of a Service, an Ingress or a NetworkPolicy why this node does not serve it as
//! written.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::ObjectReference;

use crate::client::recorder::{Note, Recorder};
use crate::supervision::Panic;

/// Becomes a warning Event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub(crate) fn limit(message: String) -> Self {
        Self {
            reason: "LimitExceeded",
            message,
        }
    }

    /// An address, a port or a host has another owner.
    pub(crate) fn conflict(message: String) -> Self {
        Self {
            reason: "Conflict",
            message,
        }
    }

    pub(crate) fn record(self, recorder: &Recorder, about: ObjectReference) {
        let Self { reason, message } = self;
        let kind = &about.kind;
        let namespace = &about.namespace;
        let name = &about.name;
        tracing::warn!(
            kind,
            namespace,
            name,
            problem = message,
            "an object is not served as written"
        );

        recorder.record_object(
            about,
            Note {
                is_warning: true,
                reason,
                message,
                field_path: None,
            },
        );
    }
}

impl From<Panic> for Problem {
    fn from(panic: Panic) -> Self {
        Self {
            reason: Panic::REASON,
            message: panic.to_string(),
        }
    }
}

/// Records a problem when it appears, not each time that its object is processed.
#[derive(Debug)]
pub(crate) struct Problems {
    recorder: Recorder,
    /// The problems, by uid.
    known: HashMap<String, Vec<Problem>>,
}

impl Problems {
    pub(crate) fn new(recorder: Recorder) -> Self {
        Self {
            recorder,
            known: HashMap::new(),
        }
    }

    /// Sets all current problems of an object.
    pub(crate) fn set(&mut self, about: &ObjectReference, problems: Vec<Problem>) {
        let uid = about.uid.clone().unwrap_or_default();
        let old = self.known.remove(&uid).unwrap_or_default();
        for problem in problems.iter().filter(|problem| !old.contains(problem)) {
            problem.clone().record(&self.recorder, about.clone());
        }
        if !problems.is_empty() {
            self.known.insert(uid, problems);
        }
    }

    /// Forgets deleted objects.
    pub(crate) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.known.retain(|uid, _| exists(uid));
    }
}
