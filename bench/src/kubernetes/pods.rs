//! `kontiki bench pods`: the time from creating a pod until a watch shows it running, with its image present.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::cluster::{Cluster, memory};
use super::{PODS, Scale, concurrently, one_by_one, pod, rate, report};

pub async fn run(image: &Path, scale: Scale) -> Result<()> {
    let image = image.canonicalize().with_context(|| format!("--image {}", image.display()))?;
    let cluster = Cluster::start(&["--agents=2", &format!("--image=bench={}", image.display())]).await?;
    report("memory of idle agents", memory(&cluster.agents)?);
    let mut running = cluster.watch(PODS, "status.phase=Running").await?;
    let (singles, burst) = (scale.of(50), scale.of(100));
    one_by_one("start a pod", singles, async |number| {
        let name = format!("single-{number}");
        cluster.create(PODS, &pod(&name)).await?;
        running.until(1, |pod| pod["metadata"]["name"] == name).await
    })
    .await?;

    let start = Instant::now();
    let create = async |number| cluster.create(PODS, &pod(&format!("burst-{number}"))).await;
    let is_new = |pod: &Value| pod["metadata"]["name"].as_str().is_some_and(|name| name.starts_with("burst-"));
    tokio::try_join!(concurrently("creating pods", burst, create), running.until(burst, is_new))?;
    report(&format!("start {burst} pods on two nodes"), rate(burst, start.elapsed()));
    report(&format!("memory of agents with {} pods in all", singles + burst), memory(&cluster.agents)?);
    Ok(())
}
