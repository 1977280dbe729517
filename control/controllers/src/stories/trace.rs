//! What happened in one step of one run. The recognisers of [`races`](super::races) read it.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_informers::cache::Change;
use kontiki_informers::resource::Resource;
use kontiki_schema::typed::apps_v1::ControllerRevision;
use kontiki_schema::typed::metadata;
use serde_json::Value;

/// The number of a leader. The first leader has 1.
pub(super) type Term = usize;

/// The objects before and after a step, and the writes in between.
#[derive(Clone, Default)]
pub(super) struct Trace {
    pub before: Vec<Arc<Value>>,
    pub writes: Vec<Write>,
    /// The pods that a quota or a webhook has refused.
    pub refused: Vec<Value>,
    /// The answers that never reached their leader.
    pub unanswered: Vec<Arc<Value>>,
    pub after: Vec<Arc<Value>>,
}

#[derive(Clone)]
pub(super) struct Write {
    /// The leader that has written, or `None` for the user and the nodes.
    pub term: Option<Term>,
    pub change: Change<Value>,
}

/// Identifies an object. Unlike a uid, an `Id` is the same in all runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    pub kind: String,
    pub name: String,
}

impl Id {
    pub(super) fn of(object: &Value) -> Self {
        Self {
            kind: kind(object).to_owned(),
            name: metadata(object).name().to_owned(),
        }
    }

    pub(super) fn owns(&self, object: &Value) -> bool {
        owners(object).contains(self)
    }

    pub(super) fn owns_pod(&self, object: &Value) -> bool {
        is_a(object, &Resource::POD) && self.owns(object)
    }
}

pub(super) fn kind(object: &Value) -> &str {
    object["kind"].as_str().unwrap()
}

pub(super) fn is_a(object: &Value, resource: &Resource) -> bool {
    kind(object) == resource.kind
}

pub(super) fn owners(object: &Value) -> BTreeSet<Id> {
    let references = metadata(object).owner_references().iter();
    references
        .map(|it| Id {
            kind: it.kind().to_owned(),
            name: it.name().to_owned(),
        })
        .collect()
}

/// Returns `None` for any other object than a ControllerRevision.
pub(super) fn revision_number(object: &Value) -> Option<i64> {
    is_a(object, &Resource::CONTROLLER_REVISION).then(|| ControllerRevision::of(object).revision())
}

pub(super) fn is_terminating(object: &Value) -> bool {
    metadata(object).deletion_timestamp().is_some()
}

impl Trace {
    pub(super) fn writes_to(&self, id: &Id) -> impl Iterator<Item = &Write> {
        self.writes
            .iter()
            .filter(move |write| Id::of(write.object()) == *id)
    }

    /// The writes of leaders to the pods of a workload.
    pub(super) fn pod_writes(&self, owner: &Id) -> impl Iterator<Item = &Write> {
        self.writes
            .iter()
            .filter(|write| write.term.is_some() && owner.owns_pod(write.object()))
    }

    /// The pods from earlier steps that leaders have deleted.
    pub(super) fn victims(&self, owner: &Id) -> Vec<&Value> {
        let is_old = |pod: &&Value| {
            self.before
                .iter()
                .any(|it| metadata(it).uid() == metadata(pod).uid())
        };
        let deletions = self.pod_writes(owner).filter(|write| write.deletes());
        deletions.map(Write::object).filter(is_old).collect()
    }

    pub(super) fn has_refusal(&self, owner: &Id) -> bool {
        self.refused.iter().any(|pod| owner.owns(pod))
    }
}

impl Write {
    pub(super) fn object(&self) -> &Value {
        self.change.object()
    }

    pub(super) fn creates(&self) -> bool {
        self.change.old.is_none()
    }

    /// Whether this write begins the deletion of the object.
    pub(super) fn deletes(&self) -> bool {
        self.ends(|object| !is_terminating(object))
    }

    /// Whether `holds` was true of the object before this write, and is not after it.
    pub(super) fn ends(&self, holds: impl Fn(&Value) -> bool) -> bool {
        self.change.old.as_deref().is_some_and(&holds)
            && !self.change.new.as_deref().is_some_and(&holds)
    }

    /// Returns by how much an update raises the number at this JSON pointer.
    pub(super) fn increase(&self, field: &str) -> i64 {
        let number = |object: &Value| object.pointer(field).and_then(Value::as_i64).unwrap_or(0);
        match (&self.change.old, &self.change.new) {
            (Some(old), Some(new)) => number(new) - number(old),
            _ => 0,
        }
    }
}
