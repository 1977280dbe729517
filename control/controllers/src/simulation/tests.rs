//! Several controllers take turns on one application, each with the faults of
//! [`Simulation::settle`].

use super::*;
use crate::cluster::fixture::at;
use crate::{ControllersConfig, controllers};

/// Settles every key of every controller, until a whole round writes nothing.
fn settle_all(simulation: &mut Simulation) {
    let controllers = controllers(&ControllersConfig::default());
    for _ in 0..30 {
        let before = (simulation.version, simulation.census());
        for controller in &controllers {
            let mut keys = Vec::new();
            for change in simulation.cluster.all_objects() {
                controller.affected(&simulation.cluster, &change, &mut keys);
            }
            for key in std::collections::BTreeSet::from_iter(keys) {
                simulation.settle(controller.as_ref(), &key);
            }
        }
        if (simulation.version, simulation.census()) == before {
            return;
        }
    }
    panic!("the controllers do not settle");
}

#[test]
fn an_application_is_created_updated_and_collected_despite_crashes_and_stale_leaders() {
    let (key, metadata, labels) = (
        Key::new("a", "web"),
        json!({"name": "web", "namespace": "a"}),
        json!({"app": "web"}),
    );
    let template = |image| json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": image}]}});
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let deployment = json!({"replicas": 3, "selector": {"matchLabels": labels}, "template": template("1"), "strategy": strategy});
    let service = json!({"type": "LoadBalancer", "selector": labels, "ports": [{"port": 80, "targetPort": 80}]});
    let node = json!({"conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    let mut simulation = Simulation::new([
        json!({"kind": "Namespace", "metadata": {"name": "a"}}),
        json!({"kind": "Node", "metadata": {"name": "n"}, "status": node}),
        json!({"kind": "Deployment", "metadata": metadata, "spec": deployment}),
        json!({"kind": "Service", "metadata": {"name": "web", "namespace": "a", "uid": "service"}, "spec": service}),
    ]);
    let images = |simulation: &Simulation| {
        String::from_iter(
            simulation
                .cluster
                .pods
                .iter()
                .filter_map(|pod| pod.spec.as_ref()?.containers[0].image.clone()),
        )
    };
    settle_all(&mut simulation);
    assert_eq!(images(&simulation), "111");
    assert_eq!(
        (
            simulation.cluster.service_accounts.len(),
            simulation.cluster.endpoints.len()
        ),
        (1, 1)
    );

    simulation.edit(
        &Resource::DEPLOYMENT,
        &key,
        &json!({"spec": {"template": template("2")}}),
    );
    settle_all(&mut simulation);
    assert_eq!(images(&simulation), "222");

    simulation.now = at(60);
    simulation.cluster.idle_until(simulation.now);
    simulation
        .cluster
        .record_removal(&Resource::DEPLOYMENT, &key, "uid-web", simulation.now);
    settle_all(&mut simulation);
    assert_eq!(images(&simulation), "");

    let node = simulation.get(&Resource::NODE, &Key::cluster("n")).unwrap();
    assert_eq!(
        node["status"]["conditions"][0]["status"], "Unknown",
        "the node is dead"
    );

    let balancer = &simulation.get(&Resource::SERVICE, &key).unwrap()["status"]["loadBalancer"];
    assert_eq!(
        balancer["ingress"][0]["ip"], "192.0.2.1",
        "without a ready node, the Service keeps its port"
    );
}

#[test]
fn a_namespace_is_cleaned_up_and_emptied() {
    let named = |name| json!({"name": name, "namespace": "a"});
    let mut token = named("token");
    token["annotations"] = json!({"kubernetes.io/service-account.name": "default"});
    let finished = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    let mut simulation = Simulation::new([
        json!({"kind": "Namespace", "metadata": {"name": "a"}, "spec": {"finalizers": ["kubernetes"]}}),
        json!({"kind": "Secret", "metadata": token, "type": "kubernetes.io/service-account-token"}),
        json!({"kind": "Job", "metadata": named("job"), "spec": {"template": {}, "ttlSecondsAfterFinished": 0}, "status": finished}),
        json!({"kind": "PersistentVolumeClaim", "metadata": named("claim"), "spec": {}}),
        json!({"kind": "Pod", "metadata": named("pod"), "spec": {"containers": []}}),
    ]);
    settle_all(&mut simulation);
    assert_eq!(simulation.cluster.jobs.len(), 0);
    assert!(
        simulation
            .get(&Resource::SECRET, &Key::new("a", "token"))
            .unwrap()["data"]["token"]
            .is_string()
    );

    let key = Key::cluster("a");
    simulation.edit(
        &Resource::NAMESPACE,
        &key,
        &json!({"metadata": {"deletionTimestamp": at(0).to_string()}}),
    );
    settle_all(&mut simulation);
    assert_eq!(simulation.census(), [0; 7]);
    assert_eq!(
        simulation.get(&Resource::NAMESPACE, &key).unwrap()["spec"]["finalizers"],
        json!([])
    );
}
