//! The history of objects: who changed what and when, and how to get an earlier version back.
//!
//! The store's own revisions will not do: they are compacted after minutes, and do not know the
//! user. So each write stores a [`record`] in its own transaction. A record has only the fields
//! that changed ([`delta`]), which keeps writes cheap; whole versions are computed backwards from
//! the present object ([`restore`]).
//!
//! A deleted object needs more than its content to work again ([`identity`]), and one [`mistake`]
//! can span many objects. Records go by age and size ([`erasure`]), and the history knows each
//! [`gap`] that this leaves.
//!
//! This module is pure, and has the messages of `/kontiki/v1/history` and `/kontiki/v1/undo`. The
//! API server writes in `api/recorder.rs`, reads in `api/past.rs`, and decides who may see what in
//! `http/history.rs`.

pub mod delta;
pub(crate) mod erasure;
pub mod gap;
pub(crate) mod identity;
pub(crate) mod mistake;
pub(crate) mod record;
pub(crate) mod restore;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use k8s_openapi::jiff::Timestamp;
use kontiki_controllers::ControllersConfig;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::gap::Gap;
use crate::known::CoreResource;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    Created,
    Updated,
    /// Marked for deletion; finalizers or a grace period keep it for now.
    Deleting,
    Deleted,
}

impl Verb {
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated => "updated",
            Self::Deleting => "deleting",
            Self::Deleted => "deleted",
        }
    }
}

/// What a write did. Stored as JSON, so new fields need defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Write {
    pub verb: Verb,
    pub user: String,
    pub api_version: String,
    pub kind: String,
    /// How long the request took from its arrival through admission.
    pub admission_us: u64,
    /// The fields that changed; for a deletion, the whole object.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub before: Value,
    /// This is not stored for a creation. The history of a single object fills it in.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub after: Value,
    /// Why the fields are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<String>,
    /// Answers leave it out.
    #[serde(default, skip_serializing_if = "Provenance::is_empty")]
    pub provenance: Provenance,
}

/// What only undo reads of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Provenance {
    /// The uid of a deleted object.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
    /// The `managedFields` that the write found, if it changed them or deleted the object.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) managers: Vec<Value>,
    /// Whether a deleted Pod or Job had run to its end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_finished: bool,
    /// The versions that the write took back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) undoes: Vec<i64>,
}

impl Provenance {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Marks the request by which an undo writes.
#[derive(Clone, Debug)]
pub(crate) struct Restoration {
    pub undoes: Vec<i64>,
    /// The body has the `managedFields` to store, so the undo itself owns no field.
    pub has_managers: bool,
    /// The uid of the new object, if a volume is already reserved for it.
    pub uid: Option<String>,
}

impl Write {
    /// Whether a controller, the scheduler or a node wrote, rather than a person or a program of
    /// theirs.
    pub fn is_automatic(&self) -> bool {
        is_component(&self.user)
    }
}

/// The other accounts of `kube-system` belong to add-ons and pipelines, which act for people.
pub(crate) fn is_component(user: &str) -> bool {
    static CONTROLLERS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
        let controllers = kontiki_controllers::controllers(&ControllersConfig::default());
        let accounts = controllers.iter().map(|controller| controller.name());
        // Only the names include the controller that needs a signer.
        accounts.chain(kontiki_controllers::names()).collect()
    });

    match user.strip_prefix("system:serviceaccount:kube-system:") {
        Some(account) => CONTROLLERS.contains(account),
        None => ["system:apiserver", "system:kube-", "system:node:"]
            .iter()
            .any(|prefix| user.starts_with(prefix)),
    }
}

/// The object that a change belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// `pods` or `deployments.apps`. Requests may name it as kubectl does, such as `deploy`.
    pub resource: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl Subject {
    /// The namespace in which access to the object is authorized. As in the API, a Namespace is
    /// within itself.
    pub(crate) fn scope(&self) -> &str {
        if CoreResource::parse(&self.resource) == Some(CoreResource::Namespaces) {
            &self.name
        } else {
            &self.namespace
        }
    }

    pub(crate) fn is_secret(&self) -> bool {
        CoreResource::parse(&self.resource) == Some(CoreResource::Secrets)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The `resourceVersion` that the write gave the object.
    pub version: i64,
    /// The end of admission, by the clock of the server that wrote.
    pub time: Timestamp,
    pub subject: Subject,
    pub write: Write,
}

/// The answer of `GET /kontiki/v1/history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Changes {
    /// Oldest first.
    pub changes: Vec<Change>,
    /// Older changes match too.
    pub is_truncated: bool,
    /// The store's revision before the read. `history/next?after=` waits for a later change.
    pub revision: i64,
    /// Whether the cluster keeps no history.
    pub is_off: bool,
}

/// The answer of `POST /kontiki/v1/history/forget`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forgotten {
    pub subject: Subject,
    /// The number of its changes.
    pub count: usize,
}

/// The state that an undo goes back to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Point {
    /// The object before its deletion, or without the last change that was not automatic.
    #[default]
    Previous,
    /// The object as this version left it.
    At(i64),
    /// The object as this version found it.
    Before(i64),
}

/// The body of `POST /kontiki/v1/undo`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoRequest {
    pub subject: Subject,
    #[serde(default)]
    pub point: Point,
    /// [`Undo::basis`] of the preview that the user has agreed to. Without it, this is that
    /// preview, and a dry run.
    pub basis: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    pub subject: Subject,
    pub kind: String,
    /// `null` if the object does not exist.
    pub present: Value,
    pub restored: Value,
    /// Whether the two differ, which masked values may not show.
    pub changes: bool,
    /// What does not come back.
    pub caveats: Vec<String>,
    /// The version of the object's newest change.
    pub basis: i64,
}

/// The body of `POST /kontiki/v1/undo/mistake`, which changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mistake {
    /// The last deletion of an object, with all that it took along.
    Deletion(Subject),
    /// All that one user has changed. An empty `namespace` is the whole cluster.
    User {
        name: String,
        since: Timestamp,
        namespace: String,
    },
}

/// How to take a [`Mistake`] back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Recovery {
    /// In their order, each with what it will do.
    pub steps: Vec<(Step, Undo)>,
    pub left_out: Vec<LeftOut>,
    /// There are changes beside these that the caller may not read.
    pub has_hidden: bool,
    /// Whether it concerns other objects than the one that a [`Mistake::Deletion`] names.
    pub has_cascade: bool,
    /// Where parts of the mistake may be missing, which are then in neither list.
    #[serde(default)]
    pub gaps: Vec<Gap>,
    /// What else the search for those parts has not covered.
    #[serde(default)]
    pub caveats: Vec<String>,
}

/// The body of `POST /kontiki/v1/undo/step`, which answers with an [`Undo`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub subject: Subject,
    /// The changes to take back. Those of others stay.
    pub versions: Vec<i64>,
    /// The step is refused if a user has changed the object after this version. Controllers may:
    /// they fill a restored namespace, for example.
    pub basis: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    pub subject: Subject,
    pub kind: String,
    pub why: String,
}

#[cfg(test)]
mod tests {
    use kontiki_auth::authentication::user::component;

    use super::*;

    #[test]
    fn only_the_controllers_among_the_accounts_of_kube_system_are_components() {
        for name in [
            "namespace-controller",
            "generic-garbage-collector",
            "certificate-controller",
            "ingress-controller",
            kontiki_controllers::autoscaler::NAME,
        ] {
            assert!(is_component(&component(name).name), "{name}");
        }
        assert!(!is_component("system:serviceaccount:kube-system:deployer"));
    }
}
