use kontiki_informers::action::Failure;
use kontiki_informers::cache::Change;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::resource::Served;
use kontiki_informers::watched::Watched;
use serde_json::json;

use super::*;
use crate::cluster::fixture::{NOW, now};

fn terminating() -> Value {
    json!({
        "kind": "Namespace",
        "metadata": {"name": "a", "deletionTimestamp": NOW},
        "spec": {"finalizers": ["kubernetes"]},
        "status": {"phase": "Terminating"},
    })
}

fn object(kind: &str, name: &str, is_terminating: bool) -> Value {
    let mut object = json!({"kind": kind, "metadata": {"name": name, "namespace": "a"}, "spec": {"containers": [], "template": {}}});
    if is_terminating {
        object["metadata"]["deletionTimestamp"] = NOW.into();
        object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    }
    object
}

fn decided(objects: impl IntoIterator<Item = Value>) -> Vec<String> {
    let mut cluster = Cluster::default().with(objects);
    cluster.namespaced_kinds = Some(vec![Resource::POD, Resource::EVENT]);
    let plan = Namespaces.reconcile(&cluster, &Key::cluster("a"), &Attempt::default(), now());
    let lines = plan.actions().map(|action| match action {
        Action::Delete { target, .. } => format!("delete {}", target.key.name),
        Action::RequireEmpty { resource, .. } => format!("require no {}", resource.plural),
        Action::Finalize { object, .. } => {
            format!("finalize with {}", object["spec"]["finalizers"])
        }
        Action::Patch { patch, .. } => {
            let conditions = patch["status"]["conditions"].as_array().unwrap();
            assert_eq!(conditions.len(), 5, "those that do not hold are listed too");
            conditions
                .iter()
                .filter(|c| c["status"] == "True")
                .map(|c| c["message"].as_str().unwrap())
                .collect::<Vec<_>>()
                .join("; ")
        }
        other => panic!("unexpected {other:?}"),
    });
    lines.collect()
}

#[test]
fn an_active_namespace_is_ignored() {
    let active = json!({"kind": "Namespace", "metadata": {"name": "a"}, "spec": {"finalizers": ["kubernetes"]}});
    assert!(decided([active, object("Pod", "p", false)]).is_empty());
}

#[test]
fn a_conflict_keeps_the_last_failure() {
    let written = |namespace: &Value, last: Failure| {
        let cluster = Cluster::default().with([namespace.clone(), object("Pod", "p", false)]);
        let attempt = Attempt {
            failures: 1,
            last: Some(last),
        };
        let plan = Namespaces.reconcile(&cluster, &Key::cluster("a"), &attempt, now());
        plan.actions().find_map(|action| match action {
            Action::Patch { patch, .. } => Some(patch["status"]["conditions"].clone()),
            _ => None,
        })
    };
    let mut namespace = terminating();
    let conditions = written(&namespace, Failure::NoResponse("timeout".into())).unwrap();
    assert_eq!(conditions[2]["reason"], "ContentDeletionFailed");
    namespace["status"]["conditions"] = conditions;

    assert_eq!(written(&namespace, Failure::Conflict(String::new())), None);
    let cleared = written(&namespace, Failure::StillExists(String::new())).unwrap();
    assert_eq!(cleared[2]["reason"], "ContentDeleted");
}

#[test]
fn pods_are_deleted_before_other_objects() {
    let job = object("Job", "j", false);
    assert_eq!(
        decided([terminating(), object("Pod", "p", false), job.clone()]),
        ["delete p"]
    );
    assert_eq!(decided([terminating(), job]), ["delete j"]);
}

#[test]
fn remaining_objects_are_reported_and_not_deleted_twice() {
    let message = "Some resources are remaining: pods. has 1 resource instances; Some content in the namespace has finalizers \
        remaining: example.com/hold in 1 resource instances";
    assert_eq!(
        decided([
            terminating(),
            object("Pod", "p", true),
            object("Job", "j", false)
        ]),
        [message]
    );
}

#[test]
fn an_empty_namespace_is_finalized_once_the_api_confirms_it() {
    let mut held_by_others = terminating();
    held_by_others["spec"]["finalizers"] = json!(["kubernetes", "example.com/more"]);
    let expected = [
        "require no pods",
        "require no events",
        "finalize with [\"example.com/more\"]",
    ];
    assert_eq!(decided([held_by_others]), expected);
}

#[test]
fn a_deleted_object_triggers_its_terminating_namespace() {
    let mut cluster = Cluster::default().with([terminating(), object("Pod", "p", false)]);
    let changed = cluster.record_removal(&Resource::POD, &Key::new("a", "p"), "uid-p", now());
    let mut keys = Vec::new();
    changed
        .iter()
        .for_each(|c| Namespaces.affected(&cluster, c, &mut keys));
    assert_eq!(keys, [Key::cluster("a")]);
}

#[test]
fn an_object_that_begins_to_terminate_updates_the_conditions() {
    let cluster = Cluster::default().with([terminating(), object("Pod", "p", false)]);
    let old = cluster
        .graph
        .iter()
        .find(|vertex| vertex.key.name == "p")
        .unwrap();
    for is_terminating in [false, true] {
        let new = Vertex {
            terminating: is_terminating,
            ..Vertex::clone(old)
        };
        let mut keys = Vec::new();
        Namespaces.affected(
            &cluster,
            &Changed::Vertex(Change {
                old: Some(old.clone()),
                new: Some(new.into()),
            }),
            &mut keys,
        );
        assert_eq!(keys.len(), usize::from(is_terminating));
    }
}

#[test]
fn objects_of_a_read_only_kind_do_not_hold_a_namespace() {
    let metadata = json!({"name": "a", "deletionTimestamp": now().to_string()});
    let namespace =
        json!({"kind": "Namespace", "metadata": metadata, "spec": {"finalizers": ["kubernetes"]}});
    let mut cluster = Cluster::default().with([namespace]);

    let read_only = Served {
        resource: Resource::SECRET,
        watchable: true,
        deletable: false,
    };
    cluster.feed(Watched::Kinds(vec![read_only]), now());
    let object = json!({"name": "s", "namespace": "a", "uid": "s"});
    let event = WatchEvent::Apply(serde_json::from_value(object).unwrap());
    cluster.feed(Watched::Other(Resource::SECRET, event), now());

    let plan = Namespaces.reconcile(&cluster, &Key::cluster("a"), &Attempt::default(), now());
    assert!(matches!(
        plan.actions().next(),
        Some(Action::Finalize { .. })
    ));
}
