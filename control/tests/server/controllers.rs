//! End-to-end tests of the controllers and the scheduler, with a real etcd, the real API server and
//! fake nodes.
//!
//! xtask: slow

mod devices;
mod fake_node;
mod policies;
mod preemption;
mod test_cluster;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Endpoints, Event, Namespace, Pod, ReplicationController};
use kontiki_eventually::eventually;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PropagationPolicy};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use self::fake_node::FakeNode;
use self::test_cluster::TestCluster;

fn controller(name: &str, replicas: i32) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ReplicationController",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"app": name},
            "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "busybox"}]}},
        },
    })
}

fn job(name: &str, outcome: &str, spec: Value) -> Value {
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {"template": {
            "metadata": {"annotations": {fake_node::OUTCOME: outcome}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "busybox"}]},
        }},
    });
    for (key, value) in spec.as_object().unwrap() {
        job["spec"][key] = value.clone();
    }
    job
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|s| s.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions
            .into_iter()
            .any(|c| c.type_ == "Ready" && c.status == "True")
}

fn node_of(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|s| s.node_name.as_deref())
        .unwrap_or_default()
}

async fn pods(cluster: &TestCluster, selector: &str) -> Vec<Pod> {
    cluster
        .api::<Pod>()
        .list(&ListParams::default().labels(selector))
        .await
        .unwrap()
        .items
}

async fn reasons(cluster: &TestCluster) -> Vec<String> {
    let events = cluster
        .api::<Event>()
        .list(&ListParams::default())
        .await
        .unwrap();
    events.into_iter().filter_map(|e| e.reason).collect()
}

fn condition(job: &Job, kind: &str) -> Option<String> {
    let conditions = job
        .status
        .iter()
        .flat_map(|s| s.conditions.iter().flatten());
    conditions
        .into_iter()
        .find(|c| c.type_ == kind && c.status == "True")
        .map(|c| c.reason.clone().unwrap_or_default())
}

#[tokio::test]
async fn a_replication_controller_maintains_and_deletes_its_pods() {
    let cluster = TestCluster::start(|_| {}).await;
    let _nodes = [
        FakeNode::start(&cluster, "n1").await,
        FakeNode::start(&cluster, "n2").await,
    ];
    let service = json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    cluster
        .create::<k8s_openapi::api::core::v1::Service>(service)
        .await;
    cluster
        .create::<ReplicationController>(controller("web", 4))
        .await;
    eventually("four pods are ready, two on each node", async || {
        let pods = pods(&cluster, "app=web").await;
        let on = |node: &str| {
            pods.iter()
                .filter(|p| is_ready(p) && node_of(p) == node)
                .count()
        };
        pods.len() == 4 && on("n1") == 2 && on("n2") == 2
    })
    .await;
    let rcs = cluster.api::<ReplicationController>();
    eventually("the status reports four ready pods", async || {
        let status = rcs.get("web").await.unwrap().status.unwrap_or_default();
        (
            status.replicas,
            status.ready_replicas,
            status.available_replicas,
        ) == (4, Some(4), Some(4))
    })
    .await;
    eventually("the service has four addresses", async || {
        let endpoints = cluster
            .api::<Endpoints>()
            .get_opt("web")
            .await
            .unwrap()
            .unwrap_or_default();
        endpoints
            .subsets
            .iter()
            .flatten()
            .flat_map(|s| s.addresses.iter().flatten())
            .count()
            == 4
    })
    .await;

    let victim = pods(&cluster, "app=web").await[0].name_any();
    cluster
        .api::<Pod>()
        .delete(&victim, &DeleteParams::default())
        .await
        .unwrap();
    eventually("a deleted pod is replaced", async || {
        let pods = pods(&cluster, "app=web").await;
        pods.len() == 4 && pods.iter().all(|p| is_ready(p) && p.name_any() != victim)
    })
    .await;

    let scale = Patch::Merge(json!({"spec": {"replicas": 1}}));
    rcs.patch("web", &PatchParams::default(), &scale)
        .await
        .unwrap();
    eventually("the controller scales down", async || {
        pods(&cluster, "app=web").await.len() == 1
    })
    .await;
    rcs.delete("web", &DeleteParams::background())
        .await
        .unwrap();
    eventually("its pods are deleted", async || {
        pods(&cluster, "app=web").await.is_empty()
    })
    .await;
    let reasons = reasons(&cluster).await;
    for reason in ["SuccessfulCreate", "SuccessfulDelete", "Scheduled"] {
        assert!(
            reasons.iter().any(|r| r == reason),
            "{reason} in {reasons:?}"
        );
    }
}

