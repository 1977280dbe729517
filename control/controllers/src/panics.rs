//! The Events that report a controller's panic on the object that caused it.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_informers::cache::Change;
use kontiki_informers::ownership::Vertex;
use kontiki_informers::panics::{PANIC_REASON, contained};
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, with_kinds};
use kontiki_rules::events::EventRecord;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;

/// Makes the Event for a panic while the controller worked on a key.
///
/// Keys have no kind, and a Deployment often has the name of its Service. The object is the one
/// whose change would make the controller work on this key.
pub(super) fn of_key(
    cluster: &Cluster,
    controller: &dyn Controller,
    key: &Key,
) -> Option<EventRecord> {
    let mut namesakes = Vec::new();
    macro_rules! collect {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
            $(namesakes.extend(cluster.$field.get(key).map(|found| {
                Changed::$variant(Change { old: None, new: Some(Arc::clone(found)) })
            }));)*
        };
    }
    with_kinds!(collect);

    let leads_to_key = |change: &&Changed| {
        let mut keys = Vec::new();
        contained(|| controller.affected(cluster, change, &mut keys));
        keys.contains(key)
    };
    match namesakes.iter().find(leads_to_key) {
        Some(change) => of_change(controller, change),
        // The garbage collector's keys are uids. Secrets and custom resources are only in the
        // graph.
        None => {
            let named = || {
                cluster
                    .graph
                    .in_namespace(&key.namespace)
                    .find(|vertex| vertex.key == *key)
            };
            Some(event(
                controller,
                reference(cluster.graph.get(&key.name).or_else(named)?),
            ))
        }
    }
}

/// Makes the Event for a panic while the controller looked at a change.
pub(super) fn of_change(controller: &dyn Controller, change: &Changed) -> Option<EventRecord> {
    macro_rules! about {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
            match change {
                $(Changed::$variant(change) => object::reference(&$resource, change.object().as_ref()),)*
                Changed::Vertex(change) => reference(change.object()),
                _ => return None,
            }
        };
    }
    Some(event(controller, with_kinds!(about)))
}

fn reference(vertex: &Vertex) -> ObjectReference {
    ObjectReference {
        api_version: Some(vertex.resource.api_version()),
        kind: Some(vertex.resource.kind.to_string()),
        namespace: Some(vertex.key.namespace.clone()).filter(|namespace| !namespace.is_empty()),
        name: Some(vertex.key.name.clone()),
        uid: Some(vertex.uid.to_string()),
        ..ObjectReference::default()
    }
}

fn event(controller: &dyn Controller, about: ObjectReference) -> EventRecord {
    let component = controller.name();
    let message = format!(
        "{component} panicked on this object and skipped it; this is a bug, see the server's log"
    );
    EventRecord {
        about,
        component,
        warning: true,
        reason: PANIC_REASON,
        message,
    }
}
