use kontiki_informers::action::{Action, Failure};
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::resource::Served;
use kontiki_informers::watched::Watched;
use serde_json::{Value, json};

use super::*;
use crate::cluster::fixture::{at, stamp};
use crate::cluster::scales::ScaleRead;
use crate::simulation::{Simulation, ready};

fn objects(spec: &Value) -> Vec<Value> {
    let mut spec = spec.clone();
    spec["selector"] = json!({"matchLabels": {"app": "db"}});
    let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": []}});
    let set = json!({"replicas": 5, "selector": {}, "template": template});
    let mut objects = vec![
        json!({"kind": "PodDisruptionBudget", "metadata": {"name": "db", "namespace": "a", "generation": 1}, "spec": spec}),
        json!({"kind": "StatefulSet", "metadata": {"name": "db", "namespace": "a"}, "spec": set}),
    ];
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "uid-db", "controller": true});
    objects.extend((0..4).map(|number| {
        let metadata = json!({
            "name": format!("db-{number}"), "namespace": "a", "labels": {"app": "db"}, "ownerReferences": [owner],
        });
        let mut pod = json!({"kind": "Pod", "metadata": metadata, "spec": {"containers": []}});
        ready(&mut pod);
        pod
    }));
    objects
}

/// `healthy/desired/expected allowed`.
fn status(simulation: &mut Simulation) -> String {
    let key = Key::new("a", "db");
    simulation.settle(&Budgets, &key);
    let status = simulation.get(&KIND, &key).unwrap()["status"].clone();
    let number = |field: &str| status[field].as_i64().unwrap_or_default();
    let (healthy, desired) = (number("currentHealthy"), number("desiredHealthy"));
    format!(
        "{healthy}/{desired}/{} {}",
        number("expectedPods"),
        number("disruptionsAllowed")
    )
}

