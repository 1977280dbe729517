//! `kontiki bench api`: latency, throughput and memory of the control plane. Nodes exist only as objects.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::cluster::{Cluster, Process, memory};
use super::{PODS, Scale, concurrently, one_by_one, pod, rate, report};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const NODES: &str = "/api/v1/nodes";
const IDLE_MS: u32 = 5000;

pub(crate) async fn run(scale: Scale) -> Result<()> {
    // Each watcher has its own connection.
    kontiki_connections::raise_descriptor_limit();
    let start = || Cluster::start(&["--agents=0", "--node-grace=86400"]);
    {
        let cluster = start().await?;
        idle(&cluster, scale).await?;
        requests(&cluster, scale).await?;
        fan_out(&cluster, scale).await?;
        scheduling(&cluster, scale).await?;
    }
    definitions(&start().await?, scale).await?;
    fill(&start().await?, scale).await
}

async fn idle(cluster: &Cluster, scale: Scale) -> Result<()> {
    let interval = Duration::from_millis(scale.of(IDLE_MS).into());
    let sample = || cluster.servers.iter().map(Process::usage).collect::<Result<Vec<_>>>();
    // The first interval still has the work of starting up.
    tokio::time::sleep(interval).await;
    let before = sample()?;
    tokio::time::sleep(interval).await;
    let used_us = sample()?.into_iter().zip(before).map(|(after, before)| after.cpu_us() - before.cpu_us());
    let percent: Vec<String> = used_us.map(|used| format!("{:.1}", used / 1e4 / interval.as_secs_f64())).collect();
    report("CPU of idle servers", percent.join(", ") + " % of a core");
    report("memory of idle servers", memory(&cluster.servers)?);
    Ok(())
}

async fn requests(cluster: &Cluster, scale: Scale) -> Result<()> {
    let create = async |number| {
        let mut pod = pod(&format!("unscheduled-{number}"));
        pod["spec"]["schedulerName"] = "nobody".into();
        cluster.create(PODS, &pod).await
    };
    let count = scale.of(1000);
    one_by_one("create a pod", count, create).await?;
    one_by_one("get a pod", count, async |number| cluster.get(&format!("{PODS}/unscheduled-{number}")).await).await
}

async fn fan_out(cluster: &Cluster, scale: Scale) -> Result<()> {
    cluster.create(CONFIG_MAPS, &config_map("watched")).await?;
    let mut watches = Vec::new();
    for _ in 0..scale.of(1000) {
        let mut watch = cluster.watch(CONFIG_MAPS, "metadata.name=watched").await?;
        watch.event().await?;
        watches.push(watch);
    }
    one_by_one(&format!("one change to {} watchers", watches.len()), scale.of(100), async |number| {
        cluster.patch(&format!("{CONFIG_MAPS}/watched"), &json!({"data": {"change": number.to_string()}})).await?;
        for watch in &mut watches {
            watch.event().await?;
        }
        Ok(())
    })
    .await
}

async fn scheduling(cluster: &Cluster, scale: Scale) -> Result<()> {
    let (nodes, pods) = (scale.of(100), scale.of(10_000));
    let resources = json!({"cpu": "8", "memory": "32Gi", "pods": "110"});
    let status =
        json!({"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]});
    let node = |number| json!({"metadata": {"name": format!("node-{number}")}, "status": status});
    concurrently("creating nodes", nodes, async |number| cluster.create(NODES, &node(number)).await).await?;
    cluster.watch(NODES, "").await?.until(nodes, |node| node["spec"]["taints"][0].is_null()).await?;

    let (mut bound, start) = (cluster.watch(PODS, "spec.nodeName!=").await?, Instant::now());
    let create = async |number| cluster.create(PODS, &pod(&format!("pod-{number}"))).await;
    tokio::try_join!(concurrently("creating pods", pods, create), bound.until(pods, |_| true))?;
    report(&format!("create and bind {pods} pods on {nodes} nodes"), rate(pods, start.elapsed()));
    report("memory of servers with these pods", memory(&cluster.servers)?);
    let list = format!("{PODS}?fieldSelector=spec.nodeName!=");
    one_by_one(&format!("list {pods} pods"), scale.of(20), async |_| cluster.get(&list).await).await
}

async fn definitions(cluster: &Cluster, scale: Scale) -> Result<()> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}});
    let definition = |number| {
        json!({
            "metadata": {"name": format!("things{number}.example.com")},
            "spec": {
                "group": "example.com", "scope": "Namespaced",
                "names": {"plural": format!("things{number}"), "kind": format!("Thing{number}")},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        })
    };
    let is_established = |definition: &Value| {
        let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
    };
    let (count, mut watch, start) = (scale.of(500), cluster.watch(DEFINITIONS, "").await?, Instant::now());
    let create = async |number| cluster.create(DEFINITIONS, &definition(number)).await;
    tokio::try_join!(concurrently("creating definitions", count, create), watch.until(count, is_established))?;
    report(&format!("establish {count} custom resource definitions"), rate(count, start.elapsed()));
    Ok(())
}

async fn fill(cluster: &Cluster, scale: Scale) -> Result<()> {
    let (count, start) = (scale.of(100_000), Instant::now());
    let create = async |number| cluster.create(CONFIG_MAPS, &config_map(&format!("settings-{number}"))).await;
    concurrently("creating ConfigMaps", count, create).await?;
    report(&format!("create {count} ConfigMaps"), rate(count, start.elapsed()));
    report("memory of servers with these ConfigMaps", memory(&cluster.servers)?);
    Ok(())
}

fn config_map(name: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {"value": "x".repeat(256)}})
}
