use kontiki_informers::cache::WatchEvent;
use kontiki_informers::resource::{Resource, Served};
use kontiki_informers::watched::Watched;
use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{NOW, at, now};

fn owner(kind: &str, name: &str, blocks: bool) -> Value {
    let api_version = if kind == "Job" { "batch/v1" } else { "v1" };
    json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": format!("uid-{name}"), "blockOwnerDeletion": blocks})
}

fn object(kind: &str, name: &str, owners: &[Value]) -> Value {
    let mut object = json!({
        "kind": kind,
        "metadata": {"name": name, "ownerReferences": owners},
        "spec": {"containers": [], "template": {}},
    });
    if kind != "Node" {
        object["metadata"]["namespace"] = "a".into();
    }
    object
}

fn terminating(mut object: Value, finalizer: &str) -> Value {
    object["metadata"]["deletionTimestamp"] = NOW.into();
    object["metadata"]["finalizers"] = json!([finalizer]);
    object
}

fn decided(cluster: &Cluster, name: &str) -> Vec<String> {
    let plan = GarbageCollector.reconcile(
        cluster,
        &Key::cluster(format!("uid-{name}")),
        &Attempt::default(),
        now(),
    );
    plan.actions()
        .map(|action| match action {
            Action::Delete {
                target,
                propagation,
                resource_version,
                ..
            } => {
                assert_eq!(resource_version.as_deref(), Some("1"));
                format!("delete {} {:?}", target.key.name, propagation.unwrap())
            }
            Action::Patch { target, patch, .. } => {
                let metadata = &patch["metadata"];
                assert_eq!(metadata["resourceVersion"], "1");
                let names = |field: &str| {
                    metadata.get(field).map(|list| {
                        list.as_array()
                            .into_iter()
                            .flatten()
                            .map(|v| v["name"].as_str().or(v.as_str()).unwrap())
                            .collect::<Vec<_>>()
                            .join(",")
                    })
                };
                match (names("ownerReferences"), names("finalizers")) {
                    (Some(owners), None) => format!("{} owned by [{owners}]", target.key.name),
                    (None, Some(finalizers)) => {
                        format!("{} finalized by [{finalizers}]", target.key.name)
                    }
                    other => panic!("unexpected {other:?}"),
                }
            }
            Action::RequireAbsent { target, uid } => format!("require no {} {uid}", target.path()),
            Action::Event(event) => format!("event {}", event.reason),
            other => panic!("unexpected {other:?}"),
        })
        .collect()
}

#[test]
fn an_object_with_a_living_owner_is_kept() {
    let rc = object("ReplicationController", "rc", &[]);
    let pod = object("Pod", "p", &[owner("ReplicationController", "rc", true)]);
    assert!(decided(&Cluster::default().with([rc, pod]), "p").is_empty());
}

#[test]
fn the_api_confirms_the_absence_of_an_unknown_owner() {
    let pod = object("Pod", "p", &[owner("Job", "j", true)]);
    let expected = [
        "require no /apis/batch/v1/namespaces/a/jobs/j uid-j",
        "delete p Background",
    ];
    assert_eq!(decided(&Cluster::default().with([pod]), "p"), expected);
}

#[test]
fn dependents_of_a_deleted_owner_are_deleted() {
    let pod = object("Pod", "p", &[owner("Job", "j", true)]);
    let mut cluster = Cluster::default().with([object("Job", "j", &[]), pod]);
    assert!(decided(&cluster, "p").is_empty());
    let changed = cluster.record_removal(&Resource::JOB, &Key::new("a", "j"), "uid-j", now());
    let mut keys = Vec::new();
    changed
        .iter()
        .for_each(|c| GarbageCollector.affected(&cluster, c, &mut keys));
    assert_eq!(keys, [Key::cluster("uid-p")]);
    assert_eq!(decided(&cluster, "p"), ["delete p Background"]);
}