#[tokio::test]
async fn foreground_deletion_deletes_dependents_and_orphaning_keeps_them() {
    let cluster = TestCluster::start(|_| {}).await;
    let _node = FakeNode::start(&cluster, "n1").await;
    for (name, policy, left) in [
        ("fore", PropagationPolicy::Foreground, 0),
        ("orph", PropagationPolicy::Orphan, 2),
    ] {
        cluster
            .create::<ReplicationController>(controller(name, 2))
            .await;
        let selector = format!("app={name}");
        eventually("two pods are ready", async || {
            pods(&cluster, &selector)
                .await
                .iter()
                .filter(|p| is_ready(p))
                .count()
                == 2
        })
        .await;
        let options = DeleteParams {
            propagation_policy: Some(policy),
            ..DeleteParams::default()
        };
        let rcs = cluster.api::<ReplicationController>();
        rcs.delete(name, &options).await.unwrap();
        eventually("the controller is gone", async || {
            rcs.get_opt(name).await.unwrap().is_none()
        })
        .await;
        let rest = pods(&cluster, &selector).await;
        assert_eq!(rest.len(), left, "{name}");
        assert!(rest.iter().all(|p| p.owner_references().is_empty()));
    }
}

#[tokio::test]
async fn jobs_complete_fail_and_expire() {
    let cluster =
        TestCluster::start(|config| config.job_backoff = std::time::Duration::from_millis(50))
            .await;
    let _node = FakeNode::start(&cluster, "n1").await;
    let jobs = cluster.api::<Job>();
    cluster
        .create::<Job>(job(
            "plain",
            "Succeeded",
            json!({"parallelism": 2, "completions": 5}),
        ))
        .await;
    cluster
        .create::<Job>(job(
            "indexed",
            "Succeeded",
            json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3}),
        ))
        .await;
    cluster
        .create::<Job>(job("failing", "Failed", json!({"backoffLimit": 2})))
        .await;
    cluster
        .create::<Job>(job(
            "brief",
            "Succeeded",
            json!({"ttlSecondsAfterFinished": 0}),
        ))
        .await;
    eventually("five pods have succeeded", async || {
        let job = jobs.get("plain").await.unwrap();
        condition(&job, "Complete").is_some() && job.status.unwrap().succeeded == Some(5)
    })
    .await;
    eventually("every index has succeeded", async || {
        let job = jobs.get("indexed").await.unwrap();
        condition(&job, "Complete").is_some()
            && job.status.unwrap().completed_indexes.as_deref() == Some("0-2")
    })
    .await;
    eventually("the third failure exceeds the backoff limit", async || {
        let job = jobs.get("failing").await.unwrap();
        condition(&job, "Failed").as_deref() == Some("BackoffLimitExceeded")
            && job.status.unwrap().failed == Some(3)
    })
    .await;
    eventually(
        "the job with a TTL of 0 and its pods are deleted",
        async || {
            jobs.get_opt("brief").await.unwrap().is_none()
                && pods(&cluster, "job-name=brief").await.is_empty()
        },
    )
    .await;
    for pod in pods(&cluster, "").await {
        assert!(
            pod.finalizers().is_empty(),
            "{} still has finalizers",
            pod.name_any()
        );
    }
    let succeeded = pods(&cluster, "job-name=plain").await.len();

    assert_eq!(succeeded, 5, "no surplus pods were created");
}