#[test]
fn the_status_counts_healthy_pods_and_those_that_the_owner_wants() {
    for (spec, expected) in [
        (json!({"minAvailable": 2}), "4/2/4 2"),
        (json!({"minAvailable": "50%"}), "4/3/5 1"),
        (json!({"maxUnavailable": 1}), "4/4/5 0"),
        (json!({"maxUnavailable": "40%"}), "4/3/5 1"),
    ] {
        assert_eq!(
            status(&mut Simulation::new(objects(&spec))),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn the_conditions_of_others_stay() {
    let other = json!({
        "type": "example.com/Audited", "status": "True", "reason": "Done", "message": "yes",
        "lastTransitionTime": "2020-01-01T00:00:00Z",
    });
    let mut all = objects(&json!({"minAvailable": 2}));
    let budget = all
        .iter_mut()
        .find(|it| it["kind"] == "PodDisruptionBudget");
    budget.unwrap()["status"] = json!({"conditions": [other]});

    let mut simulation = Simulation::new(all);
    assert_eq!(status(&mut simulation), "4/2/4 2");
    let budget = simulation.get(&KIND, &Key::new("a", "db")).unwrap();
    assert_eq!(budget["status"]["conditions"][1], other);
}

#[test]
fn an_evicted_pod_does_not_count_until_its_deletion_is_overdue() {
    let mut simulation = Simulation::new(objects(&json!({"minAvailable": 2})));
    status(&mut simulation);
    let evicted = json!({"status": {"disruptionsAllowed": 1, "disruptedPods": {"db-0": stamp(0)}}});
    simulation.edit(&KIND, &Key::new("a", "db"), &evicted);
    assert_eq!(status(&mut simulation), "3/2/4 1");
    simulation.now = at(121);
    assert_eq!(status(&mut simulation), "4/2/4 2");
}

#[test]
fn nothing_is_allowed_if_the_owner_is_unknown() {
    let mut all = objects(&json!({"maxUnavailable": 1}));
    all[2]["metadata"]["ownerReferences"][0]["uid"] = "of-a-namesake".into();
    let mut simulation = Simulation::new(all);
    assert_eq!(status(&mut simulation), "0/0/0 0");
    let budget = simulation.get(&KIND, &Key::new("a", "db")).unwrap();
    assert_eq!(budget["status"]["conditions"][0]["reason"], "SyncFailed");
}

/// Shows this version of a custom resource with the uid `custom`.
fn put_custom_owner(simulation: &mut Simulation, version: &str) {
    let Simulation { cluster, now, .. } = simulation;
    let resource = Resource {
        group: "example.org".into(),
        ..Resource::STATEFUL_SET
    };
    let served = Served {
        resource: resource.clone(),
        watchable: true,
        deletable: true,
    };
    cluster.feed(Watched::Kinds(vec![served]), *now);

    let metadata =
        json!({"name": "db", "namespace": "a", "uid": "custom", "resourceVersion": version});
    let event = WatchEvent::Apply(serde_json::from_value(metadata).unwrap());
    cluster.feed(Watched::Other(resource, event), *now);
}

/// The status after any planned read of a `scale` has got this answer.
fn status_with_scale(simulation: &mut Simulation, answer: Result<i32, &str>) -> String {
    let Simulation { cluster, now, .. } = simulation;
    let key = Key::new("a", "db");
    let plan = Budgets.reconcile(cluster, &key, &Attempt::default(), *now);

    for owner in plan.scale_reads {
        let replicas = answer.map_err(|why| ReadError {
            path: owner.target().path(),
            failure: Failure::NoResponse(why.to_owned()),
        });
        let changed = cluster.record_scale(ScaleRead { owner, replicas }, *now);
        let mut keys = Vec::new();
        Budgets.affected(cluster, &changed[0], &mut keys);
        assert!(keys.contains(&key));
    }
    status(simulation)
}

#[test]
fn a_budget_follows_the_scale_of_a_custom_resource() {
    let mut all = objects(&json!({"maxUnavailable": 1}));
    for pod in &mut all[2..] {
        pod["metadata"]["ownerReferences"][0]["uid"] = "custom".into();
    }
    let mut simulation = Simulation::new(all);

    for (second, version, answer, expected) in [
        (0, "1", Ok(4), "4/3/4 1"),
        (0, "1", Err("not asked"), "4/3/4 1"),
        (0, "2", Err("unavailable"), "4/3/4 0"),
        (14, "2", Ok(3), "4/3/4 0"),
        (15, "2", Ok(3), "4/2/3 2"),
    ] {
        simulation.now = at(second);
        put_custom_owner(&mut simulation, version);
        assert_eq!(status_with_scale(&mut simulation, answer), expected);
    }

    let Simulation { cluster, now, .. } = &mut simulation;
    cluster.feed(Watched::Kinds(Vec::new()), *now);
    assert!(cluster.scales.is_empty());
}

#[test]
fn events_explain_a_surprising_status() {
    let ordinary = objects(&json!({"maxUnavailable": 1}));
    let mut unmanaged = ordinary.clone();
    unmanaged[2]["metadata"]["ownerReferences"] = Value::Null;
    let mut overdue = ordinary.clone();
    overdue[0]["status"] = json!({"disruptedPods": {"db-0": stamp(-121), "db-1": stamp(0)}});

    for (objects, expected) in [
        (&ordinary[..], ""),
        (&ordinary[..1], "NoPods"),
        (&unmanaged, "UnmanagedPods"),
        (&overdue, "NotDeleted"),
    ] {
        let cluster = Cluster::default().with(objects.to_vec());
        let plan = Budgets.reconcile(&cluster, &Key::new("a", "db"), &Attempt::default(), at(0));
        let reasons = plan.actions().filter_map(|action| match action {
            Action::Event(event) => Some(event.reason),
            _ => None,
        });
        assert_eq!(reasons.collect::<String>(), expected);
    }
}