#[test]
fn a_new_object_with_the_name_of_the_owner_is_not_the_owner() {
    let mut recreated = object("Job", "j", &[]);
    recreated["metadata"]["uid"] = "uid-recreated".into();
    let pod = object("Pod", "p", &[owner("Job", "j", true)]);
    assert_eq!(
        decided(&Cluster::default().with([recreated, pod]), "p")
            .last()
            .unwrap(),
        "delete p Background"
    );
}

#[test]
fn one_living_owner_suffices_and_absent_ones_are_removed() {
    let rc = object("ReplicationController", "rc", &[]);
    let pod = object(
        "Pod",
        "p",
        &[
            owner("ReplicationController", "rc", true),
            owner("Job", "j", false),
        ],
    );
    let expected = [
        "require no /apis/batch/v1/namespaces/a/jobs/j uid-j",
        "p owned by [rc]",
    ];

    assert_eq!(decided(&Cluster::default().with([rc, pod]), "p"), expected);
}

#[test]
fn an_owner_of_an_unknown_kind_is_assumed_to_exist() {
    let pod = object(
        "Pod",
        "p",
        &[owner("Sprocket", "s", true), owner("Job", "j", true)],
    );
    assert!(decided(&Cluster::default().with([pod]), "p").is_empty());
}

#[test]
fn a_cluster_scoped_object_can_own_a_namespaced_one() {
    let lease = object("Lease", "n", &[owner("Node", "node", true)]);
    let cluster = Cluster::default().with([object("Node", "node", &[]), lease.clone()]);
    assert!(decided(&cluster, "n").is_empty());
    assert_eq!(
        decided(&Cluster::default().with([lease]), "n")[0],
        "require no /api/v1/nodes/node uid-node"
    );
}

#[test]
fn an_owner_in_another_namespace_is_invalid() {
    let mut rc = object("ReplicationController", "rc", &[]);
    rc["metadata"]["namespace"] = "b".into();
    let pod = object("Pod", "p", &[owner("ReplicationController", "rc", true)]);
    assert_eq!(
        decided(&Cluster::default().with([rc, pod]), "p"),
        ["event OwnerRefInvalidNamespace", "delete p Background"]
    );
}

#[test]
fn a_foreground_deletion_deletes_all_dependents_and_waits_for_the_blocking_ones() {
    let rc = terminating(
        object("ReplicationController", "rc", &[]),
        "foregroundDeletion",
    );
    let blocking = object("Pod", "p", &[owner("ReplicationController", "rc", true)]);
    let not_blocking = object("Pod", "q", &[owner("ReplicationController", "rc", false)]);
    let cluster = Cluster::default().with([rc.clone(), blocking, not_blocking.clone()]);

    assert_eq!(
        decided(&cluster, "rc"),
        ["delete p Background", "delete q Background"]
    );
    assert!(
        decided(&cluster, "p").is_empty(),
        "deleted when the owner is reconciled"
    );
    assert_eq!(
        decided(&Cluster::default().with([rc, not_blocking]), "rc"),
        ["delete q Background", "rc finalized by []"]
    );
}

#[test]
fn a_dependent_with_another_owner_is_kept() {
    let rc = terminating(
        object("ReplicationController", "rc", &[]),
        "foregroundDeletion",
    );
    let shared = object(
        "Pod",
        "p",
        &[
            owner("ReplicationController", "rc", true),
            owner("Job", "j", true),
        ],
    );
    assert_eq!(
        decided(
            &Cluster::default().with([rc, object("Job", "j", &[]), shared]),
            "rc"
        ),
        ["p owned by [j]"]
    );
}

#[test]
fn orphaning_removes_the_references_before_the_finalizer() {
    let rc = terminating(object("ReplicationController", "rc", &[]), "orphan");
    let pod = object("Pod", "p", &[owner("ReplicationController", "rc", true)]);
    let cluster = Cluster::default().with([rc, pod]);
    assert_eq!(
        decided(&cluster, "rc"),
        ["p owned by []", "rc finalized by []"]
    );
    assert!(decided(&cluster, "p").is_empty());
}

