use expect_test::expect;
use kontiki_informers::resource::Target;

use super::*;

/// Nodes with so many CPUs each.
fn cluster(cpus: &[u32]) -> Sandbox {
    let mut sandbox = Sandbox::new(k8s_openapi::jiff::Timestamp::now());
    sandbox
        .create(
            &Resource::NAMESPACE,
            "",
            json!({"metadata": {"name": "default"}}),
        )
        .unwrap();
    for (number, cpu) in (1..).zip(cpus) {
        let status = json!({"allocatable": {"cpu": cpu.to_string(), "pods": "100"}});
        let metadata = json!({"name": format!("n{number}"), "uid": format!("n{number}")});
        sandbox.put(
            &Resource::NODE,
            json!({"metadata": metadata, "status": status}),
        );
    }
    sandbox
}

/// A workload whose pods request one CPU.
fn workload(name: &str, replicas: u32) -> Value {
    let container = json!({"name": "c", "image": "v1", "resources": {"requests": {"cpu": "1"}}});
    let template =
        json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}});
    let selector = json!({"matchLabels": {"app": name}});
    let spec = json!({"replicas": replicas, "minReadySeconds": 30, "selector": selector, "template": template});
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Changes the image of the workload `web`. Its defaults stay, as in the answer to a dry run.
fn update(sandbox: &mut Sandbox, resource: &Resource, replicas: u32) {
    let mut object = sandbox
        .get(&Target::new(resource.clone(), "default", "web"))
        .unwrap();
    object["spec"]["replicas"] = replicas.into();
    object["spec"]["template"]["spec"]["containers"][0]["image"] = "v2".into();
    object["metadata"]["generation"] = 2.into();
    sandbox.put(resource, object);
}

/// Runs until nothing happens, and tells what did. Generated names of pods are left out.
fn settle(sandbox: &mut Sandbox) -> String {
    let mut plan = Plan::default();
    Simulation::new(sandbox).run(&mut plan);
    let nodes = |pods: &mut dyn Iterator<Item = &Placement>| {
        let mut nodes =
            Vec::from_iter(pods.map(|pod| pod.node.as_deref().unwrap_or("-").to_owned()));
        nodes.sort();
        nodes.join(" ")
    };
    let workloads = plan.workloads.iter().map(
        |Workload {
             title,
             created,
             deleted,
             preempted,
         }| {
            let (created, deleted) = (nodes(&mut created.iter()), nodes(&mut deleted.iter()));
            format!(
                "{title}: +[{created}] -[{deleted}] preempted [{}]",
                nodes(&mut preempted.iter().map(|(pod, _)| pod))
            )
        },
    );
    let problems = plan
        .problems
        .iter()
        .map(|line| line.split('"').step_by(2).collect::<Vec<_>>().join("…"));
    workloads
        .chain(problems)
        .chain(plan.notes)
        .map(|line| line + "\n")
        .collect()
}

#[test]
fn a_rollout_replaces_every_pod() {
    for resource in [Resource::DEPLOYMENT, Resource::STATEFUL_SET] {
        let mut sandbox = cluster(&[4]);
        sandbox
            .create(&resource, "default", workload("web", 3))
            .unwrap();
        assert_eq!(
            settle(&mut sandbox),
            format!(
                "{} default/web: +[n1 n1 n1] -[] preempted []\n",
                resource.kind
            )
        );
        update(&mut sandbox, &resource, 2);
        assert_eq!(
            settle(&mut sandbox),
            format!(
                "{} default/web: +[n1 n1] -[n1 n1 n1] preempted []\n",
                resource.kind
            )
        );
    }
}

#[test]
fn a_rollout_without_room_for_its_surge_is_stuck() {
    let mut sandbox = cluster(&[1, 1]);
    sandbox
        .create(&Resource::DEPLOYMENT, "default", workload("web", 2))
        .unwrap();
    settle(&mut sandbox);
    update(&mut sandbox, &Resource::DEPLOYMENT, 2);
    expect![[r#"
        Deployment default/web: 1 pod would not fit: 0/2 nodes are available: 2 Insufficient cpu.
    "#]]
    .assert_eq(&settle(&mut sandbox));
}

#[test]
fn a_pod_of_higher_priority_preempts_and_its_victim_finds_no_room() {
    let mut sandbox = cluster(&[2]);
    sandbox
        .create(&Resource::DEPLOYMENT, "default", workload("low", 2))
        .unwrap();
    settle(&mut sandbox);
    let classes = sandbox::consulted()
        .find(|resource| resource.kind == "PriorityClass")
        .unwrap();
    sandbox
        .create(
            &classes,
            "",
            json!({"metadata": {"name": "high"}, "value": 10}),
        )
        .unwrap();
    let mut high = workload("high", 1);
    high["spec"]["template"]["spec"]["priorityClassName"] = "high".into();
    sandbox
        .create(&Resource::DEPLOYMENT, "default", high)
        .unwrap();

    expect![[r#"
        Deployment default/high: +[n1] -[] preempted []
        Deployment default/low: +[] -[] preempted [n1]
        Deployment default/low: 1 pod would not fit: 0/1 nodes are available: 1 Insufficient cpu.
    "#]]
    .assert_eq(&settle(&mut sandbox));
}

#[test]
fn pods_beyond_a_quota_are_refused() {
    let mut sandbox = cluster(&[8]);
    let quota = json!({"metadata": {"name": "small"}, "spec": {"hard": {"requests.cpu": "2"}}});
    sandbox
        .create(&Resource::RESOURCE_QUOTA, "default", quota)
        .unwrap();
    sandbox.count(&Resource::POD, "default", &[]);
    sandbox
        .create(&Resource::DEPLOYMENT, "default", workload("web", 3))
        .unwrap();

    expect![[r#"
        Deployment default/web: +[n1 n1] -[] preempted []
        Deployment default/web: a Pod would be refused: pods … is forbidden: exceeded quota: small, requested: requests.cpu=1, used: requests.cpu=2, limited: requests.cpu=2
    "#]].assert_eq(&settle(&mut sandbox));
}
