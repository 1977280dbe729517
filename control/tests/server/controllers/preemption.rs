//! Preemptors that compete while their victims terminate. The node has no agent, so no victim ends.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_eventually::eventually;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::test_cluster::TestCluster;
use super::{pods, reasons};

#[tokio::test]
async fn a_pod_that_loses_its_nomination_preempts_another_victim() {
    // The taint of a silent node would retry all pods.
    let cluster = TestCluster::start(|config| config.node_grace = Duration::from_hours(1)).await;
    let room = json!({"cpu": "2", "pods": "10"});
    let status = json!({"capacity": room, "allocatable": room});
    let node = json!({"metadata": {"name": "n1"}, "status": status});
    cluster.create_cluster_scoped::<Node>(node).await;
    for victim in ["v1", "v2"] {
        create(&cluster, victim, None).await;
        await_text(&cluster, victim, r#""nodeName":"n1""#).await;
    }

    create(&cluster, "high", Some("system-cluster-critical")).await;
    eventually("the preemption is complete", async || {
        reasons(&cluster).await.iter().any(|it| it == "Preempted")
    })
    .await;
    await_victims(&cluster, 1).await;

    // A new label causes one more attempt, after which the pod waits for a change of the cluster.
    let relabel = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    let api = cluster.api::<Pod>();
    api.patch("high", &PatchParams::default(), &relabel)
        .await
        .unwrap();
    await_text(&cluster, "high", "not eligible due to a terminating pod").await;

    // This pod takes the room of the victim that is terminating already.
    create(&cluster, "highest", Some("system-node-critical")).await;

    await_victims(&cluster, 2).await;
    for name in ["high", "highest"] {
        await_text(&cluster, name, r#""nominatedNodeName":"n1""#).await;
    }
}

async fn create(cluster: &TestCluster, name: &str, class: Option<&str>) {
    let resources = json!({"requests": {"cpu": "1"}});
    let spec = json!({
        "priorityClassName": class,
        "tolerations": [{"operator": "Exists"}],
        "containers": [{"name": "c", "image": "busybox", "resources": resources}],
    });
    let pod = json!({"metadata": {"name": name}, "spec": spec});
    cluster.create::<Pod>(pod).await;
}

async fn await_text(cluster: &TestCluster, name: &str, text: &str) {
    eventually(&format!("the pod {name} has {text}"), async || {
        let pod = cluster.api::<Pod>().get(name).await.unwrap();
        json!(pod).to_string().contains(text)
    })
    .await;
}

async fn await_victims(cluster: &TestCluster, count: usize) {
    eventually(&format!("{count} pods are terminating"), async || {
        let all = pods(cluster, "").await.into_iter();
        all.filter_map(|pod| pod.metadata.deletion_timestamp)
            .count()
            == count
    })
    .await;
}
