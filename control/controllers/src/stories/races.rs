//! Races that have several correct ends, in Kubernetes too.
//!
//! If a step has had one and ends in another state, the rest of the story is not compared. The
//! invariants still hold.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use kontiki_informers::cache::Change;
use kontiki_schema::typed::metadata;
use serde_json::Value;

use super::api::Request;

const DAEMONS: &str = "daemon-set-controller";

/// What has happened in one step.
#[derive(Default)]
pub(super) struct Races {
    removed_names: BTreeSet<String>,
    /// The uids of owners with a pod that has the name of a removed one.
    name_reusers: BTreeSet<String>,
    /// The uids of objects that have had several owners.
    shared: BTreeSet<String>,
    /// The uids of ReplicaSets that their Deployment has scaled down.
    shrunk: BTreeSet<String>,
    has_deleted_daemon: bool,
    pub has_occurred: bool,
}

impl Races {
    /// A rollout of daemons stops at the first refused pod, however many old ones it has deleted.
    pub(super) fn observe_refusal(&mut self, request: &Request) {
        self.has_occurred |=
            self.has_deleted_daemon && request.sender == DAEMONS && request.method == "POST";
    }

    pub(super) fn observe(&mut self, request: &Request, change: &Change<Value>) {
        let object = metadata(change.object());
        let mut owners = object.owner_references().iter().map(|it| it.uid());

        if change.new.is_none() {
            self.removed_names.insert(object.name().into());
        }
        if let Some(old) = &change.old
            && metadata(old).owner_references().iter().count() > 1
        {
            self.shared.insert(object.uid().into());
        }

        let is_replication = request.sender.starts_with("replica");
        match request.method.as_str() {
            "POST" if is_replication && self.removed_names.contains(object.name()) => {
                self.name_reusers.extend(owners.map(String::from));
            }
            // Two leaders have replaced a pod under different names. The surplus is then taken from
            // the least useful pods, which may be older ones.
            "DELETE" if is_replication => {
                self.has_occurred |= owners.any(|uid| self.name_reusers.contains(uid));
            }
            "DELETE" if request.sender == DAEMONS => self.has_deleted_daemon = true,
            // One cascade has reached two owners. The first may have released the object already.
            "DELETE" if request.sender == "generic-garbage-collector" => {
                self.has_occurred |= self.shared.contains(object.uid());
            }
            // Proportional scaling has shrunk a set that the rollout grows again. Its pods survive if
            // the ReplicaSet controller was slower.
            "PATCH" if request.sender == "deployment-controller" => {
                let replicas = |set: &Value| set["spec"]["replicas"].as_i64();
                match replicas(change.object()).cmp(&change.old.as_deref().and_then(replicas)) {
                    Ordering::Less => _ = self.shrunk.insert(object.uid().into()),
                    Ordering::Greater => self.has_occurred |= self.shrunk.contains(object.uid()),
                    Ordering::Equal => {}
                }
            }
            _ => {}
        }
    }
}
