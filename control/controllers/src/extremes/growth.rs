//! The work that a change causes does not grow with unrelated objects, in any controller or the
//! scheduler.
//!
//! An application is the example of every kind, and what the controllers make of it. Its neighbours
//! are copies with other names and labels, in the same namespace. Work is counted as keys that are
//! queued, and objects that queries visit.

use std::sync::Arc;

use expect_test::expect;
use kontiki_informers::VISITS;
use kontiki_informers::cache::Change;
use kontiki_informers::object::Object;

use super::*;

/// The name of the examples.
const OWN: &str = "web";

fn world(neighbours: usize) -> World {
    let mut world = World::ordinary();
    let examples = world.stored.clone();
    for neighbour in 0..neighbours {
        for (target, object) in examples.iter().filter(|(target, _)| target.key.name == OWN) {
            let copy = object
                .to_string()
                .replace(OWN, &format!("other{neighbour}"));
            world.put(&target.resource, serde_json::from_str(&copy).unwrap());
        }
    }

    let metadata = json!({"name": "web-outside", "namespace": "default", "uid": "outside"});
    let spec = json!({"type": "LoadBalancer", "selector": {"app": OWN}, "ports": [{"port": 80}]});
    world.put(
        &Resource::SERVICE,
        json!({"metadata": metadata, "spec": spec}),
    );
    world.reconcile(world.cluster.all_objects());
    world
}

/// The creation, an update and the deletion of each object of the application.
fn changes(cluster: &Cluster) -> Vec<(&'static str, Changed)> {
    fn of<K>(object: &Arc<K>) -> [Change<K>; 3] {
        let change = |old: bool, new: bool| Change {
            old: old.then(|| object.clone()),
            new: new.then(|| object.clone()),
        };
        [change(false, true), change(true, true), change(true, false)]
    }

    let mut all = Vec::new();
    macro_rules! collect {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
            $(for change in cluster.$field.iter().filter(|it| !it.name().contains("other")).flat_map(of) {
                all.push((stringify!($variant), Changed::$variant(change)));
            })*
        };
    }
    with_kinds!(collect);

    for change in cluster
        .graph
        .iter()
        .filter(|vertex| vertex.key.name.contains(OWN))
        .flat_map(of)
    {
        all.push(("object", Changed::Vertex(change)));
    }
    all
}

/// Counts the work by controller, and by the kind whose change it follows or `reconcile`.
fn work(world: &World) -> BTreeMap<(&'static str, &'static str), usize> {
    let mut work = BTreeMap::new();
    let changes = changes(&world.cluster);
    let mut all = controllers(&ControllersConfig::default());
    all.push(Box::new(certificate_request::CertificateRequests));
    for controller in all {
        let mut own = BTreeSet::new();
        for (name, change) in &changes {
            let mut keys = Vec::new();
            VISITS.set(0);
            controller.affected(&world.cluster, change, &mut keys);
            *work.entry((controller.name(), *name)).or_default() += VISITS.get() + keys.len();
            own.extend(keys.into_iter().filter(|key| !key.name.contains("other")));
        }

        VISITS.set(0);
        for key in own {
            controller.reconcile(&world.cluster, &key, &Attempt::default(), world.now);
        }
        *work.entry((controller.name(), "reconcile")).or_default() += VISITS.get();
    }
    work
}

#[test]
fn only_work_that_concerns_all_objects_of_a_kind_grows_with_them() {
    let few = work(&world(1));
    let many = work(&world(3));
    let mut growing: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for ((controller, cause), _) in many
        .iter()
        .filter(|(what, work)| few.get(*what) < Some(*work))
    {
        growing.entry(controller).or_default().push(cause);
    }
    let lines = growing
        .iter()
        .map(|(controller, causes)| format!("{controller}: {}\n", causes.join(", ")));

    // Volumes grow with the claims that are still pending, and the autoscaler because its selector
    // names no value.
    expect![[r#"
        attachdetach-controller: CSIDriver
        clusterrole-aggregation-controller: ClusterRole, reconcile
        daemon-set-controller: Node, reconcile
        horizontal-pod-autoscaler: reconcile
        ingress-controller: IngressClass, Node, reconcile
        persistent-volume-binder: Node, PersistentVolume, StorageClass
        resourcequota-controller: object, reconcile
        service-controller: reconcile
        serviceaccount-token-controller: ServiceAccount
        volumeattributesclass-protection-controller: PersistentVolume, PersistentVolumeClaim, reconcile
    "#]]
    .assert_eq(&String::from_iter(lines));
}

#[test]
fn the_scheduler_reads_only_the_services_of_a_pod() {
    let cluster = world(3).cluster;
    let mut view = ClusterView::default();
    cluster.services.iter().for_each(|service| {
        drop(
            view.owners
                .services
                .feed(WatchEvent::Apply(service.clone())),
        )
    });
    let pod = serde_json::from_value(
        json!({"metadata": {"namespace": "default", "labels": {"app": OWN}}}),
    )
    .unwrap();
    VISITS.set(0);

    assert!(view.owners.selector(&pod).is_some());
    assert_eq!(VISITS.get(), 2);
}
