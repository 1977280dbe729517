//! Bugs that the simulation must find. They alter a leader's messages, so the product has no hooks.

use kontiki_informers::cache::WatchEvent;
use kontiki_kinds::verbs::set_meta;
use serde_json::Value;

use super::api::Request;

#[derive(Clone, Copy, Debug)]
pub(super) enum Bug {
    DeletionWithoutPreconditions,
    PatchWithoutVersion,
    JobNamesPodsAtRandom,
    /// An owner that is not cached counts as deleted.
    OwnerIsNotLookedUp,
    RelistKeepsDeletedObjects,
}

impl Bug {
    pub(super) const ALL: [Self; 5] = [
        Self::DeletionWithoutPreconditions,
        Self::PatchWithoutVersion,
        Self::JobNamesPodsAtRandom,
        Self::OwnerIsNotLookedUp,
        Self::RelistKeepsDeletedObjects,
    ];

    pub(super) fn alter_request(self, request: &mut Request) {
        let body = &mut request.body;
        match (self, request.method.as_str(), request.sender) {
            (Self::DeletionWithoutPreconditions, "DELETE", _) => {
                body["preconditions"] = Value::Null
            }
            (Self::PatchWithoutVersion, "PATCH", _) => set_meta(body, "resourceVersion", None),
            (Self::JobNamesPodsAtRandom, "POST", "job-controller") => {
                set_meta(body, "name", None);
                set_meta(body, "generateName", Some("web-".into()));
            }
            (Self::OwnerIsNotLookedUp, "GET", "generic-garbage-collector") => {
                request.key.name = "nobody".into();
            }
            _ => {}
        }
    }

    pub(super) fn alter_relist(self, events: &mut Vec<WatchEvent<Value>>) {
        if let Self::RelistKeepsDeletedObjects = self {
            let applied = events.drain(..).filter_map(|event| match event {
                WatchEvent::InitApply(object) => Some(WatchEvent::Apply(object)),
                _ => None,
            });
            *events = applied.collect();
        }
    }
}
