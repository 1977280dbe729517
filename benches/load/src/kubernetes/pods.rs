//! `kontiki bench pods`: how fast pods start with their image present, and how much memory their agent needs.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use serde_json::Value;

use super::cluster::Cluster;
use super::{PODS, Scale, concurrently, oci_runtimes, pod, rate, report, report_latency};

pub(crate) async fn run(image: &Path, scale: Scale) -> Result<()> {
    let image = image.canonicalize().with_context(|| format!("--image {}", image.display()))?;
    let flag = format!("--image=bench={}", image.display());
    oci_runtimes::run(&image, scale.of(30))?;
    singles(&Cluster::start(&["--agents=1", &flag]).await?, scale.of(100)).await?;
    burst(&Cluster::start(&["--agents=2", &flag]).await?, scale.of(100)).await
}

/// Each pod finds the cluster idle: the previous one has written its last Event.
async fn singles(cluster: &Cluster, count: u32) -> Result<()> {
    report("PSS of an idle agent", cluster.agents[0].proportional_memory()?);
    let mut running = cluster.watch(PODS, "status.phase=Running").await?;
    let mut events = cluster.watch("/api/v1/events", "reason=Started").await?;
    let (mut whole, mut on_node) = (Vec::new(), Vec::new());
    for number in 0..count {
        let (name, start) = (format!("single-{number}"), Instant::now());
        cluster.create(PODS, &pod(&name)).await?;
        running.until(1, |pod| pod["metadata"]["name"] == name).await?;
        whole.push(start.elapsed());
        events.until(1, |event| event["involvedObject"]["name"] == name).await?;
    }
    report(&format!("PSS of an agent with {count} pods"), cluster.agents[0].proportional_memory()?);
    for pod in cluster.read::<Value>(PODS).await?["items"].as_array().into_iter().flatten() {
        let [node, uid] =
            [&pod["spec"]["nodeName"], &pod["metadata"]["uid"]].map(|text| text.as_str().unwrap_or_default());
        let stages: Vec<(String, String)> =
            cluster.read(&format!("/api/v1/nodes/{node}/proxy/pods/{uid}/timeline")).await?;
        let at = |stage: &str| -> Result<Timestamp> {
            Ok(stages.iter().find(|(name, _)| name == stage).with_context(|| format!("no stage {stage}"))?.1.parse()?)
        };
        on_node.push(at("main: running")?.duration_since(at("scheduled")?).unsigned_abs());
    }
    report_latency("from binding a pod to its running process", &on_node);
    report_latency("from creating a pod to seeing it run", &whole);
    Ok(())
}

async fn burst(cluster: &Cluster, count: u32) -> Result<()> {
    let (mut running, start) = (cluster.watch(PODS, "status.phase=Running").await?, Instant::now());
    let create = async |number| cluster.create(PODS, &pod(&format!("burst-{number}"))).await;
    tokio::try_join!(concurrently("creating pods", count, create), running.until(count, |_| true))?;
    report(&format!("start {count} pods on two nodes"), rate(count, start.elapsed()));
    Ok(())
}