#[test]
fn an_owner_counts_as_deleted_when_a_list_lacks_it_but_not_when_its_kind_vanishes() {
    let kinds = || {
        Watched::Kinds(vec![Served {
            resource: Resource::SECRET,
            watchable: true,
            deletable: true,
        }])
    };
    let secrets = |event| Watched::Other(Resource::SECRET, event);
    let after = |events: Vec<Watched>| {
        let mut cluster =
            Cluster::default().with([object("Pod", "p", &[owner("Secret", "s", false)])]);
        let secret =
            serde_json::from_value(json!({"name": "s", "namespace": "a", "uid": "uid-s"})).unwrap();
        for event in [kinds(), secrets(WatchEvent::Apply(secret))]
            .into_iter()
            .chain(events)
        {
            cluster.feed(event, now());
        }
        decided(&cluster, "p")
    };

    assert_eq!(
        after(vec![
            secrets(WatchEvent::Init),
            secrets(WatchEvent::InitDone)
        ]),
        ["delete p Background"]
    );
    assert_eq!(after(vec![Watched::Kinds(Vec::new())]), [""; 0]);
}

#[test]
fn foreground_deletion_of_a_cycle_ends() {
    let pod = |name, of| terminating(object("Pod", name, &[owner("Pod", of, true)]), FOREGROUND);
    let steps =
        |objects: &[Value], name| decided(&Cluster::default().with(objects.to_vec()), name).len();

    assert_eq!(steps(&[pod("a", "a")], "a"), 1);
    assert_eq!(
        steps(&[pod("a", "c"), pod("b", "a"), pod("c", "b")], "a"),
        1
    );
    assert_eq!(
        steps(&[pod("a", "elsewhere"), pod("b", "a"), pod("c", "b")], "a"),
        0,
        "a chain is waited for"
    );
}

#[test]
fn a_cluster_scoped_object_with_a_namespaced_owner_is_never_collected() {
    let node = object("Node", "n", &[owner("Job", "j", true)]);
    let job = object("Job", "j", &[]);
    let warning = ["event OwnerRefInvalidNamespace"];

    let mut cluster = Cluster::default().with([node.clone(), job.clone()]);
    assert_eq!(decided(&cluster, "n"), warning);
    cluster.record_removal(&Resource::JOB, &Key::new("a", "j"), "uid-j", now());
    assert_eq!(decided(&cluster, "n"), warning);

    let cluster = Cluster::default().with([node, terminating(job, FOREGROUND)]);
    assert_eq!(decided(&cluster, "j"), ["j finalized by []"]);
}

#[test]
fn a_foreground_deletion_respects_other_owners_that_are_not_cached() {
    let shared_with = |kind| {
        let job = terminating(object("Job", "j", &[]), FOREGROUND);
        let owners = [owner("Job", "j", true), owner(kind, "x", false)];
        decided(
            &Cluster::default().with([job, object("Pod", "p", &owners)]),
            "j",
        )
    };

    assert_eq!(shared_with("Sprocket"), ["p owned by [x]"]);
    assert_eq!(
        shared_with("Node"),
        ["require no /api/v1/nodes/x uid-x", "delete p Background"]
    );
}

#[test]
fn a_kind_that_cannot_be_listed_delays_deletions_only_for_a_while() {
    let unlisted = Watched::Kinds(vec![Served {
        resource: Resource::SECRET,
        watchable: true,
        deletable: true,
    }]);

    for finalizer in [FOREGROUND, ORPHAN] {
        for (since_s, expected) in [(-29, &[][..]), (-30, &["j finalized by []"])] {
            let job = terminating(object("Job", "j", &[]), finalizer);
            let mut cluster = Cluster::default().with([job]);
            cluster.feed(unlisted.clone(), at(since_s));
            // Each discovery names the kind again.
            cluster.feed(unlisted.clone(), now());

            assert_eq!(decided(&cluster, "j"), expected);
        }
    }
}