#[tokio::test]
async fn pods_of_a_failed_node_are_replaced_on_another() {
    let cluster = TestCluster::start(|config| {
        config.node_grace = std::time::Duration::from_secs(2);
        config.force_remove_after = Some(std::time::Duration::ZERO);
    })
    .await;
    let nodes = [
        FakeNode::start(&cluster, "n1").await,
        FakeNode::start(&cluster, "n2").await,
    ];
    let mut web = controller("web", 2);
    web["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 1.into();
    cluster.create::<ReplicationController>(web).await;
    eventually("both nodes run a pod", async || {
        let pods = pods(&cluster, "app=web").await;
        ["n1", "n2"]
            .iter()
            .all(|n| pods.iter().any(|p| is_ready(p) && node_of(p) == *n))
    })
    .await;
    let [failing, _running] = nodes;
    failing.fail().await;
    eventually(
        "two pods are ready on the other node, and none is left on the failed one",
        async || {
            let pods = pods(&cluster, "app=web").await;
            pods.len() == 2 && pods.iter().all(|p| is_ready(p) && node_of(p) == "n2")
        },
    )
    .await;
    let reasons = reasons(&cluster).await;
    for reason in ["NodeNotReady", "TaintManagerEviction"] {
        assert!(
            reasons.iter().any(|r| r == reason),
            "{reason} in {reasons:?}"
        );
    }
    let back = FakeNode::start(&cluster, "n1").await;
    eventually("the taints of a returning node are removed", async || {
        back.taints().await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_deleted_namespace_is_emptied_and_removed() {
    let cluster = TestCluster::start(|_| {}).await;
    let _node = FakeNode::start(&cluster, "n1").await;
    cluster
        .create_cluster_scoped::<Namespace>(json!({"metadata": {"name": "brief"}}))
        .await;
    let rcs: Api<ReplicationController> = Api::namespaced(cluster.client(), "brief");
    eventually(
        "the namespace has a service account and the CA certificate",
        async || {
            let accounts: Api<k8s_openapi::api::core::v1::ServiceAccount> =
                Api::namespaced(cluster.client(), "brief");
            let maps: Api<k8s_openapi::api::core::v1::ConfigMap> =
                Api::namespaced(cluster.client(), "brief");
            let map = maps.get_opt("kube-root-ca.crt").await.unwrap();
            accounts.get_opt("default").await.unwrap().is_some()
                && map.is_some_and(|m| m.data.unwrap()["ca.crt"].contains("BEGIN"))
        },
    )
    .await;
    rcs.create(
        &kube::api::PostParams::default(),
        &serde_json::from_value(controller("web", 3)).unwrap(),
    )
    .await
    .unwrap();
    let pods: Api<Pod> = Api::namespaced(cluster.client(), "brief");
    let all = ListParams::default();
    eventually("three pods are ready", async || {
        pods.list(&all)
            .await
            .unwrap()
            .iter()
            .filter(|p| is_ready(p))
            .count()
            == 3
    })
    .await;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    namespaces
        .delete("brief", &DeleteParams::default())
        .await
        .unwrap();
    eventually("the namespace is gone", async || {
        namespaces.get_opt("brief").await.unwrap().is_none()
    })
    .await;

    assert!(
        pods.list(&all).await.unwrap().items.is_empty()
            && rcs.list(&all).await.unwrap().items.is_empty()
    );
}

#[tokio::test]
async fn no_request_of_a_controller_is_refused_when_many_namespaces_are_deleted() {
    let cluster = TestCluster::start(|_| {}).await;
    let names: Vec<String> = (0..40).map(|number| format!("n{number}")).collect();
    for name in &names {
        let namespace = json!({"metadata": {"name": name, "labels": {"brief": "true"}}});
        cluster.create_cluster_scoped::<Namespace>(namespace).await;
    }

    let namespaces: Api<Namespace> = Api::all(cluster.client());
    let options = DeleteParams::default();
    let deletions = names.iter().map(|name| namespaces.delete(name, &options));
    futures::future::try_join_all(deletions).await.unwrap();
    let brief = ListParams::default().labels("brief");
    eventually("the namespaces are gone", async || {
        namespaces.list(&brief).await.unwrap().items.is_empty()
    })
    .await;

    let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
    let metrics = cluster.client().request_text(request).await.unwrap();
    let refused: Vec<&str> = metrics
        .lines()
        .filter(|line| line.starts_with("apiserver_flowcontrol_rejected_requests_total"))
        .collect();
    assert!(!refused.is_empty(), "{metrics}");
    assert!(
        refused.iter().all(|line| line.ends_with(" 0")),
        "{refused:#?}"
    );
}

#[tokio::test]
async fn an_unschedulable_pod_reports_why_and_is_retried() {
    let cluster = TestCluster::start(|_| {}).await;
    let _node = FakeNode::start(&cluster, "n1").await;
    let pod = json!({
        "metadata": {"name": "picky"},
        "spec": {"nodeSelector": {"kubernetes.io/hostname": "n2"}, "containers": [{"name": "c", "image": "busybox"}]},
    });
    cluster.create::<Pod>(pod).await;
    let expected = "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector. \
        preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.";
    eventually("the condition reports why", async || {
        let pod = cluster.api::<Pod>().get("picky").await.unwrap();
        let conditions = pod.status.unwrap().conditions.unwrap_or_default();
        conditions.iter().any(|c| {
            c.type_ == "PodScheduled"
                && c.status == "False"
                && c.message.as_deref() == Some(expected)
        })
    })
    .await;
    let _second = FakeNode::start(&cluster, "n2").await;
    eventually("the pod is assigned to the new node", async || {
        node_of(&cluster.api::<Pod>().get("picky").await.unwrap()) == "n2"
    })
    .await;

    assert!(
        reasons(&cluster)
            .await
            .iter()
            .any(|r| r == "FailedScheduling")
    );
}

#[tokio::test]
async fn a_pod_follows_another_to_its_node() {
    let cluster = TestCluster::start(|_| {}).await;
    let _nodes = [
        FakeNode::start(&cluster, "n1").await,
        FakeNode::start(&cluster, "n2").await,
    ];
    let term = json!({"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": "kubernetes.io/hostname"});
    let near = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let containers = json!([{"name": "c", "image": "busybox"}]);
    let web =
        json!({"metadata": {"name": "web"}, "spec": {"affinity": near, "containers": containers}});
    cluster.create::<Pod>(web).await;
    eventually("nothing is near the first pod", async || {
        let web = cluster.api::<Pod>().get("web").await.unwrap();
        let condition = web
            .status
            .unwrap()
            .conditions
            .unwrap_or_default()
            .into_iter()
            .find(|c| c.type_ == "PodScheduled");
        condition.is_some_and(|c| {
            c.message
                .unwrap_or_default()
                .contains("2 node(s) didn't match pod affinity rules")
        })
    })
    .await;
    let labels = json!({"app": "db"});
    cluster
        .create::<Pod>(json!({"metadata": {"name": "db", "labels": labels}, "spec": {"containers": containers}}))
        .await;
    eventually("both pods have the same node", async || {
        let node = node_of(&cluster.api::<Pod>().get("web").await.unwrap()).to_owned();
        !node.is_empty() && node_of(&cluster.api::<Pod>().get("db").await.unwrap()) == node
    })
    .await;
}

#[tokio::test]
async fn an_important_pod_takes_the_place_of_another() {
    let cluster = TestCluster::start(|_| {}).await;
    let _node = FakeNode::start(&cluster, "n1").await;
    let pod = |name: &str, class: Option<&str>| {
        let container =
            json!({"name": "c", "image": "busybox", "resources": {"requests": {"cpu": "5"}}});
        json!({"metadata": {"name": name}, "spec": {"priorityClassName": class, "containers": [container]}})
    };
    cluster.create::<Pod>(pod("batch", None)).await;
    eventually("the first pod has a node", async || {
        node_of(&cluster.api::<Pod>().get("batch").await.unwrap()) == "n1"
    })
    .await;
    cluster
        .create::<Pod>(pod("urgent", Some("system-cluster-critical")))
        .await;
    eventually("the important pod has the node", async || {
        node_of(&cluster.api::<Pod>().get("urgent").await.unwrap()) == "n1"
    })
    .await;

    assert!(
        cluster
            .api::<Pod>()
            .get_opt("batch")
            .await
            .unwrap()
            .is_none()
    );
    assert!(
        reasons(&cluster)
            .await
            .iter()
            .any(|reason| reason == "Preempted")
    );
}

// xtask: alone
#[tokio::test]
async fn a_pending_pod_is_bound_without_delay() {
    let cluster = TestCluster::start(|_| {}).await;
    let _node = FakeNode::start(&cluster, "n1").await;
    let mut times = Vec::new();
    for number in 0..20 {
        let name = format!("p{number}");
        let is_bound = cluster
            .wait_for_pod(&name, |pod| !node_of(pod).is_empty())
            .await;
        let started = std::time::Instant::now();
        let spec = json!({"containers": [{"name": "c", "image": "busybox"}]});
        cluster
            .create::<Pod>(json!({"metadata": {"name": name}, "spec": spec}))
            .await;
        is_bound.await.unwrap();
        times.push(started.elapsed());
    }
    times.sort();
    tracing::info!(fastest = ?times[0], median = ?times[10], slowest = ?times[19], "time from creation to binding");

    // A delay in the code would slow down every pod, whereas a busy machine only affects some.
    assert!(
        times[0] < std::time::Duration::from_millis(100),
        "{times:?}"
    );
}

#[tokio::test]
async fn concurrent_controllers_create_no_duplicates() {
    let cluster = TestCluster::start(|_| {}).await;
    let second = cluster.start_more_controllers();
    let _nodes = [
        FakeNode::start(&cluster, "n1").await,
        FakeNode::start(&cluster, "n2").await,
    ];
    let created = cluster.count_created_pods();
    for round in 0..5 {
        cluster
            .create::<ReplicationController>(controller(&format!("web{round}"), 4))
            .await;
        cluster
            .create::<Job>(job(
                &format!("sum{round}"),
                "Succeeded",
                json!({"parallelism": 2, "completions": 3}),
            ))
            .await;
    }
    for round in 0..5 {
        eventually("four pods are ready", async || {
            let pods = pods(&cluster, &format!("app=web{round}")).await;
            pods.len() == 4 && pods.iter().all(is_ready)
        })
        .await;
        eventually("the job is complete", async || {
            let job = cluster
                .api::<Job>()
                .get(&format!("sum{round}"))
                .await
                .unwrap();
            condition(&job, "Complete").is_some()
        })
        .await;
    }
    assert_eq!(
        created.stop().await,
        5 * (4 + 3),
        "no surplus pods were created"
    );
    second.stop().await;
}
